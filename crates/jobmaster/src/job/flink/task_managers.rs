//! Reports why the TaskManagers of an application are missing from its JobManager.
//!
//! Each TaskManager is a job that restarts without limit, on any node. Its record has the cause of its last failure.

use cluster_member::now_ms;
use flink_rest::cluster::Cluster;
use records::View;
use records::applications::{TaskManagerRow, report, start_failure};
use records::keys::JobKey;
use records::record::{Exit, Job, JobState};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::engine::flink::{Flink, PERIOD};
use crate::job::master::JobMaster;

/// Returns the ids of the TaskManagers that are registered with a JobManager, if it responds.
pub(super) async fn registered(cluster: &Cluster) -> Option<Vec<String>> {
    let listed = cluster.get("/taskmanagers").await.ok()?;
    let ids = listed["taskmanagers"].as_array()?.iter().filter_map(|listed| listed["id"].as_str());
    Some(ids.map(Into::into).collect())
}

impl JobMaster {
    /// Keeps `cause` up to date with the last failure of a missing TaskManager. Returns once the application must fail,
    /// because no TaskManager can start.
    pub(super) async fn until_no_task_manager_starts(
        &self,
        flink: &Flink,
        cause: &watch::Sender<Option<String>>,
    ) -> Exit {
        loop {
            sleep(PERIOD).await;
            let Some(present) = registered(&flink.cluster).await else { continue };
            let job = self.host.views.borrow().readable(&JobKey::new(&self.id)).ok().flatten();
            let Some((mut application, job)) = job.and_then(|job| Some((job.application()?, job))) else {
                continue;
            };
            if !present.is_empty() && !application.has_had_task_manager {
                application.has_had_task_manager = true;
                self.note(|view| report(view, &self.id, self.epoch, |it| it.has_had_task_manager = true))
                    .await;
            }
            let is_complete = present.len() >= application.needed_task_managers();
            let missing = if is_complete { Vec::new() } else { self.missing(&job, &present).await };
            if let Some(exit) = start_failure(&application, &missing) {
                return exit;
            }
            cause.send_replace(missing.iter().find_map(|row| self.recent_failure(row)));
        }
    }

    /// Reads from the store, because the watch cache has only this node's jobs.
    async fn missing(&self, job: &Job, present: &[String]) -> Vec<TaskManagerRow> {
        let view = View::load(&*self.host.kv, TaskManagerRow::scope(&self.id, job)).await;
        let rows = view.map(|view| TaskManagerRow::all(&view, &self.id, job)).unwrap_or_default();
        rows.into_iter().filter(|row| !present.contains(&row.name)).collect()
    }

    /// A TaskManager that started long ago is missing for another reason, such as a new JobManager.
    fn recent_failure(&self, row: &TaskManagerRow) -> Option<String> {
        let age_ms = now_ms().saturating_sub(row.started_at_ms);
        let is_starting = u128::from(age_ms) < self.host.options.host.flink_start_timeout.as_millis();
        let failure = row.failure.as_ref().filter(|_| is_starting || row.state != JobState::Running)?;
        Some(format!("{} has failed: {failure}", row.name))
    }
}
