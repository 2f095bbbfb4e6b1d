//! Finds the slots for a rescale, and gives back the TaskManagers that the job no longer needs.

use std::collections::BTreeMap;

use flink_api::cluster::ClusterError;
use records::record::{Application, Job};
use records::scaling::{obstacle, release, request_slots};
use tokio::time::Instant;

use super::{Layout, Rescaler};

/// The slots that a job can use now.
pub(super) struct Supply {
    pub slots: u32,
    /// Why there are no more.
    pub limit: String,
}

impl Rescaler<'_> {
    /// Moves towards `wanted` slots. Returns `None` while more are about to arrive.
    pub(super) async fn supply(
        &mut self,
        job: &Job,
        layout: &Layout,
        wanted: u32,
    ) -> Result<Option<Supply>, ClusterError> {
        let (owner, cluster) = (self.owner, &self.flink.cluster);
        let Some(application) = job.application() else {
            let slots = layout.used_slots.saturating_add(cluster.free_slots().await?);
            return Ok(Some(Supply { slots, limit: "the session cluster has no more free slots".into() }));
        };
        let (scaling, granted) = (&job.scaling, application.slots_for(job.spec.parallelism));
        let requested = if wanted > granted { wanted } else { 0 };
        if scaling.requested_slots != requested {
            owner.note(|view| request_slots(view, &owner.id, owner.epoch, requested)).await;
            return Ok(None);
        }
        let surplus = application.task_managers.len().saturating_sub(job.wanted_task_managers(application));
        if (wanted < granted || surplus > 0) && layout.is_reached && !scaling.status.is_rescaling {
            let tasks = self.tasks_of_task_managers(application, layout).await?;
            let mut count = tasks.iter().filter(|(tasks, _)| *tasks == 0).count();
            // With local recovery, Flink keeps each task beside its state, and may leave no TaskManager empty.
            if count == 0 && wanted == granted && self.may_move_tasks().await? {
                count = surplus;
            }
            let spare: Vec<_> = tasks.iter().take(count).map(|(_, number)| *number).collect();
            owner.note(|view| release(view, &owner.id, owner.epoch, wanted, &spare)).await;
        }
        let Ok(present) = cluster.task_managers().await else { return Ok(None) };
        let is_present = |number: &&u32| present.contains(&format!("taskmanager-{number}"));
        let count = application.task_managers.iter().filter(is_present).count() as u64;
        let slots = granted.min((count * application.task_manager.slots).try_into().unwrap_or(u32::MAX));
        let is_unanswered = requested > 0 && scaling.shortage.is_none();
        if wanted <= layout.slots() || (slots >= wanted.min(granted) && !is_unanswered) {
            self.awaited = None;
        } else {
            self.awaited.take_if(|(awaited, _)| *awaited != granted);
            let (_, since) = self.awaited.get_or_insert((granted, Instant::now()));
            if since.elapsed() < owner.node.options.config.flink_start_timeout {
                return Ok(None);
            }
        }
        let limit = match scaling.shortage.clone() {
            _ if slots < granted => "not all of its TaskManagers are running".to_owned(),
            Some(shortage) => shortage,
            None => "no dispatcher has added TaskManagers".to_owned(),
        };
        Ok(Some(Supply { slots, limit }))
    }

    /// Returns the count of tasks and the number of each TaskManager, the emptiest first.
    async fn tasks_of_task_managers(
        &self,
        application: &Application,
        layout: &Layout,
    ) -> Result<Vec<(usize, u32)>, ClusterError> {
        let mut used = BTreeMap::new();
        for vertex in &layout.vertices {
            let subtasks = self.flink.cluster.subtasks(self.owner.id.as_str(), &vertex.id).await?;
            // The job has restarted since its layout was read.
            if subtasks.len() != vertex.parallelism as usize
                || !subtasks
                    .iter()
                    .all(|subtask| subtask.status.has_started() && subtask.taskmanager_id.is_some())
            {
                return Ok(Vec::new());
            }
            for id in subtasks.into_iter().filter_map(|subtask| subtask.taskmanager_id) {
                *used.entry(id).or_insert(0) += 1;
            }
        }
        let count = |number: u32| used.get(&format!("taskmanager-{number}")).copied().unwrap_or(0);
        let mut tasks: Vec<_> =
            application.task_managers.iter().map(|number| (count(*number), *number)).collect();
        tasks.sort_unstable();
        Ok(tasks)
    }

    /// Flink takes the stop of a TaskManager with tasks for a failure, which the job's restart strategy may not allow.
    async fn may_move_tasks(&self) -> Result<bool, ClusterError> {
        Ok(self.flink.cluster.has_exponential_restarts(self.owner.id.as_str()).await?
            && self.owner.read().await.is_ok_and(|job| obstacle(&job).is_none()))
    }
}
