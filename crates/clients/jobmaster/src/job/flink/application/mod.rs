//! Supervises the JobManager of an application, and follows its job like one on a session cluster.
//!
//! ```text
//! claimed -> attempt counted -> JobManager started -> created -> ended -> outcome recorded -> JobManager shut down
//! ```
//! Flink keeps an ended job's result until the shutdown, and the record has the outcome from before it. So a JobManager
//! that dies at any point is replaced by one that does not run the job again, or by none.

mod main_outcome;

use std::time::Duration;

use client_runtime::{flink_leader, now_ms};
use coordinator::UsageGuard;
use flink_api::responses::JobStatus;
use job_guard::control::Order;
use job_guard::spec::{AttemptDir, ExitRecord, Spec};
use records::applications::report;
use records::jobs::{created, may_restart_unstarted};
use records::record::{Exit, ExitClass, Job, JobState, SnapshotAction, WaitReason};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::follower::AWAITS_MAIN;
use super::graph::request_graph_slots;
use super::held::supervise_hold;
use super::monitor::{Monitor, failure_cause};
use super::rescale::sample_and_rescale;
use super::shutdown::until_cleaned_up;
use super::snapshots::SnapshotTracker;
use super::standby::take_over;
use super::task_managers::until_no_task_manager_starts;
use super::watchdog::Watchdog;
use crate::engine::failure;
use crate::engine::flink::application::{client, main_report, remedy, store_ca};
use crate::engine::flink::script::{self, Status};
use crate::engine::flink::{Flink, PERIOD};
use crate::job::launch::{blocked, launch, not_started};
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::running::{hand_over, maintain_owner, stop_attempt};
use crate::job::start::Starter;
use crate::job::stop_reason::{StopReason, until_stop_reason};
use crate::state::kept::RunningAttempt;
use crate::supervisor::attempt::Attempt;

/// The exception with which Flink fails a job that has waited too long for slots.
const NO_SLOTS: &str = "NoResourceAvailableException";

/// How long a JobManager has to cancel its job and to report the last checkpoint, before it is killed.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// How a JobManager ended before its job did.
enum Death {
    Exited(Option<ExitRecord>),
    /// It must be killed, for this reason.
    Hung(Exit),
}

/// Why a JobMaster stops following a JobManager, and whether that still has processes.
enum JobManagerEnd {
    Dead(StopReason),
    Running(StopReason),
}

/// One attempt of an application's JobManager.
struct JobManager<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    job: &'a Job,
    dir: AttemptDir,
    monitor: Monitor<'a>,
    stage: Stage,
    is_created: bool,
    /// True once this JobManager has listed the job.
    is_listed: bool,
    /// True once the job has finished or main() has cancelled it, after which only main() runs.
    has_finished: bool,
    /// True if the plugin reports the start of main().
    reports_main: bool,
}

/// Starts the JobManager of a claimed job, and supervises it.
pub(in crate::job) async fn start(
    owner: &Owner,
    starter: &mut Starter<'_>,
    mut job: Job,
    holds: Vec<UsageGuard>,
) -> Outcome {
    if let Some((state, exit)) = job
        .application()
        .and_then(|application| application.outcome.clone())
        .or_else(|| job.instead_of_recovery())
    {
        return Outcome::new(StopReason::Over { state, exit, created: job.is_created() }, Stage::NotStarted);
    }
    let number = match starter.prepare(&job).await {
        Ok(number) => number,
        Err(outcome) => return outcome,
    };
    let (flink, (attempt, spec)) = match launch_job_manager(owner, &job, number).await {
        Ok(started) => started,
        Err(halt) => return Outcome::new(halt, Stage::CannotStart),
    };
    job.start_time_limit(owner.node.clock.now());
    let (epoch, started_at, is_created) = (owner.epoch, Instant::now(), job.is_created());
    let running = RunningAttempt { job, epoch, attempt, spec, started_at, is_created, is_left: false, holds };
    Box::pin(supervise(owner, starter, &flink, running)).await
}

/// Continues with a JobManager that an earlier JobMaster has left running.
pub(in crate::job) async fn resume(
    owner: &Owner,
    starter: &mut Starter<'_>,
    mut running: RunningAttempt,
) -> Outcome {
    let job = &running.job;
    let cluster = client(&owner.id, job, &owner.known_secrets());
    let halt = match (job.application().and_then(|application| application.outcome.clone()), cluster) {
        (Some((state, exit)), _) => StopReason::Over { state, exit, created: job.is_created() },
        (None, Ok(cluster)) => {
            return Box::pin(supervise(owner, starter, &Flink::observing(cluster), running)).await;
        }
        (None, Err(reason)) => StopReason::Released(reason),
    };
    stop_attempt(owner, &mut running.attempt, &halt).await;
    Outcome::new(halt, Stage::Started)
}

async fn launch_job_manager(
    owner: &Owner,
    job: &Job,
    number: u32,
) -> Result<(Flink, (Attempt, Spec)), StopReason> {
    let secrets = match owner.secrets(job).await {
        Ok(secrets) => secrets,
        Err(error) => return Err(blocked(owner, job, error).await),
    };
    let cluster = client(&owner.id, job, &secrets);
    let cluster = cluster.map_err(|reason| not_started(job, failure(ExitClass::CannotStart, reason)))?;
    let started = match take_over(owner, job, number).await {
        Some(standby) => standby,
        None => launch(owner, job, number).await?,
    };
    Ok((Flink::observing(cluster), started))
}

async fn supervise(
    owner: &Owner,
    starter: &mut Starter<'_>,
    flink: &Flink,
    mut running: RunningAttempt,
) -> Outcome {
    starter.forget_records();
    let RunningAttempt { job, attempt, spec, is_left, .. } = &mut running;
    let mut job_manager = JobManager {
        owner,
        flink,
        job,
        dir: attempt.dir().clone(),
        monitor: Monitor::new(owner, flink),
        stage: Stage::Started,
        is_created: job.is_created(),
        is_listed: false,
        has_finished: false,
        reports_main: main_report::wrapped_class(job).is_some() || script::is_sql(job),
    };
    let node = &owner.node;
    node.metrics.running.inc();
    let store_ca = store_ca::keep_current(node.applications.as_deref(), attempt.dir().clone());
    let fence =
        Box::pin(maintain_owner(owner, job, (spec.attempt, attempt.permit()), *is_left, &mut starter.uses));
    let polls =
        async { tokio::join!(flink_leader::follow(&*node.kv, &flink.cluster), flink.poll_jobs(None)) };
    let end = tokio::select! {
        end = job_manager.run(attempt, fence) => end,
        never = store_ca => match never {},
        ((), never) = polls => match never {},
    };
    node.metrics.running.dec();
    let halt = match end {
        JobManagerEnd::Dead(reason) => {
            return Outcome { reason, stage: job_manager.stage, usage: attempt.usage };
        }
        JobManagerEnd::Running(halt) => halt,
    };
    let Some(mut running) = hand_over(owner, running, &halt) else {
        return Outcome::new(halt, Stage::HandedOver);
    };
    // Flink's orderly shutdown saves nothing, and would be most of the pause before the standby takes over.
    if owner.cached().is_some_and(|job| job.standby_job(&owner.id).is_some()) {
        running.attempt.tell(Order::Kill);
    }
    stop_attempt(owner, &mut running.attempt, &halt).await;
    Outcome::started(halt, running.attempt.usage)
}

fn with_remedy(mut halt: StopReason) -> StopReason {
    if let StopReason::Over { exit, .. } | StopReason::MainFailed { exit, .. } = &mut halt {
        remedy::add(exit);
    }
    halt
}

impl<'a> JobManager<'a> {
    fn tracker(&self, job: &Job) -> SnapshotTracker<'a> {
        SnapshotTracker::of_application(self.owner, self.flink, job, self.dir.clone())
    }

    /// Follows the attempt. `fence` keeps its owner key current, and returns if that is rejected.
    async fn run(&mut self, attempt: &mut Attempt, fence: impl Future<Output = StopReason>) -> JobManagerEnd {
        let (owner, flink, job) = (self.owner, self.flink, self.job);
        let mut watchdog = Watchdog::new(owner);
        let mut tracker = self.tracker(job);
        let (task_manager_failure, missing) = watch::channel(None);
        self.monitor.observer.missing_task_manager = Some(missing);
        let stop = tokio::select! {
            exit = attempt.exited() => Err(Death::Exited(exit)),
            exit = watchdog.until_job_manager_hangs(flink) => Err(Death::Hung(exit)),
            exit = Box::pin(until_no_task_manager_starts(owner, flink, &task_manager_failure)) => {
                Ok(StopReason::failed(exit, false))
            }
            halt = until_stop_reason(owner, job, true) => Ok(halt),
            halt = fence => Ok(halt),
            halt = self.follow(&mut tracker) => Ok(halt),
        };
        let halt = match stop {
            Ok(halt) => with_remedy(halt.with_created(self.is_created)),
            Err(death) => {
                let halt = match death {
                    Death::Exited(exit) => with_remedy(self.exited(exit, watchdog.uptime()).await),
                    Death::Hung(exit) => {
                        attempt.tell(Order::Kill);
                        attempt.exited().await;
                        StopReason::MainFailed { exit, created: self.is_created, ran: watchdog.uptime() }
                    }
                };
                // The job may fail now, and no JobManager has said which checkpoint is its last.
                let has_ended =
                    matches!(halt, StopReason::Over { created: true, .. }) && !self.job.has_unsettled_stop();
                if has_ended && self.has_finished {
                    tracker.note_finished().await;
                } else if has_ended || (!self.is_listed && self.may_fail_job(&halt)) {
                    let _ = tracker.note_forgotten().await;
                }
                return JobManagerEnd::Dead(halt);
            }
        };
        if matches!(halt, StopReason::Cancelled(_) | StopReason::Over { .. }) {
            return JobManagerEnd::Dead(self.end(halt, attempt, &mut tracker).await);
        }
        JobManagerEnd::Running(halt)
    }

    /// A job that is not created must not be recorded as one that never ran, if another JobManager will start it.
    fn may_fail_job(&self, halt: &StopReason) -> bool {
        let StopReason::MainFailed { exit, .. } = halt else { return false };
        let has_restarts = self.job.spec.restart.after_failure(self.job.failures, 0, 0).is_some();
        self.is_created || !(has_restarts && may_restart_unstarted(self.job, exit))
    }

    /// Waits until the JobManager has the job, and follows that to its end.
    async fn follow(&mut self, tracker: &mut SnapshotTracker<'a>) -> StopReason {
        let (owner, flink) = (self.owner, self.flink);
        let listed = tokio::select! {
            listed = self.until_listed() => listed,
            halt = Box::pin(supervise_hold(owner, flink, self.job, &self.dir)) => Err(halt),
        };
        let state = match listed {
            Ok(state) => state,
            Err(halt) => return halt,
        };
        self.is_listed = true;
        // The job got its state only when it was released.
        if self.job.kind.holds_job_back() {
            match owner.read().await {
                Ok(job) => *tracker = self.tracker(&job),
                Err(halt) => return halt,
            }
        }
        if state == JobStatus::Failed && !self.is_created {
            let exit = failure_cause(owner, flink).await;
            if self.has_never_started(&exit).await {
                return StopReason::failed(exit, false);
            }
        }
        if let Err(halt) =
            owner.commit(&owner.scope(), |view| created(view, &owner.id, owner.epoch, now_ms())).await
        {
            return halt;
        }
        self.is_created = true;
        tracing::info!("job is running in its own JobManager");
        let dir = self.dir.clone();
        tokio::select! {
            halt = self.until_ended() => halt,
            never = Box::pin(sample_and_rescale(owner, flink, Some(&dir))) => match never {},
            never = Box::pin(request_graph_slots(owner, &dir)) => match never {},
            never = Box::pin(tracker.track()) => match never {},
        }
    }

    /// Returns the job's first state after its initialization. Flink 2.3 keeps running after a main() without a job.
    async fn until_listed(&self) -> Result<JobStatus, StopReason> {
        let cluster = &self.flink.cluster;
        let mut ended_at = None;
        loop {
            sleep(PERIOD / 5).await;
            // Flink would log an error for the status of a job that it does not have yet.
            let Ok(mut jobs) = cluster.job_states().await else { continue };
            match jobs.remove(self.owner.id.as_str()) {
                Some(state) if state != JobStatus::Initializing => return Ok(state),
                None if cluster.has_application_ended().await => {}
                _ => continue,
            }
            // A new JobManager may list an ended job later than its application.
            let grace = if self.is_created {
                self.owner.node.options.config.flink_forgotten_after
            } else {
                PERIOD * 3
            };
            if ended_at.get_or_insert_with(Instant::now).elapsed() > grace {
                let exit = self.main_failure().await.unwrap_or_else(|| {
                    failure(ExitClass::NoJob, "The application contains no execute() calls.")
                });
                return Err(StopReason::failed(exit, self.is_created));
            }
        }
    }

    /// A job that has finished, or that main() has cancelled, ends with its main(), which may do more work.
    async fn until_ended(&mut self) -> StopReason {
        let halt = self.follow_job().await;
        match halt {
            StopReason::Over { state: JobState::Finished, .. } => {}
            // Flink 2.3 cancels the jobs of a main() that fails.
            StopReason::Over { state: JobState::Canceled, .. } => return self.unless_main_failed(halt).await,
            StopReason::Over { state, mut exit, created } if exit.text.contains(NO_SLOTS) => {
                let shortage = self.owner.cached().and_then(|job| job.slot_shortage());
                exit.text.extend(shortage.map(|shortage| format!("\n{shortage}")));
                let failure = self.monitor.observer.why_task_manager_is_missing();
                exit.text.extend(failure.map(|failure| format!("; {failure}")));
                return StopReason::Over { state, exit, created };
            }
            _ => return halt,
        }
        let is_stop = |job: Job| {
            job.snapshots.stopped
                || job.snapshots.pending().is_some_and(|request| request.action == SnapshotAction::Stop)
        };
        if self.owner.read().await.is_ok_and(is_stop) {
            return halt;
        }
        self.has_finished = true;
        while self.has_more_work().await {
            // This also reports the jobs of a script's further steps.
            if self.script_status().await == Some(Status::Running) {
                let halt = self.follow_job().await;
                if !matches!(halt, StopReason::Over { state: JobState::Finished, .. }) {
                    return halt;
                }
            } else {
                self.monitor.observer.report(Some(WaitReason::other(AWAITS_MAIN))).await;
                sleep(PERIOD / 2).await;
            }
        }
        // The log passes through a pipe, and main() may have left further jobs.
        let halt = self.follow_job().await;
        self.unless_main_failed(halt).await
    }

    /// Ends the job on Flink, records its last checkpoint and its outcome, and shuts the JobManager down.
    async fn end(
        &mut self,
        halt: StopReason,
        attempt: &mut Attempt,
        tracker: &mut SnapshotTracker<'_>,
    ) -> StopReason {
        let (owner, flink) = (self.owner, self.flink);
        let fallback = halt.clone();
        let graceful = async {
            let halt = self.monitor.cancel_on_cluster(halt, self.has_finished).await;
            Box::pin(tracker.finish(halt)).await
        };
        let ended = tokio::select! {
            Ok(halt) = timeout(END_TIMEOUT, graceful), if self.is_listed => Some(halt),
            _ = timeout(END_TIMEOUT, attempt.exited()), if self.is_listed => None,
            else => None,
        };
        let Some(halt) = ended else {
            attempt.tell(Order::Kill);
            attempt.exited().await;
            let _ = tracker.note_forgotten().await;
            return fallback;
        };
        let outcome = match &halt {
            StopReason::Cancelled(reason) => Some((JobState::Canceled, failure(ExitClass::Canceled, reason))),
            StopReason::Over { state, exit, .. } => Some((*state, exit.clone())),
            StopReason::Fenced(_) | StopReason::Released(_) | StopReason::MainFailed { .. } => None,
        };
        let record = |view: &records::View| {
            report(view, &owner.id, owner.epoch, |application| application.outcome.clone_from(&outcome))
        };
        if outcome.is_some() && owner.commit(&owner.scope(), record).await.is_ok() {
            // The JobManager may close the connection first.
            let _ = flink.cluster.shut_down().await;
            tokio::select! {
                _ = timeout(owner.node.options.config.cancel_grace, attempt.exited()) => {}
                () = until_cleaned_up(owner) => {}
            }
        }
        attempt.tell(Order::Kill);
        attempt.exited().await;
        halt
    }
}
