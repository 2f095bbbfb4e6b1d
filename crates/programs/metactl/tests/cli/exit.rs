//! Names the exit codes that `docs/reference/metactl-usage.md` documents. The numbers are repeated here, and not imported,
//! so that the tests fail if `metactl` changes one.

pub(crate) const OK: i32 = 0;
/// Any failure that has no other code.
pub(crate) const FAILED: i32 = 1;
/// The command line, an input file or the request is invalid.
pub(crate) const USAGE: i32 = 2;
/// The cluster is unavailable, or the command timed out.
pub(crate) const UNAVAILABLE: i32 = 3;
/// The object exists, or its state does not allow the command.
pub(crate) const CONFLICT: i32 = 4;
pub(crate) const NOT_FOUND: i32 = 5;
/// From `cluster status --check`.
pub(crate) const DEGRADED: i32 = 6;
/// From `apply --exit-code`: a file differs from the cluster.
pub(crate) const DIFFERS: i32 = 7;
pub(crate) const JOB_FAILED: i32 = 10;
pub(crate) const JOB_CANCELLED: i32 = 11;
/// SIGINT ended the command.
pub(crate) const INTERRUPTED: i32 = 130;
/// The reader closed stdout. A shell reports the same code for SIGPIPE.
pub(crate) const PIPE_CLOSED: i32 = 141;
/// SIGTERM ended the command.
pub(crate) const TERMINATED: i32 = 143;
