//! openraft wired to the core and the store: log, state machine, peers, proposing, reading, forming.
//!
//! ```text
//!  RaftHandle::propose ──> proposer ──> leader here, or over the peer connection
//!                             ^                   │ stamp, append
//!                answers      │                   v
//!  hook (watch hub) <── state machine <── openraft ──> log store ──> write-ahead log
//!                             ^               │
//!  RaftHandle::read_index ────┘ applied       └──> transport ──> peers
//! ```
//!
//! openraft lives in this crate only. What it is told and why: the module `config`; the traps of its traits are answered
//! in the modules that implement them.

mod adapter;
mod bootstrap;
mod checkpoint;
mod compat;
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

pub use bootstrap::restore::{REVISION_BUMP, Restore, Restored};
#[allow(deprecated)]
pub use compat::DiskRoom;
pub use config::{
    CheckpointKind, CheckpointOptions, InitialMember, ProposerOptions, RaftOptions, Seams, Timing,
};
pub use error::{NotSent, ProposeError, ReadError, StartError};
pub use monitor::disk_space::DiskSpace;
pub use node::handle::{FlushReport, RaftHandle};
pub use node::inspect::{Inspection, LoggedEntry};
pub use node::start;
pub use seams::net::{BoxFuture, Connection, Listener, Net, TcpNet};
pub use seams::workers::{Priority, Threads, Workers, blocking};
pub use state::hook::{AppliedBatch, ApplyHook, NoHook};
pub use types::member::{ChangeError, ChangeRefusal, MAX_MEMBERS, Member, MemberChange};
pub use types::status::{MemberStatus, RaftStatus};
