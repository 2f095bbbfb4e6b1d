//! Reads and writes etcd's snapshot files as streams, without bbolt and without the state machine.
//!
//! A snapshot is a bbolt database followed by the SHA-256 of that database. The crate is synchronous.
//!
//! * `bolt`: the layout of bbolt's pages.
//! * `schema`: the buckets, keys and messages that etcd stores in them.
//! * `record`: the contents of a snapshot, in the store's own types.
//! * `read`: reads a snapshot, or the data directory of a stopped etcd.
//! * `write`: the [`Writer`].

mod bolt;
mod read;
mod record;
mod schema;
mod write;

pub use self::read::{Checksum, Item, ReadError, Reader, Status, is_etcd, status};
pub use self::record::{Header, KeyVersion, Lease, Role, User};
pub use self::write::{Records, Source, WriteError, Writer};
