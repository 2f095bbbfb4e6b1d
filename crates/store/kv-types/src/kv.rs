//! Defines keys, key ranges, and the range, put and delete requests, with etcd's semantics.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Rejection;

/// A store revision. An empty store is at revision 1, and each write that changes a key increments it by one.
pub type Revision = i64;

/// A lease's id; 0 means "no lease".
pub type LeaseId = i64;

/// One version of a key, as etcd's `mvccpb.KeyValue`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Revision of the put that created this generation of the key.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// Number of puts since the key was created; 1 for a new key.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: LeaseId,
}

/// A set of keys in etcd's encoding. An empty `end` selects only `key`, and an `end` of `"\0"` selects all keys from
/// `key` on. If both are `"\0"`, every key is selected. Otherwise the set is the half-open range `[key, end)`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key.
    pub key: Bytes,
    /// The exclusive end. An empty value and `"\0"` have special meanings.
    pub end: Bytes,
}

impl KeyRange {
    /// Selects a single key.
    pub fn one(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: Bytes::new() }
    }

    /// Selects every key that starts with `prefix`. The empty prefix selects every key.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let key: Bytes = prefix.into();
        if key.is_empty() {
            return Self { key: Bytes::from_static(b"\0"), end: Bytes::from_static(b"\0") };
        }
        let end = prefix_end(&key);
        Self { key, end }
    }

    /// Selects the half-open range `[key, end)`.
    pub fn between(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: end.into() }
    }

    /// True if the range names a single key.
    pub fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    /// True if the range has no upper bound.
    pub fn is_from_key(&self) -> bool {
        self.end.as_ref() == b"\0"
    }

    /// Rejects a range whose first key is empty.
    pub fn check(&self) -> Result<(), Rejection> {
        if self.key.is_empty() { Err(Rejection::EmptyKey) } else { Ok(()) }
    }

    /// True if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_single() {
            self.key.as_ref() == key
        } else {
            self.key.as_ref() <= key && (self.is_from_key() || key < self.end.as_ref())
        }
    }
}

/// The smallest key above every key with this prefix; `"\0"` (no bound) if there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(b"\0")
}

/// The sort order of a range response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SortOrder {
    /// Unspecified. As in etcd, the result is in ascending order of the sort target.
    #[default]
    None,
    /// Ascending.
    Ascend,
    /// Descending.
    Descend,
}

/// The field that a range response is sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The modification revision.
    Mod,
    /// The value.
    Value,
}

/// A read of a range, with all of etcd's options.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// The maximum number of keys to return; 0 or less for no limit.
    pub limit: i64,
    /// The revision to read at; 0 or less for the newest.
    pub revision: Revision,
    /// The sort direction.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Reads the replica's local state, which may be stale.
    pub serializable: bool,
    /// Omits the values.
    pub keys_only: bool,
    /// Returns only the number of keys.
    pub count_only: bool,
    /// Omits keys last modified before this revision; 0 for no bound. The four filters do not affect `count`.
    pub min_mod_revision: Revision,
    /// Omits keys last modified after this revision; 0 for no bound.
    pub max_mod_revision: Revision,
    /// Omits keys created before this revision; 0 for no bound.
    pub min_create_revision: Revision,
    /// Omits keys created after this revision; 0 for no bound.
    pub max_create_revision: Revision,
}

impl RangeRequest {
    /// Builds a request for one key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self { range: KeyRange::one(key), ..Self::default() }
    }

    /// Builds a request for all keys with a prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self { range: KeyRange::prefix(prefix), ..Self::default() }
    }
}

/// The response to a range request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeReply {
    /// The keys found, shared with the store.
    pub kvs: Vec<Arc<KeyValue>>,
    /// True if `limit` truncated the result.
    pub more: bool,
    /// The number of keys in the range, before the limit and filters are applied.
    pub count: i64,
}

/// A request to write one key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PutRequest {
    /// The key; not empty.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The lease to attach the key to; 0 detaches it.
    pub lease: LeaseId,
    /// Returns the previous version.
    pub prev_kv: bool,
    /// Keeps the current value. The key must exist.
    pub ignore_value: bool,
    /// Keeps the current lease. The key must exist.
    pub ignore_lease: bool,
}

impl PutRequest {
    /// Rejects an empty key, a value with `ignore_value`, and a lease with `ignore_lease`.
    pub fn check(&self) -> Result<(), Rejection> {
        if self.key.is_empty() {
            Err(Rejection::EmptyKey)
        } else if self.ignore_value && !self.value.is_empty() {
            Err(Rejection::ValueProvided)
        } else if self.ignore_lease && self.lease != 0 {
            Err(Rejection::LeaseProvided)
        } else {
            Ok(())
        }
    }
}

/// The response to a put.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutReply {
    /// The previous version, if it was requested and the key existed.
    pub prev_kv: Option<Arc<KeyValue>>,
}

/// A request to delete a range of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteRangeRequest {
    /// The keys to delete.
    pub range: KeyRange,
    /// Returns the deleted versions.
    pub prev_kv: bool,
}

/// The response to a delete.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteRangeReply {
    /// Number of keys deleted.
    pub deleted: i64,
    /// The deleted versions, if they were requested.
    pub prev_kvs: Vec<Arc<KeyValue>>,
}
