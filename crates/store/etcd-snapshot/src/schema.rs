//! Defines the buckets, keys and protobuf messages of etcd's database. Field numbers match etcd's.

use bytes::Bytes;
use kv_types::Revision;

/// Versions of keys, as [`KeyValue`] under a [`revision_key`].
pub(crate) const KEY_BUCKET: &[u8] = b"key";
pub(crate) const META_BUCKET: &[u8] = b"meta";
/// A [`Lease`] under its big-endian id.
pub(crate) const LEASE_BUCKET: &[u8] = b"lease";
pub(crate) const AUTH_BUCKET: &[u8] = b"auth";
/// A [`User`] under its name.
pub(crate) const USERS_BUCKET: &[u8] = b"authUsers";
/// A [`Role`] under its name.
pub(crate) const ROLES_BUCKET: &[u8] = b"authRoles";

/// In `meta`: the [`revision_key`] of the last compaction that was requested.
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
/// In `meta`: the [`revision_key`] of the last compaction whose versions have all been deleted.
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
/// In `meta`: the index of the last applied Raft entry, as a big-endian `u64`.
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// In `meta`, since etcd 3.6: the version of the schema, such as `3.6.0`.
pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
/// In `auth`: one byte, 1 or 0.
pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
/// In `auth`: a big-endian `u64`.
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";

/// Follows the [`revision_key`] of a deletion.
pub(crate) const TOMBSTONE: u8 = b't';

/// Encodes a revision and the index of a change within it, so that keys sort in the order of the changes.
pub(crate) fn revision_key(main: Revision, sub: u64) -> [u8; 17] {
    let mut key = [b'_'; 17];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[9..].copy_from_slice(&sub.to_be_bytes());
    key
}

/// `mvccpb.KeyValue`. A tombstone has only the key.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(int64, tag = "2")]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(crate) mod_revision: i64,
    #[prost(int64, tag = "4")]
    pub(crate) version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
    #[prost(int64, tag = "6")]
    pub(crate) lease: i64,
}

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// 0 unless the lease was checkpointed.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

/// `authpb.User`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct User {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    /// The bcrypt hash.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) password: Bytes,
    /// Sorted: etcd searches them by bisection.
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(crate) options: Option<UserOptions>,
}

/// `authpb.UserAddOptions`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct UserOptions {
    #[prost(bool, tag = "1")]
    pub(crate) no_password: bool,
}

/// `authpb.Role`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Role {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    /// Sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub(crate) permissions: Vec<Permission>,
}

/// `authpb.Permission`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Permission {
    /// 0 for read, 1 for write, 2 for both.
    #[prost(int32, tag = "1")]
    pub(crate) access: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) range_end: Bytes,
}
