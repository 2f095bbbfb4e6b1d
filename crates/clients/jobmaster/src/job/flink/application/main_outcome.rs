//! Decides what the end of an application's main() means for its run.
//!
//! The plugin reports that end in a file. It does not wrap a SQL script or Flink's Python driver, whose end the script's
//! status or Flink's log and thread dump show.

use std::time::Duration;

use client_runtime::blocking::blocking;
use flink_api::cluster::summarize_trace;
use flink_api::responses::JobStatus;
use job_guard::spec::ExitRecord;
use records::record::{Exit, ExitClass, JobState};
use tokio::time::sleep;

use super::JobManager;
use crate::engine::failure;
use crate::engine::flink::PERIOD;
use crate::engine::flink::application::log;
use crate::engine::flink::application::main_report::{KnownJob, MainReport};
use crate::engine::flink::main_end::JOB_LIMIT;
use crate::engine::flink::script::{self, Status};
use crate::engine::flink::submission::rejection_exit;
use crate::job::false_start::{Main, release_if_node_is_broken};
use crate::job::launch::not_started;
use crate::job::outcome::Stage;
use crate::job::program_start::why_lost;
use crate::job::running::is_programs_own;
use crate::job::stop_reason::StopReason;

/// The classes of the failures of a job that main() could not start.
const NOT_STARTED: [&str; 3] =
    [".JobInitializationException", ".ProgramInvocationException", ".ApplicationExecutionException"];

/// The name of the job that Flink reports in place of one that main() has not submitted.
const STAND_IN_JOB: &str = "(application driver)";

const FAILED_EARLIER: &str =
    "main() has failed in an earlier JobManager, which was lost before it reported the cause: see its log";

impl JobManager<'_> {
    /// True if a job that was first seen as FAILED, with the cause `exit`, has never run.
    pub(super) async fn has_never_started(&self, exit: &Exit) -> bool {
        if exit.class.as_deref().is_some_and(|class| NOT_STARTED.iter().any(|name| class.ends_with(name))) {
            return true;
        }
        // An `Error` of main(), such as a missing class, is not wrapped in one of those exceptions.
        match self.flink.job_name(&self.owner.id).await {
            Some(name) => name == STAND_IN_JOB,
            // Without either sign the job counts as started, so that a deployment does not drop state.
            None => matches!(self.main_report().await, Some(MainReport::Threw(_))),
        }
    }

    /// True while main() runs or will run. Flink starts it again after each election.
    pub(super) async fn has_more_work(&self) -> bool {
        let cluster = &self.flink.cluster;
        match self.main_report().await {
            Some(MainReport::Running | MainReport::RunningAfterCancel | MainReport::Unreadable(_)) => {
                !cluster.has_application_ended().await
            }
            // The JobManager's exit follows, and its code decides.
            Some(MainReport::Exited(_)) => true,
            Some(
                MainReport::Returned
                | MainReport::ReturnedAfterCancel
                | MainReport::Threw(_)
                | MainReport::Failed(_),
            ) => false,
            None => {
                (self.script_status().await == Some(Status::Running)
                    && !cluster.has_application_ended().await)
                    || cluster.runs_main().await.unwrap_or(true)
            }
        }
    }

    /// Follows the job to its end. A job that its own main() has cancelled counts as finished.
    pub(super) async fn follow_job(&mut self) -> StopReason {
        let mut halt = self.monitor.follow(self.job, &mut None).await;
        let StopReason::Over { state, exit, .. } = &mut halt else { return halt };
        match (*state, self.main_report().await) {
            (JobState::Canceled, Some(report)) if report.has_canceled_job() => {
                (*state, *exit) = (JobState::Finished, Exit::default());
            }
            // A JobManager that main() is ending may no longer report the cause.
            (JobState::Failed, Some(MainReport::Exited(KnownJob::Failed(trace)))) if exit.text.is_empty() => {
                *exit = rejection_exit(self.summary(&trace).await);
            }
            _ => {}
        }
        halt
    }

    async fn main_report(&self) -> Option<MainReport> {
        let dir = self.dir.clone();
        blocking(move || MainReport::read(&dir)).await
    }

    pub(super) async fn script_status(&self) -> Option<Status> {
        let dir = script::is_sql(self.job).then(|| self.dir.clone())?;
        blocking(move || script::status(&dir)).await
    }

    pub(super) async fn unless_main_failed(&self, halt: StopReason) -> StopReason {
        if let Some(exit) = self.main_failure().await {
            StopReason::failed(exit, true)
        } else if self.has_finished && self.script_status().await == Some(Status::Running) {
            StopReason::failed(script::incomplete(), true)
        } else if self.has_finished && self.has_failed_earlier().await {
            StopReason::failed(failure(ExitClass::MainFailed, FAILED_EARLIER), true)
        } else {
            halt
        }
    }

    /// Flink 2.3 keeps the result of an application, and does not call its main() again.
    async fn has_failed_earlier(&self) -> bool {
        if self.main_report().await != Some(MainReport::Running) {
            return false;
        }
        loop {
            match self.flink.cluster.application_status().await {
                Ok(status) => return status == Some(JobStatus::Failed),
                Err(error) => {
                    tracing::warn!(%error, "failed to read the status of the application; retrying")
                }
            }
            sleep(PERIOD).await;
        }
    }

    /// The log may lack the failure, for example because of its level.
    pub(super) async fn main_failure(&self) -> Option<Exit> {
        let (dir, has_failed) = (self.dir.clone(), self.script_status().await == Some(Status::Failed));
        let reported = match self.main_report().await {
            Some(MainReport::Threw(trace) | MainReport::Failed(trace) | MainReport::Unreadable(trace)) => {
                Some(trace)
            }
            _ => None,
        };
        match blocking(move || (log::main_failure(&dir), reported.or_else(|| script::failure_trace(&dir))))
            .await
        {
            (Some(logged), _) => Some(logged),
            (None, Some(trace)) => Some(rejection_exit(self.summary(&trace).await)),
            (None, None) => has_failed.then(script::incomplete),
        }
    }

    async fn summary(&self, trace: &str) -> String {
        summarize_trace(&self.owner.masked(trace).await)
    }

    /// Decides what follows a JobManager that has exited by itself, after it ran its job for `ran`.
    pub(super) async fn exited(&mut self, exit: Option<ExitRecord>, ran: Duration) -> StopReason {
        let node = &self.owner.node.options.name;
        let Some(exit) = exit.filter(is_programs_own) else {
            return StopReason::Released(why_lost(self.owner, &self.dir));
        };
        if let Some(reason) = &exit.error {
            self.stage = Stage::CannotStart;
            return not_started(self.job, failure(ExitClass::CannotStart, format!("node {node}: {reason}")));
        }
        let dir = self.dir.clone();
        if self.job.has_unsettled_stop() && blocking(move || log::has_settled_stop(&dir)).await {
            return StopReason::failed(
                failure(ExitClass::RecoveryRejected, "it has lost its JobManager while it was stopping"),
                true,
            );
        }
        let report = self.main_report().await;
        if report.is_none()
            && let Some(halt) = Box::pin(self.release_if_false_start(&exit)).await
        {
            self.stage = Stage::CannotStart;
            return halt;
        }
        if let (Some(MainReport::Exited(job)), Some(code)) = (&report, exit.code)
            && let Some(halt) = self.after_system_exit(job, code).await
        {
            return halt;
        }
        // Flink exits after a failure of main(), which would only repeat.
        let would_repeat = matches!(report, Some(MainReport::Failed(_)))
            || self.script_status().await.map_or(self.has_finished, |status| status == Status::Failed);
        if let Some(exit) =
            self.main_failure().await.filter(|exit| would_repeat || exit.text.contains(JOB_LIMIT))
        {
            return StopReason::failed(exit, self.is_created);
        }
        let dir = self.dir.clone();
        let was_killed = log::was_killed(&exit);
        let (mut exit, is_out_of_memory) =
            blocking(move || (log::judge(&dir, &exit), dir.exceeded_memory())).await;
        if !self.is_created && was_killed && !is_out_of_memory {
            exit.class = Some(ExitClass::Killed.to_string());
            exit.text = format!("the JobManager on node {node} was killed before it started the job");
        }
        StopReason::MainFailed { exit, created: self.is_created, ran }
    }

    /// Returns the release of a job whose JobManager has exited without a report, if the node is the cause.
    async fn release_if_false_start(&self, exit: &ExitRecord) -> Option<StopReason> {
        if self.is_listed || self.script_status().await.is_some() {
            return None;
        }
        let dir = self.dir.clone();
        let has_not_started = self.reports_main || blocking(move || log::has_failed_before_main(&dir)).await;
        let main = if has_not_started { Main::NotStarted } else { Main::MayHaveStarted };
        release_if_node_is_broken(self.owner, self.job, (&self.dir, exit), main).await
    }

    /// Returns the end of a run whose main() has exited, or `None` if another JobManager must continue.
    async fn after_system_exit(&mut self, job: &KnownJob, code: i32) -> Option<StopReason> {
        // Only a JobManager can find the savepoint of a stop.
        let is_stopping = self.owner.cached().is_some_and(|record| record.has_unsettled_stop());
        let job = match job {
            KnownJob::Finished if is_stopping => return None,
            // main() has lost its connection to a job that may still be sound.
            KnownJob::Unknown(_) if self.is_created => return None,
            // After a failover, main() may fail for a passing reason before it gets to its job.
            KnownJob::NotSubmitted if self.is_created && code != 0 => return None,
            KnownJob::Running if self.has_finished => &KnownJob::Finished,
            job => job,
        };
        let has_finished = matches!(job, KnownJob::Finished | KnownJob::CanceledByMain);
        self.has_finished |= has_finished;
        let dir = self.dir.clone();
        let cause = match job.trace() {
            Some(trace) => rejection_exit(self.summary(trace).await).text,
            None => rejection_exit(blocking(move || log::last_errors(&dir)).await).text,
        };
        let (state, exit) = job.outcome(code, &cause);
        let has_run = state != JobState::Failed || has_finished || matches!(job, KnownJob::Failed(_));
        Some(StopReason::Over { state, exit, created: self.is_created || has_run })
    }
}
