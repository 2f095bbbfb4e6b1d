//! Defines the store's limits. The quoted texts are the errors that clients receive.

/// Default size limit of a client request (etcd's `--max-request-bytes`): "request is too large".
pub const MAX_REQUEST_BYTES: usize = 1_572_864;
/// Default size limit of a gRPC message: `MAX_REQUEST_BYTES` plus 512 KiB, as in etcd.
pub const MAX_GRPC_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + 512 * 1024;
/// Default limit on a transaction's compares, and on the operations of each branch: "too many operations in txn
/// request".
pub const MAX_TXN_OPS: usize = 128;
/// Upper bound of [`RequestLimits::bytes`]. A request and its enclosing batch must fit in [`MAX_ENCODED_BYTES`].
pub const MOST_REQUEST_BYTES: usize = 10 * 1024 * 1024;

/// The limits on one request. They are local to a replica, so they are checked before a command is proposed and never
/// when it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum request size. Defaults to [`MAX_REQUEST_BYTES`].
    pub bytes: usize,
    /// The maximum number of compares, or of operations in a branch. Defaults to [`MAX_TXN_OPS`].
    pub txn_ops: usize,
}

impl RequestLimits {
    /// Returns the gRPC message limit: the request limit plus 512 KiB, as in etcd. A request between the two limits is
    /// decoded and then rejected with etcd's error.
    pub const fn message_bytes(&self) -> usize {
        self.bytes + 512 * 1024
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { bytes: MAX_REQUEST_BYTES, txn_ops: MAX_TXN_OPS }
    }
}

/// Largest lease TTL in seconds: "too large lease TTL".
pub const MAX_LEASE_TTL_S: i64 = 9_000_000_000;
/// Smallest lease TTL in seconds. Shorter TTLs are raised to it.
pub const MIN_LEASE_TTL_S: i64 = 2;
/// Maximum number of commands in a batch. Further commands go into the next batch.
pub const MAX_BATCH_COMMANDS: usize = 1024;
/// Size at which a batch takes no further command.
pub const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// Maximum number of applied sequence numbers that the state keeps per origin, above the low-water mark. The proposer
/// keeps fewer commands in flight.
pub const MAX_DEDUP_WINDOW: usize = 65_536;
/// Maximum size of an encoded value, in bytes.
pub const MAX_ENCODED_BYTES: usize = 16 * 1024 * 1024;

/// The highest feature level that this binary supports. A cluster's level rises once all members support a higher one.
/// Until then, nothing is written that a binary of the current level cannot read.
///
/// | level | adds |
/// |---|---|
/// | 1 | the initial format |
/// | 2 | nested transactions, alarms, adding members |
/// | 3 | users and roles |
/// | 4 | reuse of log segment files |
/// | 5 | the `formation` file; records with launch settings, file modes and node capabilities |
/// | 6 | incremental checkpoints, with large values in files of their own |
/// | 7 | the `watermark` file is required |
pub const FEATURE_LEVEL: u32 = 7;
/// The feature level that the binary of every member must support. What it adds needs no check of the cluster's level.
/// A data directory of a lower level is raised to it when it is opened.
pub const MIN_FEATURE_LEVEL: u32 = 7;
