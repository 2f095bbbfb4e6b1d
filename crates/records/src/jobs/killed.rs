//! Classifies the failures of an application's processes that were killed.

use crate::record::{Exit, Job};

/// The class of the failure of a process that its node killed, because it did not start or respond in time.
#[doc(hidden)]
pub const UNRESPONSIVE: &str = "UNRESPONSIVE";
/// The class of the failure of a TaskManager that a signal ended, or of such a JobManager that had not started its job.
#[doc(hidden)]
pub const KILLED: &str = "KILLED";

/// True if this failure allows a restart although the job is not created. A failure of main() would only repeat.
#[doc(hidden)]
pub fn may_restart_unstarted(job: &Job, exit: &Exit) -> bool {
    job.is_application() && matches!(exit.class.as_deref(), Some(UNRESPONSIVE | KILLED))
}
