//! The replicated state machine of the store: `Core::apply(entry) -> outcomes and events`.
//!
//! Pure: no clock, no I/O, no async, no chance, and nothing whose order could differ between two machines. Whatever
//! is local (quota, memory, the choice of a lease's id) is decided before a command is proposed and never here.
//!
//! ```text
//!  Batch ──> Core::apply ──> admit (dedup) ──> apply/<command>.rs ──> Write ──> Keyspace, Leases
//!                │                                                      │
//!                └── outcomes by number, revisions written <────────────┘
//! ```
//!
//! * `tree`: the counted, persistent B-tree under everything that is large.
//! * `keyspace`, `versions`, `history`: MVCC; `snapshot`: what reads look at.
//! * `auth`: users, roles, and what they may do.
//! * `lease`, `dedup`: lease time and leases, applied command numbers.
//! * `hash`: the running hash that replicas compare.
//! * `checkpoint`: the whole state as sorted records, out and in.
//! * `restore`: a state as the beginning of another cluster.

mod apply;
mod auth;
mod checkpoint;
mod core;
mod dedup;
mod found;
mod hash;
mod history;
mod keyspace;
mod lease;
mod restore;
mod snapshot;
mod tree;
mod tree_key;
mod validate;
mod version;
mod versions;
mod write;
mod writes;

pub use self::auth::{Auth, Rights, User};
pub use self::checkpoint::{Frozen, ImportError, Record};
pub use self::core::{Applied, ClusterInfo, Core, EntryPosition};
pub use self::found::Found;
pub use self::history::Written;
pub use self::lease::LeaseInfo;
pub use self::snapshot::Snapshot;
pub use self::version::Content;
