//! Runs one replica: serves etcd's client API on top of consensus and the replicated state.
//!
//! ```text
//!            one port: gRPC and HTTP/1                        peer port
//!  client ──> server ──> grpc, http ──> context ──> consensus ──> state-machine
//!                          │      │                      │ apply hook
//!                          │      └─ reads the state     v
//!                          └──────── watch hub <─────── feed
//! ```
//!
//! [`Replica`] binds the ports, joins the cluster and serves. Each row imports only from the rows below it:
//!
//! | module | responsibility |
//! |---|---|
//! | `node`, [`restore`] | startup and shutdown; restoring a data directory from a snapshot |
//! | `server` | ports and connections |
//! | `gateway` | etcd's JSON gateway, on top of the gRPC services |
//! | `grpc`, `http`, `tasks` | request handlers and background tasks |
//! | `context` | the state and admission checks that handlers share |
//! | `security` | TLS and browser protections of the ports; TLS to peers |
//! | `discovery` | finding the initial members in DNS |
//! | `config` | config keys |
//! | [`mod@watch`], `auth`, `metrics` | event delivery; callers, permissions and tokens; counters and histograms |
//! | `rpc`, `error` | deadlines, message framing, the response memory budget; startup errors |

mod auth;
mod config;
mod context;
mod discovery;
mod error;
mod gateway;
mod grpc;
mod http;
mod metrics;
mod node;
pub mod restore;
mod rpc;
mod seams;
mod security;
mod server;
mod tasks;
pub mod watch;

pub use self::http::extension::HttpExtension;
pub use self::http::local_store::{Admission, LocalStore};
pub use auth::options::AuthOptions;
pub use config::{ConnectionOptions, PortTlsOptions, ReplicaOptions, SnapshotFormat};
pub use error::StartError;
pub use node::Replica;
pub use seams::{SystemClock, SystemRng};
pub use server::ports::Ports;

/// The version of etcd's API that a replica implements and reports. Clients parse it.
pub const ETCD_VERSION: &str = "3.7.0";
/// The etcd version that a replica reports for the cluster as a whole.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";
