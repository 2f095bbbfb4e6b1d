//! Lists the TaskManagers of an application, for `metactl` and the console.

use serde::Serialize;

use crate::keys::JobKey;
use crate::names::JobId;
use crate::record::{Exit, Job, JobState, WaitReason, error_line};
use crate::view::{Scope, View};

/// Fits the numbers in Flink's explanation of too little memory.
const MAX_FAILURE_CHARS: usize = 500;

/// One TaskManager.
#[derive(Debug, Clone, Serialize)]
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
    /// When that attempt started, or 0.
    #[serde(skip)]
    pub started_at_ms: u64,
    /// The cause of its last failure, in one line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// What it waits for, such as a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The approximate size of the state on its node's disk, or 0 if there is little.
    #[serde(rename = "localStateBytes")]
    pub local_state_bytes: u64,
    /// How often it had failed in a row by then.
    #[serde(skip)]
    pub(super) failures: u32,
    #[serde(skip)]
    pub(super) exit: Option<Exit>,
}

impl TaskManagerRow {
    /// Selects the records that [`Self::all`] reads, and that of the standby JobManager.
    pub fn scope(id: &JobId, application: &Job) -> Scope {
        let jobs = application.task_manager_jobs(id).into_iter().map(|(_, job)| job);
        jobs.chain(application.standby_job(id))
            .fold(Scope::default(), |scope, job| scope.and_key(&JobKey { job }))
    }

    /// Lists the TaskManagers whose records can be read.
    pub fn all(view: &View, id: &JobId, application: &Job) -> Vec<Self> {
        let row = |(number, job)| Self::read(view, format!("taskmanager-{number}"), job);
        application.task_manager_jobs(id).into_iter().filter_map(row).collect()
    }

    /// Describes the standby JobManager in the same way. It is RUNNING once it can take over.
    pub fn standby_job_manager(view: &View, id: &JobId, application: &Job) -> Option<Self> {
        Self::read(view, "standby".into(), application.standby_job(id)?)
    }

    fn read(view: &View, name: String, job: JobId) -> Option<Self> {
        let record = view.readable(&JobKey::new(&job)).ok()??;
        let node = record.attempts.last().map(|last| last.owner.node.clone());
        let failure = record.last_failure.as_ref().and_then(|exit| error_line(&exit.text));
        Some(Self {
            name,
            job,
            state: record.state,
            node,
            attempt: record.attempt,
            started_at_ms: record.attempts.last().map_or(0, |last| last.started_at_ms),
            failure: failure.map(|line| line.chars().take(MAX_FAILURE_CHARS).collect()),
            waiting: record.waiting.as_ref().map(WaitReason::message),
            local_state_bytes: record.task_manager().map_or(0, |own| own.local_state_bytes),
            failures: record.failures,
            exit: record.last_failure.clone(),
        })
    }
}
