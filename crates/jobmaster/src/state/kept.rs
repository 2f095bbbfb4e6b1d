//! Holds the attempts that keep running while this node has no lease (`on-lost-store: keep`), until a JobMaster of the
//! next session resumes them. An attempt is killed as soon as the records show that its epoch has ended.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use meta_types::Revision;
use parking_lot::Mutex;
use records::keys::JobOwnerKey;
use records::record::Job;
use records::{JobId, View};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::guard::control::Order;
use crate::guard::spec::Spec;
use crate::state::usage::UsageGuard;
use crate::supervisor::attempt::Attempt;

/// A started attempt and what its JobMaster knows of it.
#[derive(Debug)]
pub struct RunningAttempt {
    /// The job as it was when the attempt was started.
    pub job: Job,
    /// The owner's epoch.
    pub epoch: Revision,
    /// Guard and pipe.
    pub attempt: Attempt,
    /// What was started.
    pub spec: Spec,
    /// Since when.
    pub started_at: Instant,
    /// Whether main() has made it a job.
    pub is_created: bool,
    /// Whether an earlier JobMaster left it.
    pub is_left: bool,
    /// Its packages stay as long as it runs.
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

/// What runs without a JobMaster, by its job.
#[derive(Debug, Default)]
pub struct KeptAttempts {
    running: Mutex<HashMap<JobId, RunningAttempt>>,
}

impl KeptAttempts {
    /// Leaves it to the next JobMaster.
    pub fn leave(&self, job: JobId, running: RunningAttempt) {
        self.running.lock().insert(job, running);
    }

    /// Takes what is here.
    pub fn take(&self) -> Vec<(JobId, RunningAttempt)> {
        self.running.lock().drain().collect()
    }

    /// Kills what the records do not name under its epoch any more: it was cancelled by force. Never returns.
    pub async fn mind(&self, mut views: watch::Receiver<View>) -> Infallible {
        loop {
            let view = views.borrow_and_update().clone();
            for (job, running) in self.fenced(&view) {
                tracing::warn!(%job, epoch = running.epoch, "its epoch is over; killing it");
                running.end(Duration::ZERO).await;
            }
            if views.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn fenced(&self, view: &View) -> Vec<(JobId, RunningAttempt)> {
        let is_over = |job: &JobId, running: &mut RunningAttempt| {
            let owner = view.get(&JobOwnerKey::new(job));
            // A view from before the claim says nothing about it, nor does a record that cannot be read.
            view.revision() >= running.epoch
                && owner.is_ok_and(|owner| owner.is_none_or(|owner| owner.create_revision != running.epoch))
        };
        self.running.lock().extract_if(is_over).collect()
    }

    /// The process stops: everything here ends, within `grace` by itself. Its node says so when it is back.
    pub async fn end(&self, grace: Duration) {
        join_all(self.take().into_iter().map(|(_, running)| running.end(grace))).await;
    }
}
