//! Submits a job to the Flink cluster by running its main(), or adopts the job if the cluster already has it.

use cluster_member::now_ms;
use flink_rest::cluster::ClusterError;
use flink_rest::mask::Mask;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::jobs::{adopt, created, main_ended, submit};
use records::record::{Exit, Job};
use rustix::process::Signal;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};

use super::observer::ClusterObserver;
use crate::blocking::blocking;
use crate::engine::failure;
use crate::engine::flink::main_end::MainEnd;
use crate::engine::flink::submission::{could_not_reach, has_no_java, judge, refused};
use crate::engine::flink::{Flink, PERIOD};
use crate::engine::process::{Start, lost_its_container};
use crate::engine::secrets::hidden_settings;
use crate::job::master::{JobMaster, JobProgress, not_started};
use crate::job::stop_reason::StopReason;
use crate::supervisor::attempt::Attempt;

/// Maximum submissions of a job that the cluster, the network or a signal interrupts. The retries are limited because
/// user code can cause the same errors.
const MAX_INTERRUPTED: u32 = 5;

/// How this JobMaster starts supervising a job.
enum Begin<'a> {
    /// The cluster already has the job.
    Adopted,
    /// The job must be submitted, as the attempt with this number.
    Submit(u32, SemaphorePermit<'a>),
}

/// A running main().
pub(super) enum Main<'a> {
    /// In Flink's CLI, under a job guard.
    Program(Box<Attempt>),
    /// In a JobManager, which responds when main() ends.
    JobManager(BoxFuture<'a, Result<(), ClusterError>>),
}

/// The raw result of a [`Main`].
pub(super) enum Submitted {
    Program(AttemptDir, Option<ExitRecord>),
    JobManager(Result<(), ClusterError>),
}

/// Waits for main() to end and empties the slot. Never returns if the slot is empty. Cancel safe.
pub(super) async fn end_of(main: &mut Option<Main<'_>>) -> Submitted {
    let ended = match main {
        Some(Main::Program(attempt)) => Submitted::Program(attempt.dir().clone(), attempt.exited().await),
        Some(Main::JobManager(response)) => Submitted::JobManager(response.await),
        None => std::future::pending().await,
    };
    *main = None;
    ended
}

impl JobMaster {
    /// Returns when the cluster has the job and the record says so. A main() that is still running is left in `main`.
    pub(super) async fn submit_or_adopt<'a>(
        &self,
        flink: &'a Flink,
        job: &mut Job,
        observer: &mut ClusterObserver<'_>,
        main: &mut Option<Main<'a>>,
        progress: &mut JobProgress,
    ) -> Result<(), StopReason> {
        let begin = tokio::select! {
            halt = self.until_stop_reason(job, job.main_starts() > 0) => return Err(halt),
            begin = self.begin_attempt(flink, job, observer, progress) => begin.inspect_err(|halt| {
                progress.cannot_start = matches!(halt, StopReason::Released(_));
            })?,
        };
        job.start_time_limit(now_ms());
        let mut submitted = None;
        if let Begin::Submit(number, permit) = begin {
            *main = Some(self.start_main(flink, job, number, progress).await?);
            progress.main_started = true;
            submitted = tokio::select! {
                submitted = self.until_submitted(observer, main, permit) => submitted,
                halt = self.until_stop_reason(job, true) => return Err(halt),
            };
        }
        // Only the cluster knows whether it has the job, whatever main() reported.
        if !job.is_created() {
            let state = tokio::select! {
                seen = observer.confirmed() => seen.state,
                halt = self.until_stop_reason(job, true) => return Err(halt),
            };
            if state.as_deref() == Some("FAILED") {
                self.check_initialized(flink).await?;
            }
            match (state, submitted) {
                (None, Some(submitted)) => return Err(self.not_submitted(job, submitted, progress)),
                (Some(state), Some(submitted)) => self.record_main_end(job, submitted, &state).await,
                (_, None) => {}
            }
        }
        self.commit(&self.scope(), |view| created(view, &self.id, self.epoch, now_ms())).await?;
        tracing::info!(flink = flink.cluster.address(), "job is running on the Flink cluster");
        Ok(())
    }

    /// Waits until main() ends, or until Flink has had the job for `engine.flink.main-grace`.
    async fn until_submitted(
        &self,
        observer: &mut ClusterObserver<'_>,
        main: &mut Option<Main<'_>>,
        permit: SemaphorePermit<'_>,
    ) -> Option<Submitted> {
        let accepted = async {
            let mut permit = Some(permit);
            loop {
                let Some(state) = observer.listed().await.state else {
                    observer.report(None).await;
                    continue;
                };
                drop(permit.take());
                // Initialization can still fail the submission, for example on a missing savepoint.
                if state != "INITIALIZING" {
                    return observer.report(None).await;
                }
                observer.report(Some("waiting for Flink to initialize the job")).await;
            }
        };
        tokio::select! {
            submitted = end_of(main) => return Some(submitted),
            () = accepted => {}
        }
        timeout(self.host.options.host.flink_main_grace, end_of(main)).await.ok()
    }

    /// Records the end of a main() whose job the cluster has, in Flink's state `state`.
    pub(super) async fn record_main_end(&self, job: &Job, submitted: Submitted, state: &str) {
        let end = match submitted {
            Submitted::Program(dir, exit) => blocking(move || MainEnd::of_program(&dir, exit.as_ref())).await,
            Submitted::JobManager(response) => MainEnd::of_response(response, job.main_starts() > 0),
        };
        let failure = match end {
            MainEnd::Interrupted => {
                return tracing::warn!("main() was interrupted after it submitted the job");
            }
            MainEnd::Returned => None,
            // A main() that waits for its job throws when the job fails or is cancelled. The job's end says more.
            MainEnd::Failed(_) if matches!(state, "FAILING" | "FAILED" | "CANCELLING" | "CANCELED") => None,
            MainEnd::Failed(exit) | MainEnd::SecondJob(exit) => {
                tracing::warn!(cause = exit.text, "main() failed after it submitted the job");
                Some(exit)
            }
        };
        self.note(|view| main_ended(view, &self.id, self.epoch, failure.as_ref())).await;
    }

    /// Checks whether the cluster has the job, and records the attempt.
    async fn begin_attempt<'a>(
        &self,
        flink: &'a Flink,
        job: &Job,
        observer: &mut ClusterObserver<'_>,
        progress: &mut JobProgress,
    ) -> Result<Begin<'a>, StopReason> {
        self.until_may_start(job).await;
        // Flink logs an error for the status of an unknown job, so it is only requested if the job can be there.
        let member = job.membership();
        let is_foreign = member.as_ref().is_some_and(|member| member.adopted);
        // No job of the deployment is processing now.
        observer.is_urgent = member.is_some();
        let seen = if job.main_starts() == 0 && !is_foreign {
            observer.listed().await
        } else {
            observer.confirmed().await
        };
        // A job that ran there and is missing may still be recovered, so it is adopted too.
        if seen.state.is_some() || job.is_created() {
            self.count(job, |view| adopt(view, &self.id, self.epoch, now_ms())).await?;
            return Ok(Begin::Adopted);
        }
        if is_foreign {
            return Err(StopReason::failed(
                failure("NO_JOB", "the Flink cluster does not have the job to adopt"),
                false,
            ));
        }
        if let Some(member) = &member {
            self.until_alone(flink, member, observer).await;
        }
        observer.report(None).await;
        self.use_packages(job, job.attempt + 1, progress).await?;
        let about = loop {
            match flink.cluster.about().await {
                Ok(about) => break about,
                Err(error) => observer.report_outage(&error).await,
            }
            sleep(PERIOD).await;
        };
        if let Err(reason) = about.check() {
            return Err(StopReason::failed(failure("WRONG_FLINK", reason), false));
        }
        let before = job.attempts.iter().rev().find(|attempt| !attempt.not_started);
        if let Some(before) = before
            && !about.remembers(before.job_manager.as_deref())
            && !flink.resubmits
        {
            return Err(StopReason::failed(failure("OUTCOME_UNKNOWN", UNKNOWN), false));
        }
        let permit = self.submission_permit(flink, observer).await?;
        let job_manager = about.job_manager.as_deref();
        let number =
            self.count(job, |view| submit(view, &self.id, self.epoch, job_manager, now_ms())).await?;
        Ok(Begin::Submit(number, permit))
    }

    /// Takes a submission permit, and reports the wait if none is free.
    async fn submission_permit<'a>(
        &self,
        flink: &'a Flink,
        observer: &ClusterObserver<'_>,
    ) -> Result<SemaphorePermit<'a>, StopReason> {
        if let Ok(permit) = flink.submissions.try_acquire() {
            return Ok(permit);
        }
        let (node, limit) = (&self.host.options.name, self.host.options.host.flink_submissions);
        let reason = format!(
            "waiting for a submission permit on node {node}: other runs have not submitted their jobs yet \
             (engine.flink.submissions = {limit})"
        );
        observer.report(Some(&reason)).await;
        // The semaphore is never closed.
        flink.submissions.acquire().await.map_err(|_| StopReason::Released("stopping".into()))
    }

    /// Starts main(). In a JobManager it cannot be stopped; if the job is cancelled meanwhile, it is cancelled on the
    /// cluster when it appears.
    async fn start_main<'a>(
        &self,
        flink: &'a Flink,
        job: &Job,
        number: u32,
        progress: &mut JobProgress,
    ) -> Result<Main<'a>, StopReason> {
        let started = if flink.program.is_some() {
            // Not cancellable: a guard that is starting must be waited for.
            self.launch(job, number).await.map(|(attempt, _)| Main::Program(Box::new(attempt)))
        } else {
            let prepare = |start: Start<'_>| {
                Ok((start.request()?, Mask::new(&hidden_settings(start.job, start.secrets))))
            };
            match self.make_ready(job, number, prepare).await {
                Ok(((jar, request), mask)) => {
                    let run = async move {
                        flink.cluster.run_jar(&jar, &request).await.map_err(|error| match error {
                            ClusterError::Refused { status, text } => {
                                ClusterError::Refused { status, text: mask.apply(&text) }
                            }
                            other => other,
                        })
                    };
                    Ok(Main::JobManager(run.boxed()))
                }
                Err(launch_error) => Err(self.blocked(job, launch_error).await),
            }
        };
        started.inspect_err(|halt| progress.cannot_start = matches!(halt, StopReason::Released(_)))
    }

    /// Fails the submission if the cluster accepted the job but could not initialize it, for example because its
    /// savepoint does not exist. Flink's own clients do the same.
    async fn check_initialized(&self, flink: &Flink) -> Result<(), StopReason> {
        let reason = self.failure_cause(flink).await;
        match reason.class.as_deref().is_some_and(|class| class.ends_with(".JobInitializationException")) {
            true => Err(StopReason::failed(reason, false)),
            false => Ok(()),
        }
    }

    /// Decides whether to retry or fail after a submission that left no job on the cluster.
    fn not_submitted(&self, job: &Job, submitted: Submitted, progress: &mut JobProgress) -> StopReason {
        let reason = match submitted {
            Submitted::Program(dir, exit) => match self.judge_program(job, &dir, exit, progress) {
                Ok(reason) => reason,
                Err(halt) => return halt,
            },
            Submitted::JobManager(Ok(())) => failure("NO_JOB", NO_JOB.to_owned()),
            Submitted::JobManager(Err(ClusterError::Refused { text, .. })) => refused(text),
            // Limit the retries: a main() that terminates its JobManager would terminate each new one.
            Submitted::JobManager(Err(error)) => failure(NO_ANSWER, error.to_string()),
        };
        let is_interrupted = reason.signal == Some(Signal::KILL.as_raw())
            || reason.class.as_deref() == Some(NO_ANSWER)
            || could_not_reach(&reason);
        if is_interrupted && job.main_starts() + 1 < MAX_INTERRUPTED {
            return StopReason::Released(format!("failed to submit the job: {}", reason.text));
        }
        StopReason::failed(reason, false)
    }

    /// Returns why main() created no job, or a stop reason if the attempt was lost or never started.
    fn judge_program(
        &self,
        job: &Job,
        dir: &AttemptDir,
        exit: Option<ExitRecord>,
        progress: &mut JobProgress,
    ) -> Result<Exit, StopReason> {
        let node = &self.host.options.name;
        let Some(exit) = exit.filter(|exit| !lost_its_container(Some(exit))) else {
            let text =
                format!("node {node} lost its lease during the submission, or the job guard was killed");
            return Err(StopReason::Released(text));
        };
        if exit.is_success() {
            return Ok(failure("NO_JOB", NO_JOB.to_owned()));
        }
        let reason = judge(dir, &exit);
        let launch_error = match exit.error {
            Some(error) => failure("CANNOT_START", format!("node {node}: {error}")),
            None if has_no_java(&reason) => failure("NO_JAVA", format!("node {node}: {}", reason.text)),
            None => return Ok(reason),
        };
        (progress.main_started, progress.cannot_start) = (false, true);
        Err(not_started(job, launch_error))
    }
}

const NO_ANSWER: &str = "NO_ANSWER";

const NO_JOB: &str = "No jobs included in application.";

const UNKNOWN: &str = "the job may have run: its node failed during submission, and the Flink cluster neither has the \
                       job nor keeps the results of ended jobs. Submit it again under another triggerId, or set \
                       engine.flink.on-unknown = resubmit. To prevent this, set job-result-store.delete-on-commit = \
                       false on the cluster (2.3: also application-result-store.delete-on-commit)";
