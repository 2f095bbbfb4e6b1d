//! Lists the TaskManagers of an application, for `metactl` and the console.

use serde::Serialize;

use crate::keys::JobKey;
use crate::names::JobId;
use crate::record::{Job, JobState};
use crate::view::{Scope, View};

/// One TaskManager.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct TaskManagerRow {
    /// `taskmanager-N`, which is also its id in Flink.
    pub name: String,
    /// Its job.
    pub job: JobId,
    /// That job's state.
    pub state: JobState,
    /// The node of its latest attempt.
    pub node: Option<String>,
    /// The number of that attempt.
    pub attempt: u32,
}

impl TaskManagerRow {
    /// Selects the records that [`Self::all`] reads.
    pub fn scope(id: &JobId, application: &Job) -> Scope {
        application
            .task_manager_jobs(id)
            .into_iter()
            .fold(Scope::default(), |scope, (_, job)| scope.and_key(&JobKey { job }))
    }

    /// Lists the TaskManagers whose records can be read.
    pub fn all(view: &View, id: &JobId, application: &Job) -> Vec<Self> {
        let row = |(number, job): (u32, JobId)| {
            let record = view.readable(&JobKey::new(&job)).ok()??;
            let node = record.attempts.last().map(|last| last.owner.node.clone());
            Some(Self {
                name: format!("taskmanager-{number}"),
                job,
                state: record.state,
                node,
                attempt: record.attempt,
            })
        };
        application.task_manager_jobs(id).into_iter().filter_map(row).collect()
    }
}
