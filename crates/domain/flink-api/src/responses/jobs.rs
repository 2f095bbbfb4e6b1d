//! Declares the responses about jobs, their vertices and their failures.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Throwable, responses};

/// Flink's state of a job or an application.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum JobStatus {
    Initializing,
    Created,
    Running,
    Failing,
    Failed,
    Cancelling,
    Canceled,
    Finished,
    Restarting,
    Suspended,
    Reconciling,
    /// A state of a later Flink. It counts as live.
    #[default]
    #[serde(other)]
    Unknown,
}

impl JobStatus {
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Finished | Self::Failed | Self::Canceled)
    }
}

impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_uppercase())
    }
}

/// Flink's state of a vertex or a subtask, as Flink spells it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct TaskStatus(String);

impl TaskStatus {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_running(&self) -> bool {
        self.0 == "RUNNING"
    }

    /// True if it runs, or has reached the end of its input.
    pub fn has_started(&self) -> bool {
        self.is_running() || self.0 == "FINISHED"
    }
}

/// `GET /jobs`. Its fields are required, because a job that is not listed counts as gone.
#[derive(Debug, Deserialize)]
pub(crate) struct JobList {
    pub jobs: Vec<ListedJob>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct ListedJob {
    pub id: String,
    pub status: JobStatus,
}

/// `GET /jobs/:jobid/resource-requirements`, by the id of the vertex.
pub(crate) type ResourceRequirements = BTreeMap<String, VertexRequirements>;

responses! {
    /// `GET /jobs/:id/config`.
    #[serde(rename_all = "kebab-case")]
    struct JobConfig {
        execution_config: ExecutionConfig,
    }

    #[serde(rename_all = "kebab-case")]
    struct ExecutionConfig {
        /// A description of the strategy that the program has, in words.
        restart_strategy: Option<String>,
    }

    /// `GET /jobs/:jobid/status`, and a row of `GET /applications/overview`.
    struct Status {
        status: JobStatus,
    }

    /// `GET /jobs/overview`.
    struct JobsOverview {
        jobs: Vec<JobOverview>,
    }

    #[serde(rename_all = "kebab-case")]
    struct JobOverview {
        jid: String,
        name: Option<String>,
        state: JobStatus,
        /// When the state of one of its tasks last changed.
        last_modification: Option<u64>,
        tasks: TaskCounts,
    }

    /// Counts tasks by their state.
    struct TaskCounts {
        total: Option<u32>,
        created: Option<u32>,
        scheduled: Option<u32>,
        deploying: Option<u32>,
        initializing: Option<u32>,
        /// The only count that is read of a vertex, which has the names in upper case.
        #[serde(alias = "RUNNING")]
        running: Option<u32>,
        finished: Option<u32>,
    }

    /// `GET /jobs/:jobid`. The JobManager caches it.
    #[serde(rename_all = "kebab-case")]
    struct JobDetails {
        name: Option<String>,
        state: JobStatus,
        /// Since Flink 1.20.
        job_type: Option<String>,
        /// The JobManager's clock.
        now: Option<u64>,
        timestamps: Timestamps,
        /// In topological order. Empty if the JobManager has only the job's result.
        vertices: Vec<Vertex>,
        plan: JobPlan,
    }

    /// When a job last entered a state, or 0 if it never has.
    #[serde(rename_all = "UPPERCASE")]
    struct Timestamps {
        running: Option<u64>,
    }

    #[serde(rename_all = "camelCase")]
    struct Vertex {
        id: String,
        name: Option<String>,
        /// Unknown until the scheduler of a batch job has chosen it.
        parallelism: Option<u32>,
        max_parallelism: Option<u32>,
        slot_sharing_group_id: Option<String>,
        status: TaskStatus,
        tasks: TaskCounts,
        metrics: TaskMetrics,
    }

    /// The counters of a subtask, or their sums for a vertex. Times are in milliseconds.
    #[serde(rename_all = "kebab-case")]
    struct TaskMetrics {
        /// False while the counters of a subtask are missing from the sums.
        read_records_complete: bool,
        read_records: Option<f64>,
        write_records: Option<f64>,
        accumulated_busy_time: Option<f64>,
        accumulated_idle_time: Option<f64>,
        accumulated_backpressured_time: Option<f64>,
    }

    struct JobPlan {
        #[serde(rename = "type")]
        job_type: Option<String>,
        /// The adaptive scheduler has none while the job waits for slots.
        nodes: Vec<PlanNode>,
    }

    struct PlanNode {
        id: String,
        description: String,
        inputs: Vec<PlanEdge>,
    }

    struct PlanEdge {
        /// The id of the sender.
        id: String,
        ship_strategy: String,
    }

    /// `GET /jobs/:jobid/vertices/:vertexid`.
    struct VertexDetails {
        subtasks: Vec<Subtask>,
    }

    #[serde(rename_all = "kebab-case")]
    struct Subtask {
        status: TaskStatus,
        taskmanager_id: Option<String>,
        metrics: TaskMetrics,
    }

    #[derive(Serialize)]
    struct VertexRequirements {
        parallelism: Bounds,
    }

    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Bounds {
        lower_bound: Option<u32>,
        upper_bound: Option<u32>,
    }

    /// `GET /jobs/:jobid/exceptions`. The JobManager caches it.
    struct Exceptions {
        #[serde(rename = "exceptionHistory")]
        history: ExceptionHistory,
        /// Only before Flink 2.
        #[serde(rename = "root-exception")]
        root_exception: Option<String>,
    }

    /// `GET /jobs/:jobid/execution-result`.
    #[serde(rename_all = "kebab-case")]
    struct ExecutionResult {
        job_execution_result: JobResult,
    }

    #[serde(rename_all = "kebab-case")]
    struct JobResult {
        failure_cause: Option<Throwable>,
    }

    struct ExceptionHistory {
        /// Newest first.
        entries: Vec<ExceptionEntry>,
    }

    #[serde(rename_all = "camelCase")]
    struct ExceptionEntry {
        exception_name: Option<String>,
        stacktrace: Option<String>,
        timestamp: Option<u64>,
    }
}

impl JobDetails {
    /// True if the job runs, and so do all of its tasks that have not finished.
    pub fn is_fully_running(&self) -> bool {
        self.state == JobStatus::Running && self.vertices.iter().all(|vertex| vertex.status.has_started())
    }

    /// True if the job has a plan, and the parallelism of each vertex is known with its maximum.
    pub fn has_layout(&self) -> bool {
        !self.plan.nodes.is_empty()
            && self
                .vertices
                .iter()
                .all(|vertex| vertex.parallelism.is_some() && vertex.max_parallelism.is_some())
    }

    pub fn is_batch(&self) -> bool {
        [&self.job_type, &self.plan.job_type].iter().any(|kind| kind.as_deref() == Some("BATCH"))
    }
}

impl JobPlan {
    pub fn node(&self, vertex: &str) -> Option<&PlanNode> {
        self.nodes.iter().find(|node| node.id == vertex)
    }
}

impl PlanEdge {
    /// True if each record goes to the subtask with the sender's index.
    pub fn is_forward(&self) -> bool {
        self.ship_strategy == "FORWARD"
    }

    pub fn is_keyed(&self) -> bool {
        self.ship_strategy == "HASH"
    }
}
