//! Reads the typed responses about a cluster and its jobs.

use std::collections::HashMap;

use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Cluster, ClusterError, class_of, summarize_trace};
use crate::responses::{
    Checkpoint, CheckpointConfig, CheckpointStatistics, ClusterOverview, Exceptions, ExecutionResult,
    JobConfig, JobDetails, JobList, JobOverview, JobStatus, JobsOverview, Metric, Setting, Status, Subtask,
    TaskManagers, VertexDetails,
};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Gives a response its type.
pub(super) fn typed<T: DeserializeOwned>(response: Value) -> Result<T, ClusterError> {
    T::deserialize(response)
        .map_err(|error| ClusterError::Silent(format!("failed to parse its response: {error}")))
}

/// Returns a field without which a response is of no use.
pub fn required<T>(field: Option<T>, name: &str) -> Result<T, ClusterError> {
    field.ok_or_else(|| ClusterError::Silent(format!("its response has no {name}")))
}

fn list(items: &[impl AsRef<str>]) -> String {
    Vec::from_iter(items.iter().map(|item| utf8_percent_encode(item.as_ref(), ESCAPED).to_string())).join(",")
}

impl Cluster {
    pub(super) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClusterError> {
        typed(self.get(path).await?)
    }

    /// Returns `None` for a 404.
    pub(super) async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ClusterError> {
        match self.read(path).await {
            Err(ClusterError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Returns the JobManager's configuration.
    pub async fn settings(&self) -> Result<HashMap<String, String>, ClusterError> {
        let settings: Vec<Setting> = self.read("/jobmanager/config").await?;
        Ok(settings.into_iter().map(|setting| (setting.key, setting.value)).collect())
    }

    /// Returns the number of task slots that no job uses.
    pub async fn free_slots(&self) -> Result<u32, ClusterError> {
        required(self.read::<ClusterOverview>("/overview").await?.slots_available, "number of free slots")
    }

    /// Returns the ids of the registered TaskManagers.
    pub async fn task_managers(&self) -> Result<Vec<String>, ClusterError> {
        let listed =
            required(self.read::<TaskManagers>("/taskmanagers").await?.taskmanagers, "TaskManagers")?;
        Ok(listed.into_iter().map(|task_manager| task_manager.id).collect())
    }

    /// Returns the highest value of a metric among the TaskManagers with these ids, or among all. For several metrics,
    /// separated by commas, it returns their sum if all exist.
    pub async fn task_manager_maximum(
        &self,
        metric: &str,
        among: Option<&[String]>,
    ) -> Result<Option<f64>, ClusterError> {
        let named = among.map(|ids| format!("&taskmanagers={}", list(ids))).unwrap_or_default();
        let found: Vec<Metric> =
            self.read(&format!("/taskmanagers/metrics?agg=max&get={metric}{named}")).await?;
        Ok(found.iter().filter_map(|metric| metric.max).reduce(|one, other| one + other))
    }

    /// Returns the state of each job by its id. The list omits a job whose scheduler does not respond.
    pub async fn job_states(&self) -> Result<HashMap<String, JobStatus>, ClusterError> {
        Ok(self.read::<JobList>("/jobs").await?.jobs.into_iter().map(|job| (job.id, job.status)).collect())
    }

    /// Lists the jobs that the cluster remembers, also those that have ended.
    pub async fn job_overviews(&self) -> Result<Vec<JobOverview>, ClusterError> {
        Ok(self.read::<JobsOverview>("/jobs/overview").await?.jobs)
    }

    /// Returns the state of one job, or `None` if the cluster says that it has no such job.
    pub async fn job_status(&self, job: &str) -> Result<Option<JobStatus>, ClusterError> {
        match self.find::<Status>(&format!("/jobs/{job}/status")).await {
            // Flink responds with 500 for an unknown job, as it does for a timeout.
            Err(ClusterError::Rejected { text, .. }) if text.contains("JobNotFoundException") => Ok(None),
            found => Ok(found?.map(|found| found.status)),
        }
    }

    /// Returns a job's state and its vertices.
    pub async fn job_details(&self, job: &str) -> Result<JobDetails, ClusterError> {
        self.read(&format!("/jobs/{job}")).await
    }

    /// Returns the job's last `count` failures.
    pub async fn exceptions(&self, job: &str, count: usize) -> Result<Exceptions, ClusterError> {
        self.read(&format!("/jobs/{job}/exceptions?maxExceptions={count}")).await
    }

    /// Like [`Self::failure`], from the result of a job that has ended.
    pub async fn failure_in_result(&self, job: &str) -> Result<Option<(String, String)>, ClusterError> {
        let result: ExecutionResult = self.read(&format!("/jobs/{job}/execution-result")).await?;
        let cause = result.job_execution_result.failure_cause.unwrap_or_default();
        // The class in the result is only that of a wrapper.
        Ok(cause.stack_trace.as_deref().map(summarize_trace).map(|text| (class_of(&text), text)))
    }

    /// Returns Flink's count of the job's restarts, once the JobManager has fetched its metrics.
    pub async fn restarts(&self, job: &str) -> Result<Option<u64>, ClusterError> {
        let found: Vec<Metric> = self.read(&format!("/jobs/{job}/metrics?get=numRestarts")).await?;
        Ok(found.first().and_then(|metric| metric.value.as_ref()?.parse().ok()))
    }

    /// True if a job with checkpoints restarts with an exponential delay, as it does by default. Under any other
    /// strategy, a failure uses up one of a limited number of restarts.
    pub async fn has_exponential_restarts(&self, job: &str) -> Result<bool, ClusterError> {
        let config: JobConfig = self.read(&format!("/jobs/{job}/config")).await?;
        let of_program = required(config.execution_config.restart_strategy, "restart strategy")?;
        let settings = self.settings().await?;
        if settings.contains_key("restart-strategy.exponential-delay.attempts-before-reset-backoff") {
            return Ok(false);
        }
        if !of_program.starts_with("Cluster level default") {
            return Ok(of_program.contains("exponential delay"));
        }
        let of_cluster = settings.get("restart-strategy.type").or(settings.get("restart-strategy"));
        Ok(of_cluster.is_none_or(|name| name.to_ascii_lowercase().starts_with("exponential")))
    }

    /// Returns the parallel instances of a vertex.
    pub async fn subtasks(&self, job: &str, vertex: &str) -> Result<Vec<Subtask>, ClusterError> {
        Ok(self.read::<VertexDetails>(&format!("/jobs/{job}/vertices/{vertex}")).await?.subtasks)
    }

    /// Returns the names of the metrics of a vertex and its operators.
    pub async fn vertex_metric_names(&self, job: &str, vertex: &str) -> Result<Vec<String>, ClusterError> {
        let found: Vec<Metric> =
            self.read(&format!("/jobs/{job}/vertices/{vertex}/subtasks/metrics")).await?;
        Ok(found.into_iter().map(|metric| metric.id).collect())
    }

    /// Returns the sum and the minimum of each of these metrics over the subtasks of a vertex.
    pub async fn vertex_metrics(
        &self,
        job: &str,
        vertex: &str,
        names: &[&str],
    ) -> Result<Vec<Metric>, ClusterError> {
        self.read(&format!("/jobs/{job}/vertices/{vertex}/subtasks/metrics?agg=sum,min&get={}", list(names)))
            .await
    }

    /// Returns `None` for a job that is unknown, is still initializing, or cannot take checkpoints.
    pub async fn checkpoint_config(&self, job: &str) -> Result<Option<CheckpointConfig>, ClusterError> {
        self.find(&format!("/jobs/{job}/checkpoints/config")).await
    }

    /// Returns `None` in the same cases.
    pub async fn checkpoint_statistics(
        &self,
        job: &str,
    ) -> Result<Option<CheckpointStatistics>, ClusterError> {
        self.find(&format!("/jobs/{job}/checkpoints")).await
    }

    /// Returns the statistics of one checkpoint, while it is in Flink's history.
    pub async fn checkpoint_details(&self, job: &str, id: u64) -> Result<Checkpoint, ClusterError> {
        self.read(&format!("/jobs/{job}/checkpoints/details/{id}")).await
    }
}
