//! Holds the attempts that keep running while this node is not registered, until a JobMaster of the next session resumes
//! them. An attempt is killed as soon as the records show that its epoch has ended.

use std::collections::HashMap;
use std::time::Duration;

use coordinator::UsageGuard;
use futures_util::future::join_all;
use job_guard::control::Order;
use job_guard::spec::Spec;
use kv_types::Revision;
use parking_lot::Mutex;
use records::keys::JobOwnerKey;
use records::record::Job;
use records::time::Now;
use records::{JobId, View};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::supervisor::attempt::Attempt;

/// The interval at which the time limits of kept attempts are checked.
const RECHECK: Duration = Duration::from_millis(250);

/// A started attempt and its JobMaster's state for it.
#[derive(Debug)]
pub(crate) struct RunningAttempt {
    /// The job as it was when the attempt was started.
    pub job: Job,
    /// The owner's epoch.
    pub epoch: Revision,
    /// The handle on the job guard.
    pub attempt: Attempt,
    /// The spec that the guard was started with.
    pub spec: Spec,
    /// When the attempt started.
    pub started_at: Instant,
    /// Whether the job counts as created.
    pub is_created: bool,
    /// Whether the attempt was kept by an earlier JobMaster.
    pub is_left: bool,
    /// Usage counts that keep the job's packages on disk while it runs.
    pub holds: Vec<UsageGuard>,
}

impl RunningAttempt {
    async fn end(mut self, grace: Duration) {
        if !grace.is_zero() {
            self.attempt.tell(Order::Terminate);
            if timeout(grace, self.attempt.exited()).await.is_ok() {
                return;
            }
        }
        self.attempt.tell(Order::Kill);
        self.attempt.exited().await;
    }
}

/// The attempts that are running without a JobMaster, by job id.
#[derive(Debug, Default)]
pub(crate) struct KeptAttempts {
    running: Mutex<HashMap<JobId, RunningAttempt>>,
}

impl KeptAttempts {
    /// Keeps an attempt running for the next session's JobMaster.
    pub(crate) fn leave(&self, job: JobId, running: RunningAttempt) {
        self.running.lock().insert(job, running);
    }

    /// Removes and returns all kept attempts.
    pub(crate) fn take(&self) -> Vec<(JobId, RunningAttempt)> {
        self.running.lock().drain().collect()
    }

    /// True if an attempt is waiting that the node's next process can reattach to.
    pub(crate) fn has_reattachable(&self) -> bool {
        self.running.lock().values().any(|running| running.attempt.is_reattachable())
    }

    /// Kills each kept attempt whose epoch has ended, which happens when its job is cancelled by force, and stops each
    /// at its time limit, with `grace` before SIGKILL. `now` is `None` while the time is unknown. Never returns.
    pub(crate) async fn enforce(
        &self,
        mut views: watch::Receiver<View>,
        now: impl Fn() -> Option<Now>,
        grace: Duration,
    ) -> ! {
        loop {
            let view = views.borrow_and_update().clone();
            for (job, running) in self.fenced(&view) {
                tracing::warn!(%job, epoch = running.epoch, "the epoch of a kept attempt has ended; killing it");
                running.end(Duration::ZERO).await;
            }
            let late = now().map(|now| self.late(now)).unwrap_or_default();
            join_all(late.into_iter().map(|running| running.end(grace))).await;
            let has_limit = self.running.lock().values().any(|running| running.job.deadline_ms.is_some());
            tokio::select! {
                Ok(()) = views.changed() => {}
                () = sleep(RECHECK), if has_limit => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Removes the attempts whose time limit has passed.
    fn late(&self, now: Now) -> Vec<RunningAttempt> {
        let is_late = |_: &JobId, running: &mut RunningAttempt| {
            running.job.start_time_limit(now);
            running.job.time_limit(now).is_some_and(|end| end.has_passed(now))
        };
        self.running.lock().extract_if(is_late).map(|(_, running)| running).collect()
    }

    fn fenced(&self, view: &View) -> Vec<(JobId, RunningAttempt)> {
        let is_over = |job: &JobId, running: &mut RunningAttempt| {
            let owner = view.get(&JobOwnerKey::new(job));
            // Neither a view that predates the claim nor an unreadable record proves that the epoch has ended.
            view.revision() >= running.epoch
                && owner.is_ok_and(|owner| owner.is_none_or(|owner| owner.create_revision != running.epoch))
        };
        self.running.lock().extract_if(is_over).collect()
    }

    /// Stops all kept attempts at shutdown, with `grace` between SIGTERM and SIGKILL. The node reports them when it
    /// starts again.
    pub(crate) async fn end(&self, grace: Duration) {
        join_all(self.take().into_iter().map(|(_, running)| running.end(grace))).await;
    }

    /// Like [`Self::end`], for the attempts that cannot outlive this process.
    pub(crate) async fn end_unreattachable(&self, grace: Duration) {
        let ending: Vec<_> = self.running.lock().extract_if(|_, it| !it.attempt.is_reattachable()).collect();
        join_all(ending.into_iter().map(|(_, running)| running.end(grace))).await;
    }
}
