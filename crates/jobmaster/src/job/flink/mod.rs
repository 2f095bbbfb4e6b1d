//! Supervises a job that runs on a Flink cluster.
//!
//! ```text
//! claimed -> is it there already? -> (attempt counted -> submitted) -> created -> watched to its end
//! ```
//! The job id is stable across failovers. A new owner queries the cluster first, and submits the job only if it cannot
//! have run. If that is unknown, `engine.flink.on-unknown` decides.
//!
//! main() may outlive the submission, for example in `await()`. It is supervised beside the job, and its failure fails
//! the run.

mod application;
mod disk;
mod health;
mod held;
mod local_state;
mod moving;
mod observer;
mod operations;
mod report;
mod rescale;
mod sampler;
mod siblings;
mod snapshots;
mod submit;
mod task_managers;
mod vertices;
mod watchdog;

use std::time::Duration;

use records::applications::NO_TASK_MANAGER;
use records::jobs::{FLINK_RESTARTS, RESTORING, TIME_LIMIT, main_ended};
use records::progress::root_cause;
use records::record::{Exit, Job, JobState};
use records::{Plan, Rejection, View};
use tokio::time::{Instant, sleep, timeout};

use self::health::{Condition, Health};
use self::observer::{ClusterObserver, Observation};
use self::report::CACHE_MARGIN;
use self::snapshots::SnapshotTracker;
use self::submit::{Main, end_of};
use crate::engine::failure;
use crate::engine::flink::{Flink, is_over, script};
use crate::job::master::{JobMaster, JobProgress, not_started};
use crate::job::stop_reason::StopReason;

/// Longest cause of a restart in a wait reason, which lists show in one line.
const RESTART_CAUSE_CHARS: usize = 300;

/// The longest time by which the end of a failed job waits for its cause.
const MAX_CACHE_WAIT: Duration = Duration::from_secs(10);

impl JobMaster {
    /// Writes status information. A rejection means that ownership was lost, which `until_stop_reason` detects.
    async fn note(&self, planner: impl Fn(&View) -> Result<Plan<()>, Rejection> + Send + Sync) {
        if let Err(rejection) = self.host.commit(&self.session, &self.scope(), planner).await {
            tracing::debug!(%rejection, "job status update rejected");
        }
    }

    /// Supervises a claimed job whose engine is a Flink cluster.
    pub(crate) async fn supervise_on_flink(&self, mut job: Job, progress: &mut JobProgress) -> StopReason {
        let Some(flink) = self.host.flink.clone() else {
            progress.cannot_start = true;
            let text =
                format!("node {} has no Flink cluster: engine.flink.rest is not set", self.host.options.name);
            return not_started(&job, failure("NO_FLINK", text));
        };
        let mut observer = ClusterObserver::new(self, &flink);
        let (mut main, mut tracker) = (None, SnapshotTracker::new(self, &flink, &job));
        let halt = match self.submit_or_adopt(&flink, &mut job, &mut observer, &mut main, progress).await {
            Ok(()) => {
                progress.main_started = true;
                self.host.metrics.running.inc();
                let halt = tokio::select! {
                    halt = self.until_stop_reason(&job, true) => halt,
                    end = self.follow(&flink, &job, &mut observer, &mut main) => end,
                    never = Box::pin(tracker.track()) => match never {},
                    never = Box::pin(self.sample_and_rescale(&flink, None)) => match never {},
                    never = self.cancel_earlier_siblings(&flink, &job) => match never {},
                };
                self.host.metrics.running.dec();
                halt
            }
            Err(halt) => halt,
        };
        let stops_main = main.is_some();
        if let Some(Main::Program(mut attempt)) = main {
            self.stop(&mut attempt, &halt).await;
        }
        let halt = self.cancel_on_cluster(&flink, &mut observer, halt, stops_main).await;
        Box::pin(tracker.finish(halt)).await
    }

    /// Monitors a job that the cluster has, and its main() if that is still running, until both have ended.
    async fn follow(
        &self,
        flink: &Flink,
        job: &Job,
        observer: &mut ClusterObserver<'_>,
        main: &mut Option<Main<'_>>,
    ) -> StopReason {
        let options = &self.host.options.host;
        let mut health = Health::default();
        let mut restart = RestartCause::default();
        let (mut has_finished, mut had_live_further, mut has_further_failure) = (false, false, false);
        loop {
            let (mut seen, submitted) = tokio::select! {
                submitted = end_of(main) => (observer.confirmed().await, Some(submitted)),
                seen = observer.confirmed() => (seen, None),
            };
            // Flink may drop a finished job while its main() or a further job is still running.
            let has_lost_further = had_live_further && seen.further.is_empty();
            had_live_further = has_lost_further || seen.further.iter().any(|(_, state)| !is_over(state));
            seen.state =
                seen.state.or_else(|| (has_finished && !has_lost_further).then(|| "FINISHED".into()));
            let state = seen.state.as_deref().unwrap_or_default();
            has_finished = state == "FINISHED";
            if let Some(submitted) = submitted {
                self.record_main_end(job, submitted, state).await;
            }
            if !has_further_failure {
                has_further_failure = self.record_further_failure(flink, &seen).await;
            }
            let further = seen.further.iter().find(|(_, state)| match has_finished {
                true => !is_over(state),
                false => state == "RESTARTING",
            });
            let further =
                further.map(|(id, state)| format!("job {id}, which main() also submitted, is {state}"));
            if has_finished && (main.is_some() || further.is_some()) {
                observer.report_health(false, Some(further.as_deref().unwrap_or(AWAITS_MAIN))).await;
                continue;
            }
            if is_over(state) {
                // Lets main() handle the exception and write its output before it is stopped.
                if main.is_some()
                    && let Ok(submitted) = timeout(options.flink_main_grace, end_of(main)).await
                {
                    self.record_main_end(job, submitted, state).await;
                }
                return self.ended_on_cluster(flink, state).await;
            }
            if rescale::is_in_progress(self) {
                health.forget_restarts();
            }
            let condition = health.observe(&seen, observer.last_outage, Instant::now());
            let waiting = match condition {
                Condition::Running => further,
                Condition::Restarting => Some(self.restart_reason(flink, &health, &mut restart).await),
                Condition::Unscheduled => Some("waiting for free task slots on the Flink cluster".into()),
                Condition::Initializing => Some(RESTORING.into()),
                Condition::Transitional => Some(format!("the job is {state} on the Flink cluster")),
                Condition::Missing(time) if time >= options.flink_forgotten_after => {
                    return StopReason::failed(failure("ENGINE_FORGOT", FORGOTTEN), true);
                }
                Condition::Missing(_) => Some(AWAITS_RECOVERY.into()),
            };
            // A deployment recognizes a restore by its exact reason.
            let waiting = match condition {
                Condition::Initializing => waiting,
                _ => observer.with_task_manager_failure(waiting),
            };
            observer.report_health(condition == Condition::Restarting, waiting.as_deref()).await;
        }
    }

    /// Fails the run if a further job of its main() failed or was cancelled. Returns whether one did.
    async fn record_further_failure(&self, flink: &Flink, seen: &Observation) -> bool {
        let failed = seen.further.iter().find(|(_, state)| is_over(state) && state != "FINISHED");
        let Some((id, state)) = failed else { return false };
        let (_, cause) = flink.cluster.failure(id).await.unwrap_or_default();
        let text =
            format!("job {id}, which main() also submitted, is {state}\n{}", self.masked(&cause).await);
        let exit = failure("FURTHER_JOB_FAILED", text.trim_end());
        self.note(|view| main_ended(view, &self.id, self.epoch, Some(&exit))).await;
        true
    }

    /// The wait reason of a restarting job. Flink caches its exception history, so a cause can appear late.
    async fn restart_reason(&self, flink: &Flink, health: &Health, known: &mut RestartCause) -> String {
        if known.text.is_empty() || known.restart != health.last_restart {
            let (_, trace) = flink.cluster.failure(self.id.as_str()).await.unwrap_or_default();
            let trace = self.masked(&trace).await;
            let text = root_cause(&trace).chars().take(RESTART_CAUSE_CHARS).collect();
            *known = RestartCause { restart: health.last_restart, text };
        }
        match known.text.as_str() {
            "" => FLINK_RESTARTS.into(),
            cause => format!("{FLINK_RESTARTS}; last failure: {cause}"),
        }
    }

    async fn ended_on_cluster(&self, flink: &Flink, state: &str) -> StopReason {
        let (state, exit) = match state {
            "FINISHED" => match self.read().await {
                Ok(job) if self.has_lost_steps(flink, &job).await => {
                    (JobState::Failed, failure("MAIN_INTERRUPTED", LOST_STEPS))
                }
                Ok(job) => finished(&job),
                Err(halt) => return halt,
            },
            "CANCELED" => (JobState::Canceled, failure("CANCELED", "cancelled on the Flink cluster")),
            _ => (JobState::Failed, self.failure_cause(flink).await),
        };
        StopReason::Over { state, exit, created: true }
    }

    /// True if the main() of a script on a session cluster was lost while further steps waited for its first job.
    async fn has_lost_steps(&self, flink: &Flink, job: &Job) -> bool {
        if !script::is_sql(job)
            || job.is_application()
            || job.membership().is_some()
            || !job.is_main_pending()
        {
            return false;
        }
        let details = flink.cluster.get(&format!("/jobs/{}", self.id)).await.unwrap_or_default();
        details["name"].as_str().is_none_or(|name| name.ends_with(script::FIRST_OF_SEVERAL))
    }

    async fn failure_cause(&self, flink: &Flink) -> Exit {
        let mut found = flink.cluster.failure(self.id.as_str()).await;
        // The JobManager may have cached the job's state from before its failure.
        if found.as_ref().is_ok_and(|(_, text)| text.is_empty())
            && let Ok(cache_time) = flink.cluster.cache_time().await
        {
            sleep(cache_time.min(MAX_CACHE_WAIT) + CACHE_MARGIN).await;
            found = flink.cluster.failure(self.id.as_str()).await;
        }
        match found {
            Ok((class, text)) => {
                Exit { class: Some(class), text: self.masked(&text).await, ..Exit::default() }
            }
            Err(error) => failure(
                "FAILED",
                format!("failed to get the cause of the failure from the Flink cluster: {error}"),
            ),
        }
    }

    /// If the job was cancelled, is out of time, lost a package or has no TaskManager, cancels it on the cluster before its record is marked as ended.
    async fn cancel_on_cluster(
        &self,
        flink: &Flink,
        observer: &mut ClusterObserver<'_>,
        halt: StopReason,
        mut has_stopped_work: bool,
    ) -> StopReason {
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
        self.write_cancelling().await;
        let gone = async {
            loop {
                let Observation { state, further, .. } = observer.confirmed().await;
                let own = state.iter().map(|state| (self.id.as_str(), state));
                let all = own.chain(further.iter().map(|(id, state)| (id.as_str(), state)));
                let live: Vec<&str> = all.filter(|(_, state)| !is_over(state)).map(|(id, _)| id).collect();
                if live.is_empty() {
                    // A job that finished is still cancelled if other work of its run was stopped.
                    return state
                        .filter(|state| state == "FAILED" || (state == "FINISHED" && !has_stopped_work));
                }
                has_stopped_work |= live.iter().any(|id| *id != self.id.as_str());
                observer.report(None).await;
                for id in live {
                    if let Err(error) = flink.cluster.cancel(id).await {
                        tracing::warn!(id, %error, "failed to cancel the job on the Flink cluster; retrying");
                    }
                }
            }
        };
        let ended = tokio::select! {
            ended = gone => ended,
            () = self.session.lost.cancelled() => return StopReason::Fenced("registration lost".into()),
            () = self.stop.cancelled() => {
                return StopReason::Released("the node stopped before Flink cancelled the job".into());
            }
        };
        match ended {
            // The job ended before the cancellation took effect.
            Some(state) => self.ended_on_cluster(flink, &state).await,
            None => halt,
        }
    }
}

/// The cause of a restart, cached so that it is requested once.
#[derive(Default)]
struct RestartCause {
    restart: Option<Instant>,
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

const AWAITS_MAIN: &str = "the job has finished on the Flink cluster; waiting for main() to return";

const AWAITS_RECOVERY: &str = "the Flink cluster does not have the job; waiting for it to recover the job \
                               (engine.flink.forgotten-after)";

const INTERRUPTED: &str = "the job finished, but main() lost its node or its connection to Flink after it submitted \
                           the job; code after the submission may not have run";

const LOST_STEPS: &str = "the script lost its node or its connection to Flink, so its later steps may not have run; \
                          in the mode application, a script continues after a failover";

const FORGOTTEN: &str = "the Flink cluster no longer has the job: without high availability, jobs are lost with \
 their JobManager; with it, the results of ended jobs are discarded";
