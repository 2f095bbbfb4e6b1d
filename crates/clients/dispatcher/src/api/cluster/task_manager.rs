//! Handles `/taskmanagers/:taskmanagerid`, which describes one node and the jobs that it runs.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::keys::{JobKey, JobOwnerKey};
use records::{Rejection, View};
use serde_json::{Map, Value, json};

use crate::api::cluster::node_facts::{resource_profile, task_manager_of};
use crate::error::ApiError;
use crate::params::freshness_of;
use crate::state::AppState;

/// Flink's JVM metrics of a task manager. A node has no JVM, so each is reported as 0.
const JVM_METRICS: [&str; 20] = [
    "heapUsed",
    "heapCommitted",
    "heapMax",
    "nonHeapUsed",
    "nonHeapCommitted",
    "nonHeapMax",
    "directCount",
    "directUsed",
    "directMax",
    "mappedCount",
    "mappedUsed",
    "mappedMax",
    "memorySegmentsAvailable",
    "memorySegmentsTotal",
    "nettyShuffleMemorySegmentsAvailable",
    "nettyShuffleMemorySegmentsUsed",
    "nettyShuffleMemorySegmentsTotal",
    "nettyShuffleMemoryAvailable",
    "nettyShuffleMemoryUsed",
    "nettyShuffleMemoryTotal",
];

/// Handles `GET /taskmanagers/:taskmanagerid`.
pub(crate) async fn details(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let known = app.live_jobs(freshness_of(&request)?).await?;
    let Some(mut node) = task_manager_of(&known, &id)? else {
        let text = format!("Could not find TaskExecutor {id}.");
        return Err(RestError::handler(StatusCode::NOT_FOUND, text).into());
    };
    let mut metrics: Map<String, Value> =
        JVM_METRICS.iter().map(|name| ((*name).to_owned(), json!(0))).collect();
    metrics.insert("garbageCollectors".to_owned(), json!([]));
    node["metrics"] = Value::Object(metrics);
    node["allocatedSlots"] = Value::Array(allocated(known.view(), &id)?);
    Ok(respond::ok(&node))
}

/// Lists the jobs that a node runs. Each job's slots are reported as its CPU cores.
fn allocated(view: &View, node: &str) -> Result<Vec<Value>, Rejection> {
    let owners = view.all::<JobOwnerKey>()?;
    let of_node = owners.into_iter().filter(|(_, owner)| owner.node == node);
    let jobs = of_node.map(|(key, _)| Ok((key.job.clone(), view.readable(&JobKey { job: key.job })?)));
    let jobs: Vec<_> = jobs.collect::<Result<_, Rejection>>()?;
    let slots = jobs.into_iter().filter_map(|(id, job)| {
        let resource = resource_profile(job?.spec.parallelism);
        Some(json!({ "jobId": id.as_str(), "resource": resource, "assignedTasks": 1 }))
    });
    Ok(slots.collect())
}
