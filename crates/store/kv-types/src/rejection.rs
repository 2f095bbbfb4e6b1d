//! Defines the errors with which the state machine rejects a command or a read.
//!
//! Texts that start with `etcdserver:` must equal etcd's exactly, because clients compare them.

use thiserror::Error;

use crate::auth::AuthRejection;

/// A definite rejection: the request changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejection {
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put sets `ignore_value` or `ignore_lease`, but the key does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both `ignore_value` and a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both `ignore_lease` and a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction has too many compares or operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A transaction writes the same key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or sort target is unknown.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// A read below the compact revision, or a compaction at or below it.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The store's current compact revision.
        compact_revision: i64,
    },
    /// A read or compaction above the current revision.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The storage quota is exceeded.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds the maximum.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The request exceeds the size limit.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The command's origin was retired by a later boot of its member, or never registered.
    #[error("metastore: the command was proposed by a replica process that is no longer registered")]
    OriginRetired,
    /// The command's sequence number is below its origin's low-water mark, so the origin has already completed it.
    #[error("metastore: the command was already completed or abandoned")]
    BelowLowWater,
    /// A transaction that may write was passed to the read path.
    #[error("metastore: the transaction is not read-only and must be proposed")]
    NotReadOnly,
    /// The store already has a different cluster id or name.
    #[error("metastore: this store belongs to another cluster")]
    OtherCluster,
    /// Authentication or authorization failed, or a change to users and roles is invalid.
    #[error(transparent)]
    Auth(#[from] AuthRejection),
}
