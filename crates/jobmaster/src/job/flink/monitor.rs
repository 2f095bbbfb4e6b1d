//! Follows a job that a Flink cluster has to its end, and cancels it there if its record must end first.

use std::time::Duration;

use flink_rest::cluster::ClusterError;
use flink_rest::responses::JobStatus;
use records::applications::NO_TASK_MANAGER;
use records::jobs::{ENGINE_FORGOT, TIME_LIMIT, WaitCause, main_ended};
use records::record::{Exit, Job, JobState, root_cause};
use tokio::time::{Instant, sleep, timeout};

use super::condition::{Condition, PollHistory};
use super::departures::Departures;
use super::main_method::{Main, end_of, record_main_end};
use super::observer::{ClusterObserver, Observation};
use super::report::CACHE_MARGIN;
use super::rescale;
use crate::engine::failure;
use crate::engine::flink::{Flink, script};
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// Longest cause of a restart in a wait reason, which lists show in one line.
const RESTART_CAUSE_CHARS: usize = 300;

/// The time in which the polls show the restart after a TaskManager has left.
const DEPARTURE_TIME: Duration = Duration::from_secs(10);

/// The longest time by which the end of a failed job waits for its cause.
const MAX_CACHE_WAIT: Duration = Duration::from_secs(10);

/// Follows one job, on a session cluster or in its own JobManager.
pub(super) struct Monitor<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    pub observer: ClusterObserver<'a>,
}

impl<'a> Monitor<'a> {
    pub fn new(owner: &'a Owner, flink: &'a Flink) -> Self {
        Self { owner, flink, observer: ClusterObserver::new(owner, flink) }
    }

    /// Monitors a job that the cluster has, and its main() if that is still running, until both have ended.
    pub async fn follow(&mut self, job: &Job, main: &mut Option<Main<'_>>) -> StopReason {
        let options = &self.owner.host.options.host;
        let mut history = PollHistory::new(Instant::now());
        let mut restart = RestartCause::default();
        let mut departures = Departures::default();
        let (mut has_finished, mut had_live_further, mut has_further_failure) = (false, false, false);
        loop {
            let (mut seen, submitted) = tokio::select! {
                submitted = end_of(main) => (self.observer.confirmed().await, Some(submitted)),
                seen = self.observer.confirmed() => (seen, None),
            };
            // Flink may drop a finished job while its main() or a further job is still running.
            let has_lost_further = had_live_further && seen.further.is_empty();
            had_live_further = has_lost_further || seen.further.iter().any(|(_, state)| !state.is_terminal());
            seen.state = seen.state.or((has_finished && !has_lost_further).then_some(JobStatus::Finished));
            let state = seen.state.unwrap_or(JobStatus::Unknown);
            has_finished = state == JobStatus::Finished;
            if let Some(submitted) = submitted {
                record_main_end(self.owner, job, submitted, state).await;
            }
            if !has_further_failure {
                has_further_failure = self.record_further_failure(&seen).await;
            }
            let further = seen.further.iter().find(|(_, state)| match has_finished {
                true => !state.is_terminal(),
                false => *state == JobStatus::Restarting,
            });
            let further =
                further.map(|(id, state)| format!("job {id}, which main() also submitted, is {state}"));
            if has_finished && (main.is_some() || further.is_some()) {
                let further = self.owner.cached().and_then(|job| job.slot_shortage()).or(further);
                self.observer.report_health(false, Some(further.as_deref().unwrap_or(AWAITS_MAIN))).await;
                continue;
            }
            if state.is_terminal() {
                // Reading the cause and the last checkpoint takes seconds, which must not count towards its health.
                if !has_finished && job.membership().is_some() {
                    self.observer.report(Some(&format!("the job is {state} on the Flink cluster"))).await;
                }
                // Lets main() handle the exception and write its output before it is stopped.
                if main.is_some()
                    && let Ok(submitted) = timeout(options.flink_main_grace, end_of(main)).await
                {
                    record_main_end(self.owner, job, submitted, state).await;
                }
                return self.ended_on_cluster(state).await;
            }
            departures.observe(self.owner.cached().and_then(|job| job.application()));
            if rescale::is_in_progress(self.owner) || departures.any_within(DEPARTURE_TIME) {
                history.forget_restarts();
            }
            let condition = history.observe(&seen, self.observer.last_outage, Instant::now());
            let shortage = self.owner.cached().and_then(|job| job.slot_shortage());
            let waiting = match condition {
                // It works with the slots that it has, and its deployment reports the shortage.
                Condition::Running if job.membership().is_some() && job.spec.has_adaptive_scheduler() => {
                    further
                }
                Condition::Running | Condition::Unscheduled | Condition::Transitional
                    if shortage.is_some() =>
                {
                    shortage
                }
                Condition::Running => further,
                Condition::Restarting => Some(self.restart_reason(&history, &mut restart).await),
                Condition::Unscheduled => Some("waiting for free task slots on the Flink cluster".into()),
                Condition::Initializing => Some(WaitCause::Restore.describe("")),
                Condition::Transitional => Some(format!("the job is {state} on the Flink cluster")),
                Condition::Missing(time) if time >= options.flink_forgotten_after => {
                    return StopReason::failed(failure(ENGINE_FORGOT, FORGOTTEN), true);
                }
                Condition::Missing(_) => Some(AWAITS_RECOVERY.into()),
            };
            // The reason of a restore has no details: see `WaitCause::describe`.
            let waiting = match condition {
                Condition::Initializing => waiting,
                _ => self.observer.with_task_manager_failure(waiting),
            };
            self.observer.report_health(condition == Condition::Restarting, waiting.as_deref()).await;
        }
    }

    /// Fails the run if a further job of its main() failed or was cancelled. Returns whether one did.
    async fn record_further_failure(&self, seen: &Observation) -> bool {
        let failed =
            seen.further.iter().find(|(_, state)| state.is_terminal() && *state != JobStatus::Finished);
        let Some((id, state)) = failed else { return false };
        let failure_of_job = match state {
            JobStatus::Failed => read_failure(self.flink, id).await,
            _ => self.flink.cluster.failure(id).await,
        };
        let (_, cause) = failure_of_job.unwrap_or_default();
        let text =
            format!("job {id}, which main() also submitted, is {state}\n{}", self.owner.masked(&cause).await);
        let exit = failure("FURTHER_JOB_FAILED", text.trim_end());
        self.owner.note(|view| main_ended(view, &self.owner.id, self.owner.epoch, Some(&exit))).await;
        true
    }

    /// The wait reason of a restarting job. Flink caches its exception history, so a cause can appear late.
    async fn restart_reason(&self, history: &PollHistory, known: &mut RestartCause) -> String {
        if known.text.is_empty() || known.restart != history.last_restart_ms() {
            let (_, trace) = self.flink.cluster.failure(self.owner.id.as_str()).await.unwrap_or_default();
            let trace = self.owner.masked(&trace).await;
            let text = root_cause(&trace).chars().take(RESTART_CAUSE_CHARS).collect();
            *known = RestartCause { restart: history.last_restart_ms(), text };
        }
        WaitCause::FlinkRestart.describe(&known.text)
    }

    async fn ended_on_cluster(&self, state: JobStatus) -> StopReason {
        let (state, exit) = match state {
            JobStatus::Finished => match self.owner.read().await {
                Ok(job) if self.has_lost_steps(&job).await => {
                    (JobState::Failed, failure("MAIN_INTERRUPTED", LOST_STEPS))
                }
                Ok(job) => finished(&job),
                Err(halt) => return halt,
            },
            JobStatus::Canceled => {
                (JobState::Canceled, failure("CANCELED", "cancelled on the Flink cluster"))
            }
            _ => (JobState::Failed, failure_cause(self.owner, self.flink).await),
        };
        StopReason::Over { state, exit, created: true }
    }

    /// True if the main() of a script on a session cluster was lost while further steps waited for its first job.
    async fn has_lost_steps(&self, job: &Job) -> bool {
        if !script::is_sql(job)
            || job.is_application()
            || job.membership().is_some()
            || !job.is_main_pending()
        {
            return false;
        }
        let details = self.flink.cluster.job_details(self.owner.id.as_str()).await.unwrap_or_default();
        details.name.is_none_or(|name| name.ends_with(script::FIRST_OF_SEVERAL))
    }

    /// If the job was cancelled, is out of time, lost a package or has no TaskManager, cancels it on the cluster before its record is marked as ended.
    pub async fn cancel_on_cluster(&mut self, halt: StopReason, mut has_stopped_work: bool) -> StopReason {
        let must_cancel = match &halt {
            StopReason::Cancelled(_) => true,
            StopReason::Over { exit, .. } => {
                matches!(exit.class.as_deref(), Some("PACKAGE_REMOVED" | TIME_LIMIT | NO_TASK_MANAGER))
            }
            StopReason::Fenced(_) | StopReason::Released(_) | StopReason::MainFailed { .. } => false,
        };
        if !must_cancel {
            return halt;
        }
        self.owner.write_cancelling().await;
        self.observer.is_urgent = true;
        let gone = async {
            loop {
                let Observation { state, further, .. } = self.observer.confirmed().await;
                let own = state.iter().map(|state| (self.owner.id.as_str(), state));
                let all = own.chain(further.iter().map(|(id, state)| (id.as_str(), state)));
                let live: Vec<&str> =
                    all.filter(|(_, state)| !state.is_terminal()).map(|(id, _)| id).collect();
                if live.is_empty() {
                    // A job that finished is still cancelled if other work of its run was stopped.
                    return state.filter(|state| {
                        *state == JobStatus::Failed || (*state == JobStatus::Finished && !has_stopped_work)
                    });
                }
                has_stopped_work |= live.iter().any(|id| *id != self.owner.id.as_str());
                self.observer.report(None).await;
                for id in live {
                    if let Err(error) = self.flink.cluster.cancel(id).await {
                        tracing::warn!(id, %error, "failed to cancel the job on the Flink cluster; retrying");
                    }
                }
            }
        };
        let ended = tokio::select! {
            ended = gone => ended,
            () = self.owner.session.lost.cancelled() => return StopReason::Fenced("registration lost".into()),
            () = self.owner.stop.cancelled() => {
                return StopReason::Released("the node stopped before Flink cancelled the job".into());
            }
        };
        match ended {
            // The job ended before the cancellation took effect.
            Some(state) => self.ended_on_cluster(state).await,
            None => halt,
        }
    }
}

/// Returns why a job has failed on Flink.
pub(super) async fn failure_cause(owner: &Owner, flink: &Flink) -> Exit {
    match read_failure(flink, owner.id.as_str()).await {
        Ok((class, text)) => Exit { class: Some(class), text: owner.masked(&text).await, ..Exit::default() },
        Err(error) => failure(
            "FAILED",
            format!("failed to get the cause of the failure from the Flink cluster: {error}"),
        ),
    }
}

/// Returns the class and the text of the exception of a job that has failed.
async fn read_failure(flink: &Flink, job: &str) -> Result<(String, String), ClusterError> {
    let mut found = flink.cluster.failure(job).await;
    // The JobManager may have cached the job's state from before its failure.
    if found.as_ref().is_ok_and(|(_, text)| text.is_empty())
        && let Ok(cache_time) = flink.cluster.cache_time().await
    {
        sleep(cache_time.min(MAX_CACHE_WAIT) + CACHE_MARGIN).await;
        found = flink.cluster.failure(job).await;
    }
    // The adaptive scheduler lists no exception for a job that fails before it has tasks, as after a failed restore.
    if found.as_ref().is_ok_and(|(_, text)| text.is_empty())
        && let Ok(Some(cause)) = flink.cluster.failure_in_result(job).await
    {
        found = Ok(cause);
    }
    found
}

/// The cause of a restart, cached so that it is requested once.
#[derive(Default)]
struct RestartCause {
    restart: Option<u64>,
    text: String,
}

/// The end of a job that finished on the cluster, which also depends on its main().
fn finished(job: &Job) -> (JobState, Exit) {
    match job.main_failure() {
        Some(exit) => (JobState::Failed, exit.clone()),
        None if job.is_main_pending() => (JobState::Finished, failure("MAIN_INTERRUPTED", INTERRUPTED)),
        None => (JobState::Finished, Exit::default()),
    }
}

pub(super) const AWAITS_MAIN: &str =
    "the job has finished on the Flink cluster; waiting for main() to return";

const AWAITS_RECOVERY: &str = "the Flink cluster does not have the job; waiting for it to recover the job \
                               (engine.flink.forgotten-after)";

const INTERRUPTED: &str = "the job finished, but main() lost its node or its connection to Flink after it submitted \
                           the job; code after the submission may not have run";

const LOST_STEPS: &str = "the script lost its node or its connection to Flink, so its later steps may not have run; \
                          in the mode application, a script continues after a failover";

const FORGOTTEN: &str = "the Flink cluster no longer has the job: without high availability, jobs are lost with \
 their JobManager; with it, the results of ended jobs are discarded";
