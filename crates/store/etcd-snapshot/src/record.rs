//! Defines the contents of a snapshot, as the reader yields them and the writer takes them.

use kv_types::{KeyValue, LeaseId, Permission, Revision};

/// The values that describe a snapshot as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The store's revision; 1 for an empty store.
    pub revision: Revision,
    /// History below this revision has been compacted; 0 before the first compaction.
    pub compact_revision: Revision,
    /// The index of the last applied log entry.
    pub index: u64,
    /// True if requests require an authenticated user.
    pub auth_enabled: bool,
    /// Starts at 1 and increases with every change to users and roles.
    pub auth_revision: u64,
}

/// One version of a key. A snapshot holds them in the order of `(kv.mod_revision, sub)`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyVersion {
    /// The version. A tombstone has `version` 0, and only a key and a mod revision.
    pub kv: KeyValue,
    /// The index among the changes of its revision.
    pub sub: u64,
}

impl KeyVersion {
    /// True if this version records the deletion of its key.
    pub fn is_tombstone(&self) -> bool {
        self.kv.version == 0
    }
}

/// A lease. Its keys are those whose current version names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lease {
    /// The lease's id.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// The remaining time in seconds, or 0 if none is recorded and the lease restarts with its full TTL.
    pub remaining_s: i64,
}

/// A user's credentials and roles.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The bcrypt hash, or `None` if the user cannot log in with a password.
    pub password: Option<String>,
    /// The names of the user's roles, sorted.
    pub roles: Vec<String>,
}

/// A named set of permissions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Role {
    /// The role's name.
    pub name: String,
    /// The permissions, sorted by key.
    pub permissions: Vec<Permission>,
}
