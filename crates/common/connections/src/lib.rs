//! Keeps incoming connections from using the file descriptors that the log, checkpoints and peers need.
//!
//! Every listener accepts through a [`Limiter`], which gives each connection a [`Permit`]. A connection must complete
//! its handshake (a request head, an HTTP/2 preface or a peer's hello) before a deadline. At the limit, a new
//! connection evicts one that is still in its handshake or is idle. If there is none, the new connection is closed.
//!
//! The crate knows no protocol and accepts any kind of stream, so the simulator runs it too. Each row imports only
//! from the rows below it:
//!
//! | module | responsibility |
//! |---|---|
//! | `limiter`, `port` | the accept loop of one listener; a TCP port that knows its clients' accounts |
//! | `permit` | one connection's deadline and state |
//! | `pool` | counts descriptors and chooses the connection to evict |
//! | `descriptors`, `listener`, `tcp` | the process's limit; kinds of listeners and their counters; socket options |
//! | `dns`, `socket_owner` | resolves the host names of outgoing connections; asks the kernel who owns a socket |

mod descriptors;
pub mod dns;
mod limiter;
mod listener;
mod permit;
mod pool;
mod port;
mod socket_owner;
mod tcp;

pub use descriptors::{enforce_descriptor_limit, inherited_descriptor_limit, raise_descriptor_limit};
pub use limiter::Limiter;
pub use listener::{ListenerKind, Stats};
pub use permit::{Activity, HANDSHAKE_TIMEOUT, InFlight, Permit};
pub use port::{Stranger, TcpPort, own_uid};
pub use tcp::configure_tcp;
