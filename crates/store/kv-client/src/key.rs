//! Defines typed keys, whose type determines both their string form and the record that is stored under them.

use std::fmt::Debug;

use kv_types::{KeyValue, LeaseId, Revision};

use crate::record::{Record, RecordError, from_bytes};

/// A key whose string form and record are fixed. `decode(encode(k)) == k` for every key.
pub trait TypedKey:
    Sized + Clone + Debug + PartialEq + Eq + PartialOrd + Ord + Send + Sync + 'static
{
    /// The record that is stored under the key.
    type Value: Record;
    /// The common prefix of all keys of this kind.
    const PREFIX: &'static str;

    /// Returns the key as it is stored.
    fn encode(&self) -> String;
    /// Parses a stored key. Returns `None` if it is not a key of this kind.
    fn decode(key: &str) -> Option<Self>;
}

/// A record as it was read, with the revisions that preconditions compare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored<T> {
    /// The parsed record.
    pub value: T,
    /// The revision at which the key was created. It serves as an owner's epoch or a node's incarnation.
    pub create_revision: Revision,
    /// The revision at which the key was last written.
    pub mod_revision: Revision,
    /// The lease that the key is attached to, or 0.
    pub lease: LeaseId,
}

impl<T: Record> Stored<T> {
    /// Parses the record in a key-value pair.
    pub fn read(kv: &KeyValue) -> Result<Self, RecordError> {
        Ok(Self {
            value: from_bytes(&kv.value)?,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            lease: kv.lease,
        })
    }
}

impl<T> std::ops::Deref for Stored<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}
