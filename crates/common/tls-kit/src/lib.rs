//! Provides TLS for every listener and client, with certificates, keys, CAs and CRLs that are reloaded while the
//! process runs.
//!
//! [`Tls::load`] validates a set of files and watches them. An [`Acceptor`] performs the server side of a handshake
//! and returns the client's verified [`Identity`]; a [`Connector`] performs the client side. The crate accepts any
//! kind of stream and decides nothing about what an identity may do. Sessions are never resumed, so every connection
//! is verified against the current files.
//!
//! Each row imports only from the rows below it:
//!
//! | module | responsibility |
//! |---|---|
//! | `accept`, `connect`, `java` | the two sides of a handshake; the loaded files as Java key stores |
//! | `stream` | an established connection |
//! | `validity` | the repeated verification of a user's certificate |
//! | `verify` | verification of the other side's certificate |
//! | `source`, `chain` | the loaded files and their reloading; the search for a path to a CA |
//! | `pki`, `secrets` | issuing CAs, certificates and CRLs; encrypting secrets at rest and for one recipient |
//! | `material` | parsing and validating key pairs, CA bundles and CRLs |
//! | `constraints` | what each certificate in a path must satisfy |
//! | `options`, `protocol`, `identity`, `file` | settings; versions and cipher suites; subjects and roles; PEM files |
//! | `error`, `explain`, `failures`, `aws_lc` | error types, their wording, and the rate-limited log; AWS-LC's X.509 functions |

mod accept;
mod application;
mod aws_lc;
mod chain;
mod connect;
mod constraints;
mod error;
mod explain;
mod failures;
mod file;
mod identity;
mod java;
mod material;
mod options;
pub mod pki;
mod protocol;
pub mod secrets;
mod source;
mod stream;
mod validity;
mod verify;

pub use accept::{AcceptPolicy, Accepted, Acceptor, ClientAuth};
pub use application::ApplicationCredential;
pub use connect::Connector;
pub use error::TlsError;
pub use explain::{Remedy, explain};
pub use failures::{handshake_failures, log_rejection};
pub use identity::{Identity, RevocationId, Role};
pub use java::JAVA_STORE_PASSWORD;
pub use options::{Setting, TlsOptions};
pub use protocol::{Protocol, Version};
pub use source::{Expiry, Fingerprints, RELOAD_INTERVAL, Tls, expiries, reload_all};
pub use stream::Stream;

/// ALPN protocols of a port that serves HTTP/2 and HTTP/1.1.
pub(crate) const ALPN_HTTP: &[&str] = &["h2", "http/1.1"];
/// ALPN protocols of a gRPC client.
pub const ALPN_GRPC: &[&str] = &["h2"];
