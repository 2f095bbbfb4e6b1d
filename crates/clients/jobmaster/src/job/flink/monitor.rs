//! Follows a job that a Flink cluster has to its end, and cancels it there if its record must end first.

use std::time::Duration;

use flink_api::cluster::ClusterError;
use flink_api::responses::JobStatus;
use records::jobs::main_ended;
use records::record::{Exit, ExitClass, Job, JobKind, JobState, WaitReason, root_cause};
use tokio::time::{Instant, sleep, timeout};

use super::departures::Departures;
use super::follower::{Context, Decision, Follower, Next};
use super::main_method::{Main, end_of, record_main_end};
use super::observer::{ClusterObserver, Observation};
use super::report::CACHE_MARGIN;
use super::rescale;
use crate::engine::failure;
use crate::engine::flink::{Flink, PERIOD, script};
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// Longest cause of a restart in a wait reason, which lists show in one line.
const RESTART_CAUSE_CHARS: usize = 300;

/// The time in which the polls show the restart after a TaskManager has left.
const DEPARTURE_TIME: Duration = Duration::from_secs(10);

/// The longest time by which the end of a failed job waits for its cause.
const MAX_CACHE_WAIT: Duration = Duration::from_secs(10);

/// How often the request for the cause of a failure is repeated if it gets no response.
const CAUSE_RETRIES: usize = 5;

/// Follows one job, on a session cluster or in its own JobManager.
pub(super) struct Monitor<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    pub observer: ClusterObserver<'a>,
}

impl<'a> Monitor<'a> {
    pub(crate) fn new(owner: &'a Owner, flink: &'a Flink) -> Self {
        Self { owner, flink, observer: ClusterObserver::new(owner, flink) }
    }

    /// Monitors a job that the cluster has, and its main() if that is still running, until the run ends. Each round
    /// observes, lets [`Follower`] decide, and acts.
    pub(crate) async fn follow(&mut self, job: &Job, main: &mut Option<Main<'_>>) -> StopReason {
        let mut follower =
            Follower::new(self.owner.node.options.config.flink_forgotten_after, Instant::now());
        let mut restart = RestartCause::default();
        let mut departures = Departures::default();
        loop {
            let (seen, main_end) = tokio::select! {
                // This empties `main`. What its end means depends on the job's state afterwards, which takes a new poll.
                main_end = end_of(main) => (self.observer.confirmed().await, Some(main_end)),
                seen = self.observer.confirmed() => (seen, None),
            };
            let context = self.context(job, main.as_ref(), &mut departures);

            let Decision { state, failed_further, next } = follower.decide(seen, context);

            if let Some(main_end) = main_end {
                record_main_end(self.owner, job, main_end, state).await;
            }
            if let Some((id, state)) = failed_further {
                self.record_further_failure(&id, state).await;
            }
            match next {
                Next::Report(waiting) => self.observer.report_running(waiting).await,
                Next::ReportRestart { restart_ms } => {
                    let reason = self.restart_reason(restart_ms, &mut restart).await;
                    let reason = self.observer.with_task_manager_failure(reason);
                    self.observer.report_restarting(Some(reason)).await;
                }
                Next::End => return self.end(job, main, state).await,
                Next::GiveUp => return StopReason::failed(failure(ExitClass::EngineForgot, FORGOTTEN), true),
            }
        }
    }

    fn context(&self, job: &Job, main: Option<&Main<'_>>, departures: &mut Departures) -> Context {
        let record = self.owner.cached();
        departures.observe(record.as_ref().and_then(Job::application));
        Context {
            now: Instant::now(),
            last_outage: self.observer.last_outage,
            is_main_running: main.is_some(),
            expects_restart: rescale::is_in_progress(self.owner) || departures.any_within(DEPARTURE_TIME),
            slot_shortage: record.and_then(|record| record.slot_shortage()),
            tolerates_shortage: job.membership.is_some() && job.spec.has_adaptive_scheduler(),
            missing_task_manager: self.observer.why_task_manager_is_missing(),
        }
    }

    /// Returns the end of a job whose state on the cluster is terminal.
    async fn end(&self, job: &Job, main: &mut Option<Main<'_>>, state: JobStatus) -> StopReason {
        // Reading the cause and the last checkpoint takes seconds. Without a wait reason, the job's deployment would count
        // them as time for which the job has run, and could call a failed generation healthy.
        if state != JobStatus::Finished && job.membership.is_some() {
            self.observer
                .report(Some(WaitReason::other(format!("the job is {state} on the Flink cluster"))))
                .await;
        }
        // Lets main() handle the exception and write its output before it is stopped.
        if main.is_some()
            && let Ok(main_end) = timeout(self.owner.node.options.config.flink_main_grace, end_of(main)).await
        {
            record_main_end(self.owner, job, main_end, state).await;
        }
        self.ended_on_cluster(state).await
    }

    /// Records that a further job has failed or was cancelled, as a failure of main(). That fails the run, but does not
    /// stop its own job.
    async fn record_further_failure(&self, id: &str, state: JobStatus) {
        let failure_of_job = match state {
            JobStatus::Failed => read_failure(self.flink, id).await,
            _ => self.flink.cluster.failure(id).await,
        };
        let (_, cause) = failure_of_job.unwrap_or_default();
        let text =
            format!("job {id}, which main() also submitted, is {state}\n{}", self.owner.masked(&cause).await);
        let exit = failure(ExitClass::FurtherJobFailed, text.trim_end());
        self.owner.note(|view| main_ended(view, &self.owner.id, self.owner.epoch, Some(&exit))).await;
    }

    /// The wait reason of a restarting job. Flink caches its exception history, so a cause can appear late.
    async fn restart_reason(&self, restart_ms: Option<u64>, known: &mut RestartCause) -> WaitReason {
        if known.text.is_empty() || known.restart != restart_ms {
            let (_, trace) = self.flink.cluster.failure(self.owner.id.as_str()).await.unwrap_or_default();
            let trace = self.owner.masked(&trace).await;
            let text = root_cause(&trace).chars().take(RESTART_CAUSE_CHARS).collect();
            *known = RestartCause { restart: restart_ms, text };
        }
        WaitReason::flink_restart(&known.text)
    }

    async fn ended_on_cluster(&self, state: JobStatus) -> StopReason {
        let (state, exit) = match state {
            JobStatus::Finished => match self.owner.read().await {
                Ok(job) if self.has_lost_steps(&job).await => {
                    (JobState::Failed, failure(ExitClass::MainInterrupted, LOST_STEPS))
                }
                Ok(job) => finished(&job),
                Err(halt) => return halt,
            },
            JobStatus::Canceled => {
                (JobState::Canceled, failure(ExitClass::Canceled, "cancelled on the Flink cluster"))
            }
            _ => (JobState::Failed, failure_cause(self.owner, self.flink).await),
        };
        StopReason::Over { state, exit, created: true }
    }

    /// True if the main() of a script on a session cluster was lost while further steps waited for its first job.
    async fn has_lost_steps(&self, job: &Job) -> bool {
        if !script::is_sql(job)
            || job.kind != JobKind::SessionJob
            || job.membership.is_some()
            || !job.is_main_pending
        {
            return false;
        }
        // A job whose name is unknown may be the first of several, and the failure claims no more than that.
        self.flink.job_name(&self.owner.id).await.is_none_or(|name| name.ends_with(script::FIRST_OF_SEVERAL))
    }

    /// If the job was cancelled, is out of time, lost a package or has no TaskManager, cancels it on the cluster
    /// before its record is marked as ended.
    pub(crate) async fn cancel_on_cluster(
        &mut self,
        halt: StopReason,
        mut has_stopped_work: bool,
    ) -> StopReason {
        let must_cancel = match &halt {
            StopReason::Cancelled(_) => true,
            StopReason::Over { exit, .. } => {
                matches!(
                    exit.known_class(),
                    Some(ExitClass::PackageRemoved | ExitClass::TimeLimit | ExitClass::NoTaskManager)
                )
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
    let mut found = read_failure(flink, owner.id.as_str()).await;
    // The class of the cause decides whether the job has started.
    for _ in 0..CAUSE_RETRIES {
        if matches!(found, Err(ClusterError::Silent(_))) {
            sleep(PERIOD).await;
            found = read_failure(flink, owner.id.as_str()).await;
        }
    }
    match found {
        Ok((class, text)) => Exit { class: Some(class), text: owner.masked(&text).await, ..Exit::default() },
        Err(error) => failure(
            ExitClass::Failed,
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
        None if job.is_main_pending => (JobState::Finished, failure(ExitClass::MainInterrupted, INTERRUPTED)),
        None => (JobState::Finished, Exit::default()),
    }
}

const INTERRUPTED: &str = "the job finished, but main() lost its node or its connection to Flink after it submitted \
                           the job; code after the submission may not have run";

const LOST_STEPS: &str = "the script lost its node or its connection to Flink, so its later steps may not have run; \
                          in the mode application, a script continues after a failover";

const FORGOTTEN: &str = "the Flink cluster no longer has the job: without high availability, jobs are lost with \
 their JobManager; with it, the results of ended jobs are discarded";
