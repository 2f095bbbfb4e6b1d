//! Names the entry classes of the fake Flink. A job's entry class selects what its main() does.
//!
//! The fake CLI (`tests/fake-flink/bin/flink`) and the fake JobManager (`fake::run_main`) each implement the classes,
//! except where a comment names only one of them.

/// Submits a job, which is RUNNING until the test changes its state.
pub(crate) const SUBMITS_JOB: &str = "run";
/// Waits until the file in its argument exists, and then submits a job.
pub(crate) const SUBMITS_WHEN_FILE_EXISTS: &str = "slow";
/// Submits a job, and then a second one, which Flink rejects as a duplicate.
pub(crate) const SUBMITS_TWO_JOBS: &str = "two";
/// Throws an exception with the message "boom" before it submits a job.
pub(crate) const THROWS: &str = "throw";
/// Submits a job, and then throws "boom".
pub(crate) const SUBMITS_THEN_THROWS: &str = "run-then-throw";
/// Submits a job, waits until the file in its argument exists, and then throws "boom".
pub(crate) const SUBMITS_THEN_THROWS_WHEN_FILE_EXISTS: &str = "await-then-throw";

/// JobManager only: the request fails with 502, as it does behind a proxy if main() calls `System.exit`.
pub(crate) const KILLS_JOB_MANAGER: &str = "exit";

/// CLI only: returns without submitting a job.
pub(crate) const SUBMITS_NOTHING: &str = "nojob";
/// CLI only: throws a `ConnectException` that concerns the program's own database, not Flink.
pub(crate) const CANNOT_REACH_DATABASE: &str = "database-down";
/// CLI only: submits a job that Flink accepts, and that fails with a `JobInitializationException`.
pub(crate) const SUBMITS_JOB_THAT_CANNOT_START: &str = "no-savepoint";
/// CLI only: the job finishes, but the response to its submission is lost, and Flink rejects the CLI's retry.
pub(crate) const LOSES_SUBMISSION_RESPONSE: &str = "resent";
/// CLI only: the job finishes, but the CLI loses its connection while it waits for the result.
pub(crate) const LOSES_CONNECTION: &str = "disconnected";
/// CLI only: dies by SIGKILL.
pub(crate) const IS_ALWAYS_KILLED: &str = "killed";
/// CLI only: dies by SIGKILL in its first run, and submits a job in the second.
pub(crate) const IS_KILLED_ONCE: &str = "killed-once";
/// CLI only: the error's text is the CLI's command line, then "Caused by: " and the last line of its `config.yaml`.
pub(crate) const FAILS_WITH_COMMAND_LINE: &str = "settings";
/// CLI only: the error's text is the CLI's command line, then "Caused by: ", `$GREETING`, `$JVM_ARGS` and the content
/// of the file `jvm-options`.
pub(crate) const FAILS_WITH_ENVIRONMENT: &str = "environment";
