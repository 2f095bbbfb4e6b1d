//! Reads and writes etcd's snapshot files as streams, without bbolt and without the state machine.
//!
//! A snapshot is a bbolt database followed by the SHA-256 of that database. The crate is synchronous.
//!
//! * `bolt`: the layout of bbolt's pages.
//! * `schema`: the buckets, keys and messages that etcd stores in them.
//! * `record`: the contents of a snapshot, in the store's own types.

mod bolt;
mod record;
mod schema;

pub use self::record::{Header, KeyVersion, Lease, Role, User};
