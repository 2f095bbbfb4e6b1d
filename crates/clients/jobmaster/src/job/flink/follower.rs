//! Decides what the monitor does after each poll of a Flink job. Reads no clock and does no I/O.
//!
//! A run has its *own* job, and any *further* jobs that the same main() submits. It ends as soon as its own job has failed
//! or was cancelled. If that job has finished, the run also waits for main() and for the further jobs.

use std::time::Duration;

use flink_api::responses::JobStatus;
use records::record::WaitReason;
use tokio::time::Instant;

use super::condition::{Condition, PollHistory};
use super::observer::Observation;

pub(super) const AWAITS_MAIN: &str =
    "the job has finished on the Flink cluster; waiting for main() to return";

const AWAITS_RECOVERY: &str = "the Flink cluster does not have the job; waiting for it to recover the job \
                               (engine.flink.forgotten-after)";

const AWAITS_SLOTS: &str = "waiting for free task slots on the Flink cluster";

/// What the node knows besides the poll.
pub(super) struct Context {
    pub now: Instant,
    /// When a request to the cluster last failed.
    pub last_outage: Option<Instant>,
    pub is_main_running: bool,
    /// True during a rescale or a drain, whose restart is no sign of a fault.
    pub expects_restart: bool,
    /// Why the application has fewer slots than its graph needs.
    pub slot_shortage: Option<String>,
    /// True if the job works with the slots that it has, and its deployment reports a shortage.
    pub tolerates_shortage: bool,
    /// Why a TaskManager that the application needs is not registered.
    pub missing_task_manager: Option<String>,
}

pub(super) struct Decision {
    /// The state of the own job.
    pub state: JobStatus,
    /// The first further job that has failed or was cancelled. Only one decision has it.
    pub failed_further: Option<(String, JobStatus)>,
    pub next: Next,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Record this wait reason, or that there is none, and poll again.
    Report(Option<WaitReason>),
    /// Record the job as RESTARTING, with the cause of the restart at this time, and poll again.
    ReportRestart { restart_ms: Option<u64> },
    /// End the run with the state of the own job.
    End,
    /// Fail the run, because the cluster has been without the job for too long.
    GiveUp,
}

/// The own job as of the last poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnJob {
    /// It is live, is missing, has failed or was cancelled.
    Unfinished,
    Finished,
}

/// The further jobs as of the last poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FurtherJobs {
    /// All have ended, or there are none.
    Idle,
    Live,
    /// The cluster lists none, although one was live when it last listed any.
    Lost,
}

impl FurtherJobs {
    fn after(self, listed: &[(String, JobStatus)]) -> Self {
        if listed.iter().any(|(_, state)| !state.is_terminal()) {
            Self::Live
        } else if listed.is_empty() && self != Self::Idle {
            Self::Lost
        } else {
            Self::Idle
        }
    }
}

/// What the earlier polls of one run have shown.
pub(super) struct Follower {
    forgotten_after: Duration,
    history: PollHistory,
    own: OwnJob,
    further: FurtherJobs,
    first_failure: Option<(String, JobStatus)>,
}

impl Follower {
    pub(crate) fn new(forgotten_after: Duration, now: Instant) -> Self {
        Self {
            forgotten_after,
            history: PollHistory::new(now),
            own: OwnJob::Unfinished,
            further: FurtherJobs::Idle,
            first_failure: None,
        }
    }

    pub(crate) fn decide(&mut self, mut seen: Observation, context: Context) -> Decision {
        self.further = self.further.after(&seen.further);
        // Flink drops a finished job after a while, even if its main() or a further job still runs. That is no loss. But if
        // a live further job has vanished too, the cluster has restarted, and the run must not end as FINISHED.
        if seen.state.is_none() && self.own == OwnJob::Finished && self.further != FurtherJobs::Lost {
            seen.state = Some(JobStatus::Finished);
        }
        let state = seen.state.unwrap_or(JobStatus::Unknown);
        self.own = if state == JobStatus::Finished { OwnJob::Finished } else { OwnJob::Unfinished };
        let next = match self.own {
            OwnJob::Finished => after_finish(&seen, context),
            OwnJob::Unfinished if state.is_terminal() => Next::End,
            OwnJob::Unfinished => self.while_live(&seen, state, context),
        };
        Decision { state, failed_further: self.note_first_failure(&seen), next }
    }

    fn while_live(&mut self, seen: &Observation, state: JobStatus, context: Context) -> Next {
        if context.expects_restart {
            self.history.forget_restarts();
        }
        let restarting_further = describe_further(seen, |state| state == JobStatus::Restarting);
        let Context { slot_shortage, missing_task_manager, .. } = context;
        let reason = match self.history.observe(seen, context.last_outage, context.now) {
            Condition::Restarting => {
                return Next::ReportRestart { restart_ms: self.history.last_restart_ms() };
            }
            Condition::Initializing => return Next::Report(Some(WaitReason::restore())),
            Condition::Missing(time) if time >= self.forgotten_after => return Next::GiveUp,
            Condition::Missing(_) => Some(AWAITS_RECOVERY.to_owned()),
            Condition::Running if context.tolerates_shortage => restarting_further,
            Condition::Running => slot_shortage.or(restarting_further),
            // The slots are missing because the TaskManager is, and more capacity would not help.
            Condition::Unscheduled if missing_task_manager.is_some() => slot_shortage,
            Condition::Unscheduled => slot_shortage.or_else(|| Some(AWAITS_SLOTS.to_owned())),
            Condition::Transitional => {
                slot_shortage.or_else(|| Some(format!("the job is {state} on the Flink cluster")))
            }
        };
        let text = match (reason, missing_task_manager) {
            (Some(reason), Some(missing)) => Some(format!("{reason}; {missing}")),
            (reason, missing) => reason.or(missing),
        };
        Next::Report(text.map(WaitReason::other))
    }

    /// Every later poll lists the failed job again, and reading its cause takes seconds.
    fn note_first_failure(&mut self, seen: &Observation) -> Option<(String, JobStatus)> {
        if self.first_failure.is_some() {
            return None;
        }
        let failed =
            seen.further.iter().find(|(_, state)| state.is_terminal() && *state != JobStatus::Finished);
        self.first_failure = failed.cloned();
        failed.cloned()
    }
}

fn after_finish(seen: &Observation, context: Context) -> Next {
    let reason = match describe_further(seen, |state| !state.is_terminal()) {
        Some(live_further) => live_further,
        None if context.is_main_running => AWAITS_MAIN.to_owned(),
        None => return Next::End,
    };
    Next::Report(Some(WaitReason::other(context.slot_shortage.unwrap_or(reason))))
}

/// Names the first further job that is in a matching state.
fn describe_further(seen: &Observation, matches: impl Fn(JobStatus) -> bool) -> Option<String> {
    let (id, state) = seen.further.iter().find(|(_, state)| matches(*state))?;
    Some(format!("job {id}, which main() also submitted, is {state}"))
}

#[cfg(test)]
mod tests {
    use flink_api::responses::JobStatus::{Failed, Finished, Running};

    use super::*;

    const POLL: Duration = Duration::from_secs(10);

    /// Decides on polls of the own job and of one further job, after main() has ended.
    fn decide<const N: usize>(polls: [(Option<JobStatus>, Option<JobStatus>); N]) -> [Decision; N] {
        let mut now = Instant::now();
        let mut follower = Follower::new(POLL, now);
        polls.map(|(state, further)| {
            now += POLL;
            let further = further.map(|state| ("b".to_owned(), state)).into_iter().collect();
            let context = Context {
                now,
                last_outage: None,
                is_main_running: false,
                expects_restart: false,
                slot_shortage: None,
                tolerates_shortage: false,
                missing_task_manager: None,
            };
            follower.decide(Observation { state, activity: None, further }, context)
        })
    }

    #[test]
    fn a_finished_job_that_flink_drops_ends_with_its_further_job() {
        let [_, dropped, last] =
            decide([(Some(Finished), Some(Running)), (None, Some(Running)), (None, Some(Finished))]);
        assert_eq!(
            dropped.next,
            Next::Report(Some(WaitReason::other("job b, which main() also submitted, is RUNNING")))
        );
        assert_eq!((last.state, last.next), (Finished, Next::End));
    }

    #[test]
    fn a_run_whose_further_job_has_vanished_does_not_finish() {
        let [_, lost, last] = decide([(Some(Finished), Some(Running)), (None, None), (None, None)]);
        assert_eq!(
            [lost.next, last.next],
            [Next::Report(Some(WaitReason::other(AWAITS_RECOVERY))), Next::GiveUp]
        );
    }

    #[test]
    fn the_failure_of_a_further_job_is_reported_once_and_ends_nothing() {
        let [first, second] = decide([(Some(Running), Some(Failed)); 2]);
        assert_eq!([first.failed_further, second.failed_further], [Some(("b".into(), Failed)), None]);
        assert_eq!(second.next, Next::Report(None));
    }
}
