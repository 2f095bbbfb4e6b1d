//! Supervises a job that runs on a session cluster.
//!
//! ```text
//! claimed -> is it there already? -> (attempt counted -> submitted) -> created -> watched to its end
//! ```
//! The job id is stable across failovers. A new owner queries the cluster first, and submits the job only if it cannot
//! have run. If that is unknown, `engine.flink.on-unknown` decides.
//!
//! main() may outlive the submission, for example in `await()`. It is supervised beside the job, and its failure fails
//! the run.

use futures_util::future::OptionFuture;
use records::record::{ExitClass, Job};

use super::main_method::Main;
use super::monitor::Monitor;
use super::rescale::sample_and_rescale;
use super::siblings::Siblings;
use super::snapshots::SnapshotTracker;
use super::submit::Submission;
use crate::engine::failure;
use crate::job::launch::not_started;
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::package_uses::PackageUses;
use crate::job::running::stop_attempt;
use crate::job::stop_reason::until_stop_reason;

/// Supervises a claimed job until it ends or leaves this node.
pub(in crate::job) async fn supervise(owner: &Owner, uses: &mut PackageUses<'_>, mut job: Job) -> Outcome {
    let Some(flink) = owner.node.flink.as_deref() else {
        let text =
            format!("node {} has no Flink cluster: engine.flink.rest is not set", owner.node.options.name);
        return Outcome::new(not_started(&job, failure(ExitClass::NoFlink, text)), Stage::CannotStart);
    };
    let mut monitor = Monitor::new(owner, flink);
    let mut tracker = SnapshotTracker::new(owner, flink, &job);
    let mut submission = Submission::new(owner, flink);
    let mut main = None;
    let halt = match submission.submit_or_adopt(&mut job, &mut monitor.observer, &mut main, uses).await {
        Ok(()) => {
            let siblings = Siblings::of(owner, flink, &job);
            owner.node.metrics.running.inc();
            let halt = tokio::select! {
                halt = until_stop_reason(owner, &job, true) => halt,
                end = monitor.follow(&job, &mut main) => end,
                never = Box::pin(tracker.track()) => match never {},
                never = Box::pin(sample_and_rescale(owner, flink, None)) => match never {},
                Some(never) = OptionFuture::from(siblings.as_ref().map(Siblings::cancel_earlier)) => match never {},
            };
            owner.node.metrics.running.dec();
            halt
        }
        Err(halt) => halt,
    };
    let stops_main = main.is_some();
    if let Some(Main::Program(mut attempt)) = main {
        stop_attempt(owner, &mut attempt, &halt).await;
    }
    let halt = monitor.cancel_on_cluster(halt, stops_main).await;
    Outcome::new(Box::pin(tracker.finish(halt)).await, submission.stage)
}
