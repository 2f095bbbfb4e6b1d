//! Deletes the local state of TaskManagers that have ended, or have moved to another node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use kv_client::Kv;
use kv_types::limits::MAX_TXN_OPS;
use records::keys::JobKey;
use records::record::Job;
use records::{JobId, Scope, View};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::engine::flink::application::local_state;

const INTERVAL: Duration = Duration::from_secs(5);

/// Checks the local state that no attempt uses.
pub(super) struct LocalStateSweeper {
    work_dir: PathBuf,
    due: Instant,
    /// Deleting large state takes long, and must not delay claims.
    deletion: Option<JoinHandle<()>>,
}

/// True while the TaskManager may start on `node` again.
fn may_return(job: &Job, node: &str) -> bool {
    !job.state.is_terminal() && job.attempts.last().is_none_or(|last| last.owner.node == node)
}

impl LocalStateSweeper {
    pub(crate) fn new(work_dir: &Path) -> Self {
        Self { work_dir: work_dir.to_owned(), due: Instant::now(), deletion: None }
    }

    /// Returns the time until the next check.
    pub(crate) fn due_in(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// The caller must start no job meanwhile. An unreadable record keeps its state.
    pub(crate) async fn sweep_if_due(
        &mut self,
        kv: &dyn Kv,
        node: &str,
        is_running: impl Fn(&JobId) -> bool,
    ) {
        if !self.due_in().is_zero() {
            return;
        }
        self.due = Instant::now() + INTERVAL;
        let work_dir = self.work_dir.clone();
        let Some(mut idle) = blocking(move || local_state::jobs(&work_dir)).await else { return };
        idle.retain(|job| !is_running(job));
        idle.truncate(MAX_TXN_OPS);
        let scope = idle.iter().fold(Scope::default(), |scope, job| scope.and_key(&JobKey::new(job)));
        if !idle.is_empty()
            && let Ok(view) = View::load(kv, scope).await
        {
            idle.retain(|job| {
                view.get(&JobKey::new(job)).is_ok_and(|found| found.is_none_or(|job| !may_return(&job, node)))
            });
            let work_dir = self.work_dir.clone();
            blocking(move || idle.iter().for_each(|job| local_state::discard(&work_dir, job))).await;
        }
        if self.deletion.as_ref().is_none_or(JoinHandle::is_finished) {
            let work_dir = self.work_dir.clone();
            self.deletion =
                Some(tokio::task::spawn_blocking(move || local_state::delete_discarded(&work_dir)));
        }
    }
}
