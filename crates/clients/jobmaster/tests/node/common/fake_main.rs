//! Names the entry classes of `tests/fake-java.sh`, the script that stands in for `java`. A job's entry class selects
//! what its main() does.
//!
//! Every class first prints its JVM options, class path, arguments and `JOB_` variables to stdout. An unknown class
//! then fails with "no class NAME".

/// Prints "hello", and exits with 0.
pub(crate) const SUCCEEDS: &str = "finish";
/// Arguments: the exit code, and optionally the seconds to sleep first.
pub(crate) const EXITS_WITH_CODE: &str = "exit";
/// Prints "at line 0" to "at line 49" to stderr, and exits with 3.
pub(crate) const THROWS: &str = "throw";
/// Fails with a `NoClassDefFoundError` for a class of Flink.
pub(crate) const LACKS_FLINK_CLASSES: &str = "noflink";
/// Creates `$JOB_CREATED_FILE`, and exits with the code in its first argument.
pub(crate) const SIGNALS_CREATED_AND_EXITS: &str = "signal";
/// Exits with 0, and does not create `$JOB_CREATED_FILE`.
pub(crate) const SUCCEEDS_WITHOUT_SIGNAL: &str = "nosignal";
/// Exits with 0 once the file in its argument exists.
pub(crate) const RUNS_UNTIL_FILE_EXISTS: &str = "until";
/// The first run creates the marker file in its argument, and exits with 4 after 1.3 s. Later runs exit with 0.
pub(crate) const FAILS_ONCE: &str = "once";
/// On SIGTERM, prints "terminated" and exits with 143.
pub(crate) const RUNS_UNTIL_SIGTERM: &str = "forever";
/// Starts a detached child, and runs until it is killed.
pub(crate) const IGNORES_SIGTERM: &str = "stubborn";
/// Forks until a fork fails. It then creates `FIFO.reached` and blocks on `FIFO`, which is its argument.
pub(crate) const FORK_BOMB: &str = "bomb";
/// Starts two processes that hold 16 MB each.
pub(crate) const HOLDS_32_MB: &str = "hoard";
/// Appends the line "1" to the file in its argument, fills the disk of its working directory, and exits with 0.
pub(crate) const FILLS_DISK: &str = "fill";
/// Writes the file `scratch`. Arguments: its size, and optionally a file to wait for before exiting with 0.
pub(crate) const WRITES_SCRATCH_FILE: &str = "litter";
/// Starts a detached child with an empty environment, which writes its process id to the file in the argument.
pub(crate) const STARTS_UNMARKED_CHILD: &str = "sheds";
/// Locks the file `LOCK` in its argument, shares the lock with a detached `sleep 1000`, and runs until it is killed. It
/// appends a line to `LOCK.starts`, and one to `LOCK.overlaps` if another process holds the lock.
pub(crate) const HOLDS_LOCK: &str = "locked";
/// Like [`HOLDS_LOCK`], but exits with 4 after 1.3 s. The detached child keeps the lock.
pub(crate) const FAILS_WHILE_CHILD_HOLDS_LOCK: &str = "leaves";
