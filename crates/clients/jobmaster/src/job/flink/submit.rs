//! Submits a job to the Flink cluster by running its main(), or adopts the job if the cluster already has it.

use client_runtime::now_ms;
use flink_api::cluster::ClusterError;
use flink_api::responses::JobStatus;
use futures_util::FutureExt as _;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::jobs::{adopt, created, submit};
use records::record::{Exit, ExitClass, Job, WaitReason};
use rustix::process::Signal;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};

use super::main_method::{Main, Submitted, end_of, record_main_end};
use super::monitor::failure_cause;
use super::observer::ClusterObserver;
use super::siblings::Siblings;
use crate::engine::failure;
use crate::engine::flink::submission::{could_not_reach, has_no_java, judge, rejection_exit};
use crate::engine::flink::{Flink, PERIOD};
use crate::engine::hidden::Hidden;
use crate::engine::process::{Start, lost_its_container};
use crate::job::false_start::{self, release_if_node_is_broken};
use crate::job::launch::{attempt_dir, blocked, launch, make_ready, not_started};
use crate::job::outcome::Stage;
use crate::job::owner::Owner;
use crate::job::package_uses::PackageUses;
use crate::job::start::{count_attempt, until_may_start};
use crate::job::stop_reason::{StopReason, until_stop_reason};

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

/// One JobMaster's try to get a job onto the cluster.
pub(super) struct Submission<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    /// How far the attempt has come.
    pub stage: Stage,
}

impl<'a> Submission<'a> {
    pub(crate) fn new(owner: &'a Owner, flink: &'a Flink) -> Self {
        Self { owner, flink, stage: Stage::NotStarted }
    }

    /// Returns when the cluster has the job and the record says so. A main() that is still running is left in `main`.
    pub(crate) async fn submit_or_adopt(
        &mut self,
        job: &mut Job,
        observer: &mut ClusterObserver<'_>,
        main: &mut Option<Main<'a>>,
        uses: &mut PackageUses<'_>,
    ) -> Result<(), StopReason> {
        let begin = tokio::select! {
            halt = until_stop_reason(self.owner, job, job.main_starts() > 0) => return Err(halt),
            begin = self.begin_attempt(job, observer, uses) => begin,
        };
        let begin = begin.inspect_err(|_| self.stage = Stage::CannotStart)?;
        job.start_time_limit(self.owner.node.clock.now());
        let mut submitted = None;
        if let Begin::Submit(number, permit) = begin {
            *main =
                Some(self.start_main(job, number).await.inspect_err(|_| self.stage = Stage::CannotStart)?);
            self.stage = Stage::Started;
            submitted = tokio::select! {
                submitted = self.until_submitted(observer, main, permit) => submitted,
                halt = until_stop_reason(self.owner, job, true) => return Err(halt),
            };
        }
        // Only the cluster knows whether it has the job, whatever main() reported.
        if !job.is_created() {
            let state = tokio::select! {
                seen = observer.confirmed() => seen.state,
                halt = until_stop_reason(self.owner, job, true) => return Err(halt),
            };
            if state == Some(JobStatus::Failed) {
                self.check_initialized().await?;
            }
            match (state, submitted) {
                (None, Some(submitted)) => return Err(Box::pin(self.not_submitted(job, submitted)).await),
                (Some(state), Some(submitted)) => record_main_end(self.owner, job, submitted, state).await,
                (_, None) => {}
            }
        }
        self.owner
            .commit(&self.owner.scope(), |view| created(view, &self.owner.id, self.owner.epoch, now_ms()))
            .await?;
        tracing::info!(flink = self.flink.cluster.address(), "job is running on the Flink cluster");
        self.stage = Stage::Started;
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
                if state != JobStatus::Initializing {
                    return observer.report(None).await;
                }
                observer.report(Some(WaitReason::other("waiting for Flink to initialize the job"))).await;
            }
        };
        tokio::select! {
            submitted = end_of(main) => return Some(submitted),
            () = accepted => {}
        }
        timeout(self.owner.node.options.config.flink_main_grace, end_of(main)).await.ok()
    }

    /// Checks whether the cluster has the job, and records the attempt.
    async fn begin_attempt(
        &self,
        job: &Job,
        observer: &mut ClusterObserver<'_>,
        uses: &mut PackageUses<'_>,
    ) -> Result<Begin<'a>, StopReason> {
        until_may_start(self.owner, job).await;
        // Flink logs an error for the status of an unknown job, so it is only requested if the job can be there.
        let member = job.membership.clone();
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
            count_attempt(self.owner, job, |view| {
                adopt(view, &self.owner.id, self.owner.epoch, self.owner.node.clock.now())
            })
            .await?;
            return Ok(Begin::Adopted);
        }
        if is_foreign {
            return Err(StopReason::failed(
                failure(ExitClass::NoJob, "the Flink cluster does not have the job to adopt"),
                false,
            ));
        }
        if let Some(siblings) = Siblings::of(self.owner, self.flink, job) {
            siblings.until_alone(observer).await;
        }
        observer.report(None).await;
        uses.begin(job, job.attempt + 1).await?;
        let about = loop {
            match self.flink.cluster.about().await {
                Ok(about) => break about,
                Err(error) => observer.report_outage(&error).await,
            }
            sleep(PERIOD).await;
        };
        if let Err(reason) = about.check() {
            return Err(StopReason::failed(failure(ExitClass::WrongFlink, reason), false));
        }
        let before = job.attempts.iter().rev().find(|attempt| !attempt.not_started);
        if let Some(before) = before
            && !about.remembers(before.job_manager.as_deref())
            && !self.flink.resubmits
        {
            return Err(StopReason::failed(failure(ExitClass::OutcomeUnknown, UNKNOWN), false));
        }
        let permit = self.submission_permit(observer).await?;
        let job_manager = about.job_manager.as_deref();
        let number = count_attempt(self.owner, job, |view| {
            submit(view, &self.owner.id, self.owner.epoch, job_manager, self.owner.node.clock.now())
        })
        .await?;
        Ok(Begin::Submit(number, permit))
    }

    /// Takes a submission permit, and reports the wait if none is free.
    async fn submission_permit(
        &self,
        observer: &ClusterObserver<'_>,
    ) -> Result<SemaphorePermit<'a>, StopReason> {
        if let Ok(permit) = self.flink.submissions.try_acquire() {
            return Ok(permit);
        }
        let (node, limit) = (&self.owner.node.options.name, self.owner.node.options.config.flink_submissions);
        let reason = format!(
            "waiting for a submission permit on node {node}: other runs have not submitted their jobs yet \
             (engine.flink.submissions = {limit})"
        );
        observer.report(Some(WaitReason::other(reason))).await;
        // The semaphore is never closed.
        self.flink.submissions.acquire().await.map_err(|_| StopReason::Released("stopping".into()))
    }

    /// Starts main(). In a JobManager it cannot be stopped; if the job is cancelled meanwhile, it is cancelled on the
    /// cluster when it appears.
    async fn start_main(&self, job: &Job, number: u32) -> Result<Main<'a>, StopReason> {
        let flink = self.flink;
        if flink.program.is_some() {
            // Not cancellable: a guard that is starting must be waited for.
            launch(self.owner, job, number).await.map(|(attempt, _)| Main::Program(Box::new(attempt)))
        } else {
            let prepare =
                |start: Start<'_>| Ok((start.request()?, Hidden::of(start.job, start.secrets).mask()));
            match make_ready(self.owner, job, number, prepare).await {
                Ok(((jar, request), mask)) => {
                    let files = LaunchFiles(attempt_dir(self.owner, number));
                    let run = async move {
                        let _until_uploaded = files;
                        flink.cluster.run_jar(&jar, &request).await.map_err(|error| match error {
                            ClusterError::Rejected { status, text } => {
                                ClusterError::Rejected { status, text: mask.apply(&text) }
                            }
                            other => other,
                        })
                    };
                    Ok(Main::JobManager(run.boxed()))
                }
                Err(launch_error) => Err(blocked(self.owner, job, launch_error).await),
            }
        }
    }

    /// Fails the submission if the cluster accepted the job but could not initialize it, for example because its
    /// savepoint does not exist. Flink's own clients do the same.
    async fn check_initialized(&self) -> Result<(), StopReason> {
        let reason = failure_cause(self.owner, self.flink).await;
        if reason.class.as_deref().is_some_and(|class| class.ends_with(".JobInitializationException")) {
            return Err(StopReason::failed(reason, false));
        }
        Ok(())
    }

    /// Decides whether to retry or fail after a submission that left no job on the cluster.
    async fn not_submitted(&mut self, job: &Job, submitted: Submitted) -> StopReason {
        let reason = match submitted {
            Submitted::Program(dir, exit) => match self.judge_program(job, &dir, exit).await {
                Ok(reason) => reason,
                Err(halt) => return halt,
            },
            Submitted::JobManager(Ok(())) => failure(ExitClass::NoJob, NO_JOB.to_owned()),
            Submitted::JobManager(Err(ClusterError::Rejected { text, .. })) => rejection_exit(text),
            // Limit the retries: a main() that terminates its JobManager would terminate each new one.
            Submitted::JobManager(Err(error)) => failure(ExitClass::NoAnswer, error.to_string()),
        };
        let is_interrupted = reason.signal == Some(Signal::KILL.as_raw())
            || reason.known_class() == Some(ExitClass::NoAnswer)
            || could_not_reach(&reason);
        if is_interrupted && job.main_starts() + 1 < MAX_INTERRUPTED {
            return StopReason::Released(format!("failed to submit the job: {}", reason.text));
        }
        StopReason::failed(reason, false)
    }

    /// Returns why main() created no job, or a stop reason if the attempt was lost or never started.
    async fn judge_program(
        &mut self,
        job: &Job,
        dir: &AttemptDir,
        exit: Option<ExitRecord>,
    ) -> Result<Exit, StopReason> {
        let node = &self.owner.node.options.name;
        let Some(exit) = exit.filter(|exit| !lost_its_container(Some(exit))) else {
            let text =
                format!("node {node} lost its lease during the submission, or the job guard was killed");
            return Err(StopReason::Released(text));
        };
        if exit.is_success() {
            return Ok(failure(ExitClass::NoJob, NO_JOB.to_owned()));
        }
        let reason = judge(dir, &exit);
        let attempt = (dir, &exit);
        if exit.error.is_none()
            && let Some(halt) =
                release_if_node_is_broken(self.owner, job, attempt, false_start::Main::MayHaveStarted).await
        {
            self.stage = Stage::CannotStart;
            return Err(halt);
        }
        let launch_error = match exit.error {
            Some(error) => failure(ExitClass::CannotStart, format!("node {node}: {error}")),
            None if has_no_java(&reason) => {
                failure(ExitClass::NoJava, format!("node {node}: {}", reason.text))
            }
            None => return Ok(reason),
        };
        self.stage = Stage::CannotStart;
        Err(not_started(job, launch_error))
    }
}

const NO_JOB: &str = "No jobs included in application.";

const UNKNOWN: &str = "the job may have run: its node failed during submission, and the Flink cluster neither has the \
                       job nor keeps the results of ended jobs. Submit it again under another triggerId, or set \
                       engine.flink.on-unknown = resubmit. To prevent this, set job-result-store.delete-on-commit = \
                       false on the cluster (2.3: also application-result-store.delete-on-commit)";

/// Deletes the merged JAR of an attempt that has no job guard to do so.
struct LaunchFiles(AttemptDir);

impl Drop for LaunchFiles {
    fn drop(&mut self) {
        let dir = self.0.clone();
        tokio::task::spawn_blocking(move || dir.remove_launch_files());
    }
}
