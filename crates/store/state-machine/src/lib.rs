//! Implements the store's replicated state machine. [`Core::apply`] turns a log entry into outcomes and events.
//!
//! The crate is deterministic: it uses no clock, I/O, async or randomness, and no iteration order that could differ
//! between machines. Local decisions (quota, memory, the choice of a lease id) are made before a command is proposed.
//!
//! ```text
//!  Batch ──> Core::apply ──> admit (dedup) ──> apply/<command>.rs ──> Write ──> Keyspace, Leases
//!                │                                                      │
//!                └── outcomes by number, revisions written <────────────┘
//! ```
//!
//! * `tree`: the counted, persistent B-tree that holds keys and leases.
//! * `keyspace`, `versions`, `history`: multi-version storage (MVCC).
//! * `replay`: the past events of a key range.
//! * `snapshot`: the immutable view that serves reads.
//! * `auth`: users, roles and permissions.
//! * `lease`: lease time and leases.
//! * `dedup`: the applied sequence numbers.
//! * `hash`: the incremental hash that replicas compare.
//! * `checkpoint`: export and import of the whole state as sorted records.
//! * `builder`: a state from the versions, leases and users of another store.
//! * `pinned`: the keys, leases and users at one log entry, with the versions in revision order.
//! * `restore`: conversion of a saved state into the initial state of a new cluster.
//! * `journal`: the changes since the last incremental checkpoint.
//! * `values`: the reading of values that are on disk.
//!
//! # Stored values
//!
//! Once the caller has saved a large value, [`Core::evict`] frees its memory. [`Core::apply_loaded`], [`Core::lookup`]
//! and [`Core::history_in_memory`] never read such a *stored* value; they tell the caller what to load. [`Core::apply`],
//! [`Core::range`], [`Core::history`] and their like are shortcuts that load through the caller's [`ValueSource`]
//! at once. They block, and they panic on a [`LoadError`], so a server must not use them.

mod apply;
mod auth;
mod builder;
mod checkpoint;
mod core;
mod dedup;
mod found;
mod hash;
mod history;
mod journal;
mod keyspace;
mod lease;
mod pinned;
mod replay;
mod restore;
mod salvage;
mod snapshot;
mod tree;
mod tree_key;
mod validate;
mod values;
mod version;
mod versions;
mod write;
mod writes;

pub use self::auth::{Auth, Rights, User};
pub use self::builder::Builder;
pub use self::checkpoint::{Frozen, ImportError, Record};
pub use self::core::{Applied, ClusterInfo, Core, EntryPosition};
pub use self::found::Found;
pub use self::history::Written;
pub use self::journal::{Delta, KeyChanges, Unsaved};
pub use self::lease::LeaseInfo;
pub use self::pinned::Pinned;
pub use self::replay::HistoryPage;
pub use self::snapshot::Snapshot;
pub use self::values::{
    Access, DeferredReply, LoadError, Loaded, Lookup, MAX_LOAD_BYTES, Needs, Store, Unloaded, ValueSource,
};
pub use self::version::{Content, Version, VersionId};
