//! Classifies the failures of an application's processes that were killed.

use crate::record::{Exit, ExitClass, Job};

/// True if this failure allows a restart although the job is not created. A failure of main() would only repeat.
pub fn may_restart_unstarted(job: &Job, exit: &Exit) -> bool {
    job.is_application() && matches!(exit.known_class(), Some(ExitClass::Unresponsive | ExitClass::Killed))
}
