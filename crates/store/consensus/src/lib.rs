//! Connects openraft to the state machine and the store, and implements the peer protocol around it.
//!
//! ```text
//!  RaftHandle::propose ──> proposer ──> local leader, or over a peer connection
//!                             ^                   │ stamp, append
//!                outcomes     │                   v
//!  hook (watch hub) <── state machine <── openraft ──> log store ──> write-ahead log
//!                             ^               │
//!  RaftHandle::read_index ────┘ applied       └──> transport ──> peers
//! ```
//!
//! No other crate depends on openraft. Each row imports only from the rows below it:
//!
//! | module | responsibility |
//! |---|---|
//! | `node` | startup, shutdown, [`RaftHandle`], the peer server |
//! | `maintenance` | checkpoint scheduling, defragmentation, zero-filling, feature level, learner promotion |
//! | `monitor` | status, leader failure, round-trip times, integrity, disk health, scrub and repair, removal |
//! | `bootstrap` | data directory, discovery, recovery, restore, salvage |
//! | `membership` | adding, promoting and removing members |
//! | `leader` | routing writes and reads to the leader, and handling them there |
//! | `adapter` | openraft's log storage, state machine and network traits |
//! | `propose`, `checkpoint` | commands in flight; checkpoint storage and transfer |
//! | `transport` | frames, messages and connections |
//! | `state`, `config` | the shared state; options and openraft's configuration |
//! | `types`, `seams`, `retry`, `error` | data types and encodings; network and threads; retry policies; errors |

mod adapter;
mod bootstrap;
mod checkpoint;
mod config;
mod error;
mod leader;
mod maintenance;
mod membership;
mod monitor;
mod node;
mod propose;
mod retry;
mod seams;
mod state;
mod transport;
mod types;

pub use bootstrap::data_dir::stored_identity;
pub use bootstrap::restore::{REVISION_BUMP, Restore, Restored};
pub use bootstrap::salvage::{Loss, Salvaged};
pub use bootstrap::staging::Staging;
pub use bootstrap::wal_dir::restore::RestoreWalDir;
pub use checkpoint::damage::DamageReport;
pub use checkpoint::storage::TableUsage;
pub use config::{
    CheckpointKind, CheckpointOptions, InitialMember, JoinOptions, ProposerOptions, RaftOptions, Seams,
    Timing,
};
pub use error::{DefragmentError, NotSent, ProposeError, ReadError, StartError};
pub use monitor::disk_space::DiskSpace;
pub use node::handle::{FlushReport, RaftHandle};
pub use node::inspect::{Inspection, LoggedEntry};
pub use node::{Startup, start_member};
pub use seams::net::{
    BoxFuture, Connection, Handshake, Incoming, Listener, MemberCertificate, Net, Secured, TcpNet,
};
pub use seams::workers::{Threads, Workers, blocking};
pub use state::hook::{AppliedBatch, ApplyHook, NoHook};
pub use types::member::{
    ChangeError, ChangeRejection, HTTPS, MAX_MEMBERS, Member, MemberChange, without_scheme,
};
pub use types::metrics::{LatencyReport, PeerReport};
pub use types::status::{MemberStatus, RaftStatus};
