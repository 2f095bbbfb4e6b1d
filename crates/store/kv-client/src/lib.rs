//! Provides the client of the store: the trait [`Kv`] with a network and an in-memory implementation, typed keys,
//! guarded transactions, and watches that resume.

mod batch;
pub mod commit;
pub mod etcd;
pub mod inspect;
pub mod key;
mod key_map;
pub mod kv;
pub mod mem;
pub mod mirror;
pub mod record;
pub mod snapshot;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use batch::Batched;
pub use commit::{Commit, commit};
pub use etcd::{EtcdKv, EtcdOptions};
pub use key::{Stored, TypedKey};
pub use kv::{Kv, KvError, LeaseGranted, Progress, Revisioned, Usage, WatchBatch, WatchRequest, Watcher};
pub use mem::MemKv;
pub use mirror::{AllKeys, FollowOptions, Selection, follow, follow_selected};
pub use record::{Extra, Record, RecordError, to_bytes};
pub use snapshot::Snapshot;
