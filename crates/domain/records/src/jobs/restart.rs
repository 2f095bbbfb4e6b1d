//! Handles a failure of main(): restarts the job after a delay if its strategy allows it, and otherwise ends it.
//!
//! The owner records the delay and releases the job, so the next attempt runs under a new epoch on any node with free
//! slots. The delay is a duration, not a timestamp: each dispatcher measures it on its own clock from when it sees the
//! job without an owner. A dispatcher that starts in the meantime measures from zero, so the delay is never shortened.

use kv_types::Revision;

use super::Ending;
use super::killed::may_restart_unstarted;
use super::owner::{ended, owned};
use crate::keys::{JobCancelKey, JobKey};
use crate::names::JobId;
use crate::plan::Plan;
use crate::record::{
    Exit, ExitClass, FailedOn, Job, JobKind, JobState, QUICK_FAILURE_MS, RestartStrategy, Usage, WaitReason,
};
use crate::rejection::Rejection;
use crate::view::View;

/// A failure of main(), as the owner reports it.
#[derive(Debug, Clone)]
pub struct MainFailed {
    /// How the job ends if it is not restarted. The state is FAILED.
    pub ending: Ending,
    /// How long the attempt ran, by the owner's clock.
    pub ran_ms: u64,
    /// A uniformly distributed random value for the jitter.
    pub dice: u32,
}

/// The result of [`main_failed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterFailure {
    /// The job restarts after a delay.
    Restarts {
        /// The restart delay.
        pause_ms: u64,
    },
    /// The job has ended in this state.
    Over(JobState),
}

/// Records that main() failed and left no process. The job ends if a cancel request is pending, or if it fails before it
/// is created in a way that no retry helps. Otherwise its restart strategy decides. A restart does not create the job, so
/// its run completes only when a later attempt does, or when the last one fails.
/// `usage` is what the attempt has used. Scope: the job ([`crate::Scope::and_job`]).
pub fn main_failed(
    view: &View,
    job: &JobId,
    epoch: Revision,
    request: &MainFailed,
    usage: Usage,
) -> Result<Plan<AfterFailure>, Rejection> {
    if let Some(found) = view.get(&JobKey::new(job))?
        && found.released_epoch == Some(epoch)
    {
        return Ok(Plan::already(AfterFailure::Restarts { pause_ms: found.pause_ms.unwrap_or(0) }));
    }
    let cancel = JobCancelKey::new(job);
    let is_not_cancelled = view.get(&cancel)?.is_none();
    let is_created = |job: &Job| job.is_created() || request.ending.created;
    let may_restart = |job: &Job| is_created(job) || may_restart_uncreated(job, &request.ending.exit);
    let restart = match view.get(&JobKey::new(job))? {
        Some(found) if is_not_cancelled && may_restart(&found) => {
            found.spec.restart.after_failure(found.failures, request.ran_ms, request.dice)
        }
        _ => None,
    };
    let Some(restart) = restart else {
        return Ok(ended(view, job, epoch, &request.ending, usage)?.map(AfterFailure::Over));
    };
    let owned = owned(view, job, epoch)?;
    owned.started()?;
    let mut record = owned.released_record(epoch);
    record.note_usage(epoch, usage);
    if is_created(&record) {
        record.state = JobState::Restarting;
        record.created_at_ms = record.created_at_ms.or(Some(request.ending.now_ms));
    }
    record.failures = restart.failures;
    record.failed_on =
        if is_quick(&record, request) { FailedOn::after(&record) } else { FailedOn::default() };
    record.pause_ms = Some(restart.pause_ms);
    record.waiting = Some(WaitReason::other(waiting(&record, &request.ending.exit, restart.pause_ms)));
    record.last_failure = Some(request.ending.exit.clone());
    let txn = owned.release_txn(job, record, request.ending.now_ms).if_absent(&cancel);
    Ok(txn.returning(AfterFailure::Restarts { pause_ms: restart.pause_ms }))
}

/// True if a job that is not created may restart after this failure. A main() that exits with 0 without its signal has
/// not failed, and a restart would repeat its work.
fn may_restart_uncreated(job: &Job, exit: &Exit) -> bool {
    if job.kind == JobKind::Process {
        exit.known_class() != Some(ExitClass::NoJob)
    } else {
        may_restart_unstarted(job, exit)
    }
}

/// True if the next attempt is to prefer another node. A TaskManager that had registered, or was killed, returns to its
/// local state instead. Its owner reports a duration only for one that had registered.
fn is_quick(job: &Job, failure: &MainFailed) -> bool {
    if job.kind.is_task_manager() {
        failure.ran_ms == 0 && failure.ending.exit.known_class() != Some(ExitClass::Killed)
    } else {
        failure.ran_ms < QUICK_FAILURE_MS
    }
}

fn waiting(job: &Job, exit: &Exit, pause_ms: u64) -> String {
    let process = job.kind.process_name();
    let cause = match (exit.code, exit.signal) {
        (Some(code), _) => format!("{process} ended with exit code {code}"),
        (None, Some(signal)) => format!("{process} was killed by signal {signal}"),
        (None, None) if exit.known_class() == Some(ExitClass::Unresponsive) => {
            format!("{process} was unresponsive")
        }
        (None, None) => format!("{process} failed"),
    };
    let budget = job.spec.restart.budget().map_or_else(String::new, |budget| format!(" of {budget}"));
    let in_a_row = match job.spec.restart {
        RestartStrategy::ExponentialDelay(_) => " in a row",
        _ => "",
    };
    format!("{cause}: restart {}{budget}{in_a_row}, after a delay of {pause_ms} ms", job.failures)
}
