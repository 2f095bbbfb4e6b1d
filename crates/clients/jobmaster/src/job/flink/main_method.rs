//! Waits for the main() of a job on a session cluster, and records how it has ended.

use client_runtime::blocking::blocking;
use flink_api::cluster::ClusterError;
use flink_api::responses::JobStatus;
use futures_util::future::BoxFuture;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::jobs::main_ended;
use records::record::Job;

use crate::engine::flink::main_end::MainEnd;
use crate::job::owner::Owner;
use crate::supervisor::attempt::Attempt;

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

/// Records the end of a main() whose job the cluster has, in Flink's state `state`.
pub(super) async fn record_main_end(owner: &Owner, job: &Job, submitted: Submitted, state: JobStatus) {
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
        MainEnd::Failed(_)
            if matches!(
                state,
                JobStatus::Failing | JobStatus::Failed | JobStatus::Cancelling | JobStatus::Canceled
            ) =>
        {
            None
        }
        MainEnd::Failed(exit) | MainEnd::SecondJob(exit) => {
            tracing::warn!(cause = exit.text, "main() failed after it submitted the job");
            Some(exit)
        }
    };
    owner.note(|view| main_ended(view, &owner.id, owner.epoch, failure.as_ref())).await;
}
