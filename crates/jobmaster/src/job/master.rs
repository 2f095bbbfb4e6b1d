//! Implements the JobMaster, which supervises one job from its claim to its final record.
//!
//! ```text
//! claimed -> packages PRESENT and in use -> attempt counted -> guard started -> created -> ended
//! ```
//! Every write is fenced by the epoch. A JobMaster stops early if the job is cancelled, the epoch or the registration
//! ends, a package is removed by force, the time limit ends, or the node is drained or stops. When it returns, the attempt has no live
//! processes, unless it is handed over (`resume`). It always waits for a job guard that is starting.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_member::now_ms;
use cluster_member::retention::Retention;
use cluster_member::session::ActiveSession;
use job_guard::control::Order;
use job_guard::extras::{Extras, Secrets};
use job_guard::spec::{AttemptDir, Cause, ExitRecord, Spec};
use meta_types::Revision;
use records::jobs::{created, start_attempt};
use records::keys::{JobCancelKey, JobOwnerKey};
use records::nodes::live_servers;
use records::packages::{BeginUse, begin_use};
use records::record::{Engine, Exit, Job, JobState, PackageRef, Usage};
use records::{Class, JobId, Plan, Rejection, Scope, View};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use tracing::field::Empty;

use crate::blocking::blocking;
use crate::config::limits::{ALIVE_AFTER, MAX_FALSE_STARTS, RELEASE_PAUSE, RENEWAL_POLL, SUCCESSOR_PAUSE};
use crate::engine::failure;
use crate::engine::flink::application::{direct, log, store_ca};
use crate::engine::process::{
    LaunchError, Start, is_present, judge, lost_its_container, poll_interval, was_created,
};
use crate::job::resume::right_to_run;
use crate::job::stop_reason::StopReason;
use crate::packages::copy::{EnsureError, Requester, ensure};
use crate::packages::repair::mark_corrupt;
use crate::state::Host;
use crate::state::kept::RunningAttempt;
use crate::state::metrics::End;
use crate::state::usage::UsageGuard;
use crate::supervisor::attempt::{Attempt, drop_old_attempts};
use crate::supervisor::handover::Handover;
use crate::supervisor::shipping;

/// The metric label of an attempt that ended because the lease, the node or the job guard was lost.
const LOST: &str = "lost";

/// Supervises one claimed job.
pub struct JobMaster {
    /// The node's shared state.
    pub host: Arc<Host>,
    /// The session under which the job was claimed.
    pub session: ActiveSession,
    /// The job's id.
    pub id: JobId,
    /// The epoch of the claim.
    pub epoch: Revision,
    /// Cancelled when the node releases all of its jobs.
    pub stop: CancellationToken,
    /// The values of the job's secrets, once they have been read.
    pub(crate) secrets: OnceLock<Secrets>,
}

/// The state of a JobMaster that its final writes depend on.
pub(crate) struct JobProgress {
    /// The job's records after this node's last write, on which the next write is planned without a read.
    pub known: Option<View>,
    /// The lease that expires the job's final record.
    pub retention: Arc<Retention>,
    /// Packages for which a use may have been recorded together with the attempt.
    pub maybe_in_use: Vec<PackageRef>,
    /// Packages for which a use was recorded by itself, or may have been.
    pub in_use: Vec<PackageRef>,
    /// Whether main() was started, or may have been.
    pub main_started: bool,
    /// Whether the job cannot start here, because a package could not be fetched or the job guard did not start.
    pub cannot_start: bool,
    /// Whether the attempt is left running for another JobMaster, so that there is nothing to write.
    pub is_handed_over: bool,
    /// What the attempt has used, once it has ended.
    pub usage: Usage,
}

impl JobMaster {
    /// Supervises the job until it ends or leaves this node. `left` is an attempt of an earlier JobMaster to
    /// resume. Returns true if the epoch has ended. Every log line has the job, the trigger id and the node.
    ///
    /// `known` is the view that the claim left. Other jobs share `retention`.
    pub(crate) async fn run(
        self,
        left: Option<RunningAttempt>,
        known: Option<View>,
        retention: Arc<Retention>,
    ) -> bool {
        let node = self.host.options.name.as_str();
        let span = tracing::info_span!("job", job = %self.id, trigger = Empty, node, epoch = self.epoch);
        let progress = JobProgress {
            known,
            retention,
            maybe_in_use: Vec::new(),
            in_use: Vec::new(),
            main_started: false,
            cannot_start: false,
            is_handed_over: false,
            usage: Usage::default(),
        };
        Box::pin(self.supervise_and_finish(left, progress)).instrument(span).await
    }

    async fn supervise_and_finish(&self, left: Option<RunningAttempt>, mut progress: JobProgress) -> bool {
        let halt = match left {
            None => {
                tracing::info!("claimed the job");
                Box::pin(self.supervise(&mut progress)).await
            }
            Some(running) => {
                tracing::Span::current().record("trigger", running.job.trigger.as_str());
                tracing::info!(attempt = running.spec.attempt, "resuming a running attempt");
                Box::pin(self.resume_attempt(running, &mut progress)).await
            }
        };
        if progress.is_handed_over {
            return false;
        }
        tracing::info!(reason = %halt, "stopped supervising the job");
        self.settle(halt, progress).await
    }

    pub(crate) fn scope(&self) -> Scope {
        Scope::default().and_job(&self.id)
    }

    async fn supervise(&self, progress: &mut JobProgress) -> StopReason {
        let mut job = match progress.known.as_ref().and_then(|claimed| self.claimed_job(claimed)) {
            Some(job) => job,
            None => match self.read().await {
                Ok(job) => {
                    tracing::Span::current().record("trigger", job.trigger.as_str());
                    job
                }
                Err(halt) => return halt,
            },
        };
        // The local usage counts are taken before the store records the uses, and held until no process is left.
        let ops: BTreeSet<&str> = job.packages().map(|package| package.op.as_str()).collect();
        let holds: Vec<UsageGuard> = ops.into_iter().map(|op| self.host.gates.hold(op)).collect();
        if job.is_application() {
            return Box::pin(self.supervise_application(job.clone(), holds, progress)).await;
        }
        if job.spec.engine == Engine::Flink {
            progress.known = None;
            return self.supervise_on_flink(job.clone(), progress).await;
        }
        let prepared = tokio::select! {
            halt = self.until_stop_reason(&job, false) => return halt,
            prepared = self.prepare(&job, progress) => prepared,
        };
        let launched = match prepared {
            // Not cancellable: a job guard that is starting must be waited for.
            Ok(number) => self.launch(&job, number).await,
            Err(halt) => Err(halt),
        };
        let (attempt, spec) = match launched {
            Ok(started) => started,
            Err(halt) => {
                progress.cannot_start = matches!(halt, StopReason::Released(_));
                return halt;
            }
        };
        job.start_time_limit(now_ms());
        let (epoch, started_at) = (self.epoch, Instant::now());
        let (is_created, is_left) = (false, false);
        let running = RunningAttempt { job, epoch, attempt, spec, started_at, is_created, is_left, holds };
        self.supervise_attempt(running, progress).await
    }

    pub(crate) async fn supervise_attempt(
        &self,
        running: RunningAttempt,
        progress: &mut JobProgress,
    ) -> StopReason {
        progress.main_started = true;
        self.host.metrics.running.inc();
        let (started_at, may_move) = (running.started_at, running.job.spec.may_move());
        let (halt, end) = self.watch_attempt(running, progress).await;
        self.host.metrics.running.dec();
        if may_move && end == Some(LOST) && started_at.elapsed() < ALIVE_AFTER {
            self.pause_before_release().await;
        }
        if let Some(end) = end {
            self.host.metrics.attempts.get_or_create(&End { end }).inc();
        }
        halt
    }

    /// Delays the release of an attempt that was lost right after it started, because the job may be placed here again.
    async fn pause_before_release(&self) {
        let _ = timeout(RELEASE_PAUSE, self.stop.cancelled()).await;
    }

    /// Fetches the job's packages and records the attempt. Returns the attempt's number.
    pub(crate) async fn prepare(&self, job: &Job, progress: &mut JobProgress) -> Result<u32, StopReason> {
        if let Some(number) = self.quick_start(job, progress).await {
            return Ok(number);
        }
        self.use_packages(job, job.attempt + 1, progress).await?;
        self.until_may_start(job).await;
        self.count(job, |view| start_attempt(view, &self.id, self.epoch, now_ms())).await
    }

    /// Records a new attempt with `planner`, and returns its number.
    pub(crate) async fn count(
        &self,
        job: &Job,
        planner: impl Fn(&View) -> Result<Plan<u32>, Rejection> + Send + Sync,
    ) -> Result<u32, StopReason> {
        let packages: Vec<PackageRef> = job.packages().cloned().collect();
        let scope = Scope::start(&self.id, &packages, &self.session.me.node);
        self.commit(&scope, planner).await
    }

    /// Waits until no earlier attempt can still be running, and this node's lease allows a start.
    pub(crate) async fn until_may_start(&self, job: &Job) {
        if !job.ended_cleanly() {
            // The previous owner measured its deadline on another clock.
            sleep(SUCCESSOR_PAUSE).await;
        }
        // A guard acts shortly before its deadline. From then until the next renewal, it would kill a new attempt at once.
        while job_guard::due_before(self.host.pipes.deadline()).left().is_zero() {
            sleep(RENEWAL_POLL).await;
        }
    }

    pub(crate) async fn use_packages(
        &self,
        job: &Job,
        attempt: u32,
        progress: &mut JobProgress,
    ) -> Result<(), StopReason> {
        for package in job.packages() {
            if progress.in_use.contains(package) {
                continue;
            }
            self.ensure(package).await?;
            progress.in_use.push(package.clone());
            self.begin_use(package, attempt).await?;
        }
        Ok(())
    }

    /// Starts the job guard, which starts main(). After an error, nothing is running.
    pub(crate) async fn launch(&self, job: &Job, number: u32) -> Result<(Attempt, Spec), StopReason> {
        self.until_mounted().await?;
        let (spec, extras) = match self.spec(job, number).await {
            Ok(prepared) => prepared,
            Err(launch_error) => return Err(self.blocked(job, launch_error).await),
        };
        let (host, at, guard_spec) = (self.host.clone(), self.attempt_dir(number), spec.clone());
        let right = right_to_run(job);
        let handover = self.handover(job, number);
        // Killing a main() that has submitted to a session cluster would not stop its job.
        let is_killable = handover.is_some();
        let runtime = tokio::runtime::Handle::current();
        let labels = shipping::name(&self.id, job, number);
        let started = blocking(move || {
            if let Err(error) = shipping::create(&at, &labels) {
                tracing::warn!(%error, labels, "failed to create the attempt's directory for log shippers");
            }
            // The guard's exit is watched by this runtime.
            let _entered = runtime.enter();
            Attempt::start_with(&host.options, &host.pipes, at.clone(), &guard_spec, &extras, right, handover)
                .inspect_err(|_| at.remove_launch_files())
        })
        .await;
        let attempt = started.map_err(|error| {
            let text = format!("node {} failed to start the job guard: {error}", self.host.options.name);
            not_started(job, failure("CANNOT_START", text))
        })?;
        if is_killable {
            attempt.list(&self.id, job, number);
        }
        tracing::info!(attempt = number, program = spec.program, "started an attempt");
        Ok((attempt, spec))
    }

    /// Returns what a later JobMaster needs of the attempt. A main() that submits to a session cluster cannot be resumed.
    fn handover(&self, job: &Job, number: u32) -> Option<Handover> {
        let is_flink_process = job.is_application() || job.is_task_manager();
        if job.spec.engine == Engine::Flink && !is_flink_process {
            return None;
        }
        let mut job = job.clone();
        job.start_time_limit(now_ms());
        job.attempts =
            vec![records::record::Attempt { number, started_at_ms: now_ms(), ..Default::default() }];
        let secrets = self.secrets.get().filter(|_| is_flink_process).cloned().unwrap_or_default();
        Some(Handover::new(&self.host.options.name, job, secrets))
    }

    /// Decides whether a launch error fails the job or releases it to another node. Marks a damaged package for repair.
    pub(crate) async fn blocked(&self, job: &Job, launch_error: LaunchError) -> StopReason {
        match launch_error {
            LaunchError::Job(exit) => StopReason::failed(exit, false),
            LaunchError::Flink(exit) | LaunchError::Secrets(exit) => not_started(job, exit),
            LaunchError::Java(exit) if self.others_have_java() => not_started(job, exit),
            LaunchError::Java(exit) => StopReason::failed(exit, false),
            LaunchError::Package(package, exit) => {
                match mark_corrupt(&self.host, &self.session, &package, &exit.text).await {
                    Ok(_) => not_started(job, exit),
                    Err(rejection) => rejection.into(),
                }
            }
        }
    }

    fn others_have_java(&self) -> bool {
        let servers = live_servers(&self.host.views.borrow()).unwrap_or_default();
        servers.iter().any(|(node, record)| node.node != self.host.options.name && record.java.is_some())
    }

    async fn spec(&self, job: &Job, attempt: u32) -> Result<(Spec, Extras), LaunchError> {
        let flink = self.host.flink.clone().filter(|_| job.spec.engine == Engine::Flink);
        let applications = self.host.applications.clone();
        let direct = match applications.as_ref().filter(|_| job.is_application() || job.is_task_manager()) {
            Some(node) => Box::pin(direct::prepare(&self.host.options, node, &self.id, job)).await,
            None => None,
        };
        self.make_ready(job, attempt, move |start| {
            if start.job.is_application() || start.job.is_task_manager() {
                return start.application_process(applications.as_deref(), direct);
            }
            let extras = start.extras()?;
            Ok((flink.map_or_else(|| start.spec(), |flink| start.submission(&flink))?, extras))
        })
        .await
    }

    /// Runs `make`, which prepares an attempt on disk, on the blocking thread pool.
    pub(crate) async fn make_ready<T: Send + 'static>(
        &self,
        job: &Job,
        attempt: u32,
        make: impl FnOnce(Start<'_>) -> Result<T, LaunchError> + Send + 'static,
    ) -> Result<T, LaunchError> {
        let (host, id, job, dir, epoch) =
            (self.host.clone(), self.id.clone(), job.clone(), self.attempt_dir(attempt), self.epoch);
        let secrets = self.secrets(&job).await?;
        blocking(move || {
            // An attempt that never gets a job guard leaves files too.
            drop_old_attempts(&host.jobs_dir.join(id.as_str()), attempt);
            make(Start {
                options: &host.options,
                store: &host.store,
                id: &id,
                job: &job,
                attempt,
                epoch,
                dir: &dir,
                secrets: &secrets,
            })
            .inspect_err(|_| dir.remove_launch_files())
        })
        .await
    }

    fn attempt_dir(&self, attempt: u32) -> AttemptDir {
        AttemptDir::at(self.host.jobs_dir.join(self.id.as_str()).join(attempt.to_string()))
    }

    async fn ensure(&self, package: &PackageRef) -> Result<(), StopReason> {
        match ensure(&self.host, &self.session, package, Requester::Start(&self.id)).await {
            Ok(()) => Ok(()),
            Err(EnsureError::Refused(rejection)) => Err(rejection.into()),
            Err(EnsureError::Failed(reason)) => {
                let node = &self.host.options.name;
                Err(StopReason::Released(format!(
                    "node {node} failed to fetch package {}: {reason}",
                    package.unit
                )))
            }
        }
    }

    async fn begin_use(&self, package: &PackageRef, attempt: u32) -> Result<(), StopReason> {
        let params = BeginUse {
            unit: package.unit.clone(),
            op: package.op.clone(),
            me: self.session.me.clone(),
            lease: self.session.lease,
            holder: self.id.to_string(),
            job: Some(self.id.clone()),
            epoch: Some(self.epoch),
            attempt,
            now_ms: now_ms(),
        };
        let scope = Scope::copy_on(&package.unit, &params.me.node, Some(&self.id))
            .and_key(&JobOwnerKey::new(&self.id));
        Ok(self.host.commit(&self.session, &scope, |view| begin_use(view, &params)).await?)
    }

    /// Supervises a running attempt. Also returns the metric label for its end, or `None` if it is kept or never
    /// started.
    async fn watch_attempt(
        &self,
        mut running: RunningAttempt,
        progress: &mut JobProgress,
    ) -> (StopReason, Option<&'static str>) {
        let RunningAttempt { job, attempt, spec, is_created, is_left, .. } = &mut running;
        let store_ca = store_ca::keep_current(self.host.applications.as_deref(), attempt.dir().clone());
        let (is_task_manager, mut has_registered) = (job.is_task_manager(), false);
        let permit = (spec.attempt, attempt.permit());
        let stop = tokio::select! {
            exit = attempt.exited() => Ok(exit),
            never = store_ca, if is_task_manager => match never {},
            never = async { Box::pin(self.report_local_state(job)).await }, if is_task_manager => match never {},
            halt = async { Box::pin(self.until_task_manager_hangs(job, &mut has_registered)).await }, if is_task_manager => Err(halt),
            halt = self.until_stop_reason(job, true) => Err(halt),
            halt = self.record_created(spec, is_created) => Err(halt),
            halt = Box::pin(self.maintain_owner(job, permit, *is_left, progress)) => Err(halt),
        };
        progress.usage = attempt.usage;
        if *is_created || stop.is_err() {
            // The records have probably changed since the start.
            progress.known = None;
        }
        match stop {
            Ok(Some(ExitRecord { error: Some(reason), .. })) => {
                (progress.main_started, progress.cannot_start) = (false, true);
                let text = format!("node {}: {reason}", self.host.options.name);
                (not_started(job, failure("CANNOT_START", text)), None)
            }
            Ok(exit) => {
                let (mut halt, end) = self.ended_by_itself(&running, exit);
                // A slow start must not reset the count of a TaskManager's failures in a row.
                if is_task_manager
                    && !has_registered
                    && let StopReason::MainFailed { ran, .. } = &mut halt
                {
                    *ran = Duration::ZERO;
                }
                (halt, Some(end))
            }
            Err(halt) => self.leave(running, halt, progress).await,
        }
    }

    pub(crate) fn ended_by_itself(
        &self,
        running: &RunningAttempt,
        exit: Option<ExitRecord>,
    ) -> (StopReason, &'static str) {
        let RunningAttempt { job, attempt, spec, is_created, is_left, started_at, .. } = running;
        let Some(exit) = exit.filter(is_programs_own) else {
            let reason =
                format!("node {} lost its lease, or the job guard was killed", self.host.options.name);
            return (StopReason::Released(reason), LOST);
        };
        // The file may have appeared just before the exit, and a resumed attempt may have been created while it had no
        // JobMaster.
        let is_created = *is_created
            || spec.created_file.as_ref().is_some_and(|file| is_present(file))
            || (*is_left && was_created(spec, &exit));
        let outcome = match job.is_task_manager() {
            // Even after exit code 0, because the replacement of a finished TaskManager would start without a delay.
            true => Err(log::judge_task_manager(attempt.dir(), &exit)),
            false => judge(attempt.dir(), spec, &exit, is_created),
        };
        match outcome {
            Ok(exit) => (StopReason::Over { state: JobState::Finished, exit, created: true }, "finished"),
            Err(exit) => {
                let ran = started_at.elapsed();
                (StopReason::MainFailed { exit, created: is_created, ran }, "failed")
            }
        }
    }

    /// Waits until the job counts as created, and records that. Returns only if the write is rejected.
    async fn record_created(&self, spec: &Spec, is_created: &mut bool) -> StopReason {
        match &spec.created_file {
            None => sleep(ALIVE_AFTER).await,
            Some(file) => {
                let since = Instant::now();
                while !is_present(file) {
                    sleep(poll_interval(since.elapsed())).await;
                }
            }
        }
        *is_created = true;
        if let Err(halt) =
            self.commit(&self.scope(), |view| created(view, &self.id, self.epoch, now_ms())).await
        {
            return halt;
        }
        tracing::info!("job is running");
        std::future::pending().await
    }

    /// Commits a plan, and converts a rejection to a stop reason. A pending cancellation is the reason if the job was in
    /// the wrong state.
    pub(crate) async fn commit<T: Send>(
        &self,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, StopReason> {
        let rejection = match self.host.commit(&self.session, scope, planner).await {
            Ok(done) => return Ok(done),
            Err(rejection) => rejection,
        };
        let view = View::load(&*self.host.kv, self.scope()).await.ok();
        Err(match view.and_then(|view| view.get(&JobCancelKey::new(&self.id)).ok().flatten()) {
            Some(intent) if rejection.class == Class::WrongState => {
                StopReason::Cancelled(intent.value.reason)
            }
            _ => rejection.into(),
        })
    }

    /// Stops a running attempt, and returns when it has no live processes.
    pub(crate) async fn stop(&self, attempt: &mut Attempt, halt: &StopReason) -> Option<ExitRecord> {
        let options = &self.host.options.host;
        let grace = match halt {
            StopReason::Fenced(_) => Duration::ZERO,
            StopReason::Released(_) => options.stop_timeout,
            StopReason::Cancelled(_) | StopReason::Over { .. } | StopReason::MainFailed { .. } => {
                options.cancel_grace
            }
        };
        if let StopReason::Cancelled(_) = halt {
            self.write_cancelling().await;
        }
        if !grace.is_zero() {
            attempt.tell(Order::Terminate);
            if let Ok(exit) = timeout(grace, attempt.exited()).await {
                return exit;
            }
            tracing::info!(?grace, "the job did not exit within the grace period; killing it");
        }
        attempt.tell(Order::Kill);
        attempt.exited().await
    }
}

/// True unless the guard has ended the attempt. An order to stop it may have come from an earlier process of the node.
pub(crate) fn is_programs_own(exit: &ExitRecord) -> bool {
    !lost_its_container(Some(exit)) && exit.cause != Cause::Cancelled
}

/// Handles a main() that this node could not start, through no fault of the job. The job is released for another try,
/// here or elsewhere, and fails after `MAX_FALSE_STARTS` in a row.
pub(crate) fn not_started(job: &Job, mut exit: Exit) -> StopReason {
    tracing::warn!(reason = exit.text, "failed to start main()");
    if job.false_starts() + 1 < MAX_FALSE_STARTS {
        return StopReason::Released(exit.text);
    }
    exit.text = format!("{}; giving up after {MAX_FALSE_STARTS} failed starts in a row", exit.text);
    StopReason::failed(exit, false)
}
