//! Determines from the records when and why a JobMaster must stop supervising its job.

use std::pin::pin;
use std::time::Duration;

use kv_types::Revision;
use records::jobs::time_limit_exit;
use records::keys::{JobCancelKey, JobOwnerKey, PackageKey};
use records::nodes::leaves_at;
use records::record::{Exit, ExitClass, Job, JobState, PackageRef, PackageState};
use records::{Class, JobId, Rejection, View};
use tokio::time::sleep;

use crate::engine::failure;
use crate::job::drain::until_drained;
use crate::job::owner::Owner;

/// Why a JobMaster stops supervising its job.
#[derive(Debug, Clone)]
pub(crate) enum StopReason {
    /// This JobMaster is no longer the owner, and must not write.
    Fenced(String),
    /// The job was cancelled, for this reason.
    Cancelled(String),
    /// The job has ended.
    Over {
        /// The terminal state.
        state: JobState,
        /// The exit code or the cause of the failure.
        exit: Exit,
        /// Whether the job counted as created.
        created: bool,
    },
    /// main() failed. The restart strategy decides whether the job restarts.
    MainFailed {
        /// The exit code and the cause of the failure.
        exit: Exit,
        /// Whether the job counted as created.
        created: bool,
        /// How long the attempt ran.
        ran: Duration,
    },
    /// The job is released, to be placed again.
    Released(String),
}

impl StopReason {
    /// Ends the job as FAILED, without a restart.
    pub(crate) fn failed(exit: Exit, created: bool) -> Self {
        Self::Over { state: JobState::Failed, exit, created }
    }

    /// True if the job's time limit has passed.
    pub(crate) fn is_time_limit(&self) -> bool {
        matches!(self, Self::Over { exit, .. } if exit.class == Some(ExitClass::TimeLimit.to_string()))
    }

    /// Marks an ended job as created if `is_created`.
    pub(crate) fn with_created(self, is_created: bool) -> Self {
        match self {
            Self::Over { state, exit, created } => Self::Over { state, exit, created: created || is_created },
            other => other,
        }
    }
}

impl std::fmt::Display for StopReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fenced(reason) => write!(f, "lost ownership: {reason}"),
            Self::Cancelled(reason) => write!(f, "cancelled: {reason}"),
            Self::Released(reason) => write!(f, "released: {reason}"),
            Self::Over { state, exit, .. } => match &exit.class {
                Some(class) => write!(f, "{} ({class})", state.as_str()),
                None => f.write_str(state.as_str()),
            },
            Self::MainFailed { exit, .. } => match (exit.code, exit.signal) {
                (Some(code), _) => write!(f, "the process exited with code {code}"),
                (None, Some(signal)) => write!(f, "the process was killed by signal {signal}"),
                (None, None) => write!(f, "failed: {}", exit.text),
            },
        }
    }
}

impl From<Rejection> for StopReason {
    fn from(rejection: Rejection) -> Self {
        match rejection.class {
            Class::Fenced | Class::NotFound => Self::Fenced(rejection.text),
            Class::PackageNotReady => {
                Self::failed(failure(ExitClass::PackageNotReady, rejection.text), false)
            }
            // A pending cancellation (see `or_cancelled`), a second start that the restart strategy forbids, or a
            // record of a newer version. Release the job, so that a dispatcher decides.
            _ => Self::Released(rejection.text),
        }
    }
}

/// Returns the reason to stop that the records show, if any. A job whose main() has not started does not wait for the
/// deadline of a drain.
fn reason_in(view: &View, id: &JobId, epoch: Revision, job: &Job, main_started: bool) -> Option<StopReason> {
    let owner = view.get(&JobOwnerKey::new(id)).ok()?.filter(|owner| owner.create_revision == epoch);
    // A job's keys are read together, and may be newer than the view's revision.
    if owner.is_some()
        && let Some(intent) = view.get(&JobCancelKey::new(id)).ok()?
    {
        return Some(StopReason::Cancelled(intent.value.reason));
    }
    // A view that predates the claim may lack the owner or a package, or show a drain that is over.
    if view.revision() < epoch {
        return None;
    }
    let Some(owner) = owner else { return Some(StopReason::Fenced(format!("epoch {epoch} is over"))) };
    let forced = |package: &&PackageRef| match view.get(&PackageKey::new(&package.id)) {
        Ok(Some(record)) => record.op != package.op || record.state == PackageState::Purging,
        Ok(None) => true,
        Err(_) => false,
    };
    if let Some(package) = job.packages().find(forced) {
        let text = format!("package {} was removed by force", package.id);
        return Some(StopReason::failed(failure(ExitClass::PackageRemoved, text), false));
    }
    let is_drained = !main_started && leaves_at(view, &owner.node, job).is_ok_and(|at_ms| at_ms.is_some());
    is_drained.then(|| drained(&owner.node))
}

fn drained(node: &str) -> StopReason {
    StopReason::Released(format!("node {node} is being drained"))
}

/// Returns when the job's time limit has passed. Without one, it never returns.
async fn until_out_of_time(owner: &Owner, job: &Job) {
    /// Steady time catches up at once after the host was suspended.
    const LONGEST_SLEEP_MS: u64 = 5_000;
    let clock = &owner.node.clock;
    let Some(end) = job.time_limit(clock.now()) else { return std::future::pending().await };
    while let left_ms @ 1.. = end.left_ms(clock.now()) {
        sleep(Duration::from_millis(left_ms.min(LONGEST_SLEEP_MS))).await;
    }
}

/// Waits until the job must stop running on this node, and returns the reason.
pub(crate) async fn until_stop_reason(owner: &Owner, job: &Job, main_started: bool) -> StopReason {
    let mut views = owner.node.views.clone();
    let lost = &owner.session.lost;
    let mut out_of_time = pin!(until_out_of_time(owner, job));
    let mut must_leave = Box::pin(until_drained(owner, job));
    loop {
        let view = views.borrow_and_update().clone();
        if let Some(halt) = reason_in(&view, &owner.id, owner.epoch, job, main_started) {
            return halt;
        }
        tokio::select! {
            biased;
            // First, because losing the lease also cancels `stop`, and must not be mistaken for a graceful stop.
            () = lost.cancelled() => return StopReason::Fenced("this node lost its registration".into()),
            () = &mut out_of_time => return StopReason::failed(time_limit_exit(job), false),
            () = owner.stop.cancelled() => {
                return StopReason::Released(format!("node {} is stopping", owner.node.options.name));
            }
            () = &mut must_leave, if main_started && job.spec.may_move() => return drained(&owner.node.options.name),
            changed = views.changed() => if changed.is_err() {
                return StopReason::Released(format!("node {} is stopping", owner.node.options.name));
            }
        }
    }
}
