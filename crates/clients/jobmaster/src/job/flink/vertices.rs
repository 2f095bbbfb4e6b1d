//! Reads the counters of a job's vertices.
//!
//! The job's details have those of every vertex. What a source reads and a sink receives, the lag and the watermark are
//! metrics of single operators, which cost one more request for each vertex that has a source or a sink.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use flink_api::cluster::{Cluster, ClusterError};
use flink_api::responses::{JobDetails, JobPlan, PlanEdge, PlanNode, Vertex};
use records::JobId;
use records::progress::VertexReading;
use tokio::time::Instant;

use crate::job::owner::Owner;

const MAX_VERTICES: usize = 500;
const MAX_NAME_CHARS: usize = 200;
/// The most bytes for the names of a vertex's metrics, which keeps a request within Flink's limit of 4096 on its first line.
const MAX_QUERY_BYTES: usize = 3000;
/// How often the names of a vertex's metrics are listed again. Kafka's source registers its lag with its first record.
const LIST_EVERY: Duration = Duration::from_secs(60);
/// Read in the same request as the operators' counters, so that all are from one time.
const TASK_METRICS: [&str; 5] = [
    "numRecordsIn",
    "numRecordsOut",
    "accumulateBusyTimeMs",
    "accumulateIdleTimeMs",
    "accumulateBackPressuredTimeMs",
];

/// The meaning of an operator's metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning {
    SourceRecords,
    SinkRecords,
    Lag,
    Watermark,
    EmittedRecords,
}

/// What does not change between two readings.
#[derive(Default)]
pub(super) struct VertexReader {
    /// The names without secrets, by vertex id.
    names: HashMap<String, String>,
    /// By vertex id.
    metrics: HashMap<String, Listed>,
}

/// The metrics of a vertex's operators.
struct Listed {
    at: Instant,
    names: Vec<(Meaning, String)>,
    /// The partitions that its source reads.
    partitions: Option<u32>,
}

impl VertexReader {
    /// Returns the vertices with only what the job's details have.
    pub(crate) async fn structure(&mut self, owner: &Owner, details: &JobDetails) -> Vec<VertexReading> {
        let listed = details.vertices.iter().take(MAX_VERTICES);
        let mut vertices: Vec<_> = listed.filter_map(|vertex| of_details(vertex, &details.plan)).collect();
        if vertices.iter().any(|vertex| !self.names.contains_key(&vertex.id)) {
            self.mask_names(owner, &vertices).await;
        }
        for vertex in &mut vertices {
            vertex.name = self.names.get(&vertex.id).unwrap_or(&vertex.id).clone();
        }
        vertices
    }

    /// `is_autoscaled` makes it notice at once when a source begins to report its lag and its partitions.
    pub(crate) async fn read(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        details: &JobDetails,
        is_autoscaled: bool,
    ) -> Result<Vec<VertexReading>, ClusterError> {
        let mut vertices = self.structure(owner, details).await;
        let inputs: Vec<String> = vertices.iter().flat_map(|vertex| vertex.inputs.clone()).collect();
        for vertex in &mut vertices {
            let listed = details.vertices.iter().find(|listed| listed.id == vertex.id);
            let whole_name = listed.and_then(|listed| listed.name.as_deref()).unwrap_or_default();
            let is_edge = vertex.inputs.is_empty()
                || !inputs.contains(&vertex.id)
                || ["Source: ", "Sink: ", ": Writer"].iter().any(|sign| whole_name.contains(sign));
            if is_autoscaled && vertex.inputs.is_empty() {
                self.metrics.remove(&vertex.id);
            }
            // Only a keyed vertex has windows.
            if (is_edge || (is_autoscaled && vertex.is_keyed)) && vertex.running_subtasks > 0 {
                self.add_operator_metrics(cluster, owner.id.as_str(), vertex).await?;
            }
        }
        Ok(vertices)
    }

    /// Masks all names in one call, which may read the job's secrets from the store.
    async fn mask_names(&mut self, owner: &Owner, vertices: &[VertexReading]) {
        let joined: String = vertices.iter().map(|vertex| vertex.name.replace('\0', " ") + "\0").collect();
        let masked = owner.masked(&joined).await;
        if masked.matches('\0').count() == vertices.len() {
            let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
            let names =
                masked.split('\0').map(|name| name.chars().take(MAX_NAME_CHARS).map(printable).collect());
            self.names = vertices.iter().map(|vertex| vertex.id.clone()).zip(names).collect();
            self.metrics.clear();
        }
    }

    async fn add_operator_metrics(
        &mut self,
        cluster: &Cluster,
        job: &str,
        vertex: &mut VertexReading,
    ) -> Result<(), ClusterError> {
        // A JobManager knows no metric until it has fetched them from a running task.
        let is_current = |listed: &Listed| listed.at.elapsed() < LIST_EVERY && !listed.names.is_empty();
        if !self.metrics.get(&vertex.id).is_some_and(is_current) {
            let listed = cluster.vertex_metric_names(job, &vertex.id).await?;
            let all = || listed.iter().map(String::as_str);
            let names = requested(all());
            let count =
                all().filter(|name| name.contains(".partition.") && name.ends_with(".currentOffset")).count();
            let partitions = count.try_into().ok().filter(|count| *count > 0 && vertex.inputs.is_empty());
            self.metrics.insert(vertex.id.clone(), Listed { at: Instant::now(), names, partitions });
        }
        let Listed { names: wanted, partitions, .. } = &self.metrics[&vertex.id];
        vertex.partitions = *partitions;
        let names = TASK_METRICS.into_iter().chain(wanted.iter().map(|(_, name)| name.as_str()));
        let values = cluster.vertex_metrics(job, &vertex.id, &Vec::from_iter(names)).await?;
        let metric = |name: &str| values.iter().find(|metric| metric.id == name);
        let all = |meaning: Meaning| {
            wanted
                .iter()
                .filter(move |(other, _)| *other == meaning)
                .filter_map(move |(_, name)| metric(name))
        };
        let sum = |meaning| all(meaning).filter_map(|metric| metric.sum).reduce(|one, other| one + other);
        // The details say whether every subtask has reported.
        if vertex.records_read.is_some() {
            [
                vertex.records_read,
                vertex.records_written,
                vertex.busy_ms,
                vertex.idle_ms,
                vertex.backpressured_ms,
            ] = TASK_METRICS.map(|name| metric(name)?.sum);
        }
        vertex.source_records = sum(Meaning::SourceRecords);
        vertex.sink_records = sum(Meaning::SinkRecords);
        vertex.emitted_records = sum(Meaning::EmittedRecords);
        vertex.lag_records = sum(Meaning::Lag).map(|lag| lag as u64);
        // The least and the greatest value of a long stand for no watermark, and for the end of the input.
        let watermarks = all(Meaning::Watermark)
            .filter_map(|metric| metric.min)
            .filter(|ms| *ms > 0.0 && *ms < i64::MAX as f64);
        let lowest = all(Meaning::Watermark).filter_map(|metric| metric.min).reduce(f64::min);
        vertex.has_read_all = vertex.inputs.is_empty() && lowest >= Some(i64::MAX as f64);
        vertex.watermark_ms = watermarks.reduce(f64::min).map(|ms| ms as u64);
        // Flink returns nothing if one of the metrics is gone, as a source's lag is after a restart.
        if values.is_empty() {
            self.metrics.remove(&vertex.id);
        }
        Ok(())
    }
}

/// Adds the times of each subtask, which cost one request for each vertex. Returns the ids of their TaskManagers.
pub(super) async fn add_subtask_times(
    cluster: &Cluster,
    job: &JobId,
    vertices: &mut [VertexReading],
) -> Result<Vec<String>, ClusterError> {
    let mut task_managers = BTreeSet::new();
    for vertex in vertices {
        let subtasks = cluster.subtasks(job.as_str(), &vertex.id).await?;
        for subtask in subtasks.into_iter().filter(|subtask| subtask.status.is_running()) {
            let metrics = subtask.metrics;
            let times = || {
                let busy = metrics.accumulated_busy_time?;
                Some((busy, busy + metrics.accumulated_idle_time? + metrics.accumulated_backpressured_time?))
            };
            vertex.subtask_times.extend(times());
            let records = metrics.read_records.zip(metrics.write_records);
            vertex.subtask_records.extend(records.map(|(read, written)| read + written));
            task_managers.extend(subtask.taskmanager_id);
        }
    }
    Ok(task_managers.into_iter().collect())
}

/// Returns the metrics with a meaning that fit into one request, the most important first.
fn requested<'a>(listed: impl Iterator<Item = &'a str>) -> Vec<(Meaning, String)> {
    let mut names: Vec<_> = listed.filter_map(|name| Some((meaning(name)?, name.to_owned()))).collect();
    names.sort();
    let mut length = 0;
    names.retain(|(_, name)| {
        length += 1 + name
            .bytes()
            .map(|byte| if byte.is_ascii_alphanumeric() { 1 } else { "%00".len() })
            .sum::<usize>();
        length <= MAX_QUERY_BYTES
    });
    names
}

/// Interprets a name such as `Source__orders.pendingRecords`. Flink replaces the dots, colons and spaces of an operator's name.
fn meaning(name: &str) -> Option<Meaning> {
    let (operator, metric) = name.split_once('.')?;
    let is_source = operator.starts_with("Source__");
    let is_sink = operator.starts_with("Sink__") || operator.ends_with("__Writer");
    match metric {
        "numRecordsOut" if is_source => Some(Meaning::SourceRecords),
        "numRecordsOut" if !is_sink => Some(Meaning::EmittedRecords),
        "pendingRecords" if is_source => Some(Meaning::Lag),
        "currentOutputWatermark" if is_source => Some(Meaning::Watermark),
        "numRecordsIn" if is_sink && !operator.ends_with("Committer") => Some(Meaning::SinkRecords),
        "currentInputWatermark" if is_sink => Some(Meaning::Watermark),
        _ => None,
    }
}

fn of_details(vertex: &Vertex, plan: &JobPlan) -> Option<VertexReading> {
    let id = flink_api::job_id::parse(&vertex.id)?;
    let node = plan.node(&id);
    let edges = || node.iter().flat_map(|node| &node.inputs);
    let sender = |edge: &PlanEdge| flink_api::job_id::parse(&edge.id);
    // The counters of an unreachable TaskManager are missing from the sums.
    let metrics =
        if vertex.metrics.read_records_complete { vertex.metrics.clone() } else { Default::default() };
    Some(VertexReading {
        name: vertex.name.clone().unwrap_or_else(|| id.clone()),
        id,
        inputs: BTreeSet::from_iter(edges().filter_map(sender)).into_iter().collect(),
        forward_inputs: edges().filter(|edge| edge.is_forward()).filter_map(sender).collect(),
        is_keyed: edges().any(PlanEdge::is_keyed),
        // A batch job's vertex has no subtasks until its parallelism is chosen. No rescale is decided meanwhile.
        parallelism: vertex.parallelism.unwrap_or(0),
        max_parallelism: vertex.max_parallelism.unwrap_or(0),
        has_own_parallelism: node.and_then(PlanNode::has_own_parallelism),
        sharing_group: vertex.slot_sharing_group_id.as_deref().unwrap_or_default().chars().take(32).collect(),
        state: vertex.status.as_str().chars().take(20).collect(),
        running_subtasks: vertex.tasks.running.unwrap_or(0),
        records_read: metrics.read_records,
        records_written: metrics.write_records,
        busy_ms: metrics.accumulated_busy_time,
        idle_ms: metrics.accumulated_idle_time,
        backpressured_ms: metrics.accumulated_backpressured_time,
        ..VertexReading::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_of_operators_do_not_displace_the_lag() {
        let name = "注".repeat(70);
        let mut listed: Vec<_> = (0..30).map(|at| format!("{name}{at}.numRecordsOut")).collect();
        listed.push(format!("Source__{name}.pendingRecords"));
        let names = requested(listed.iter().map(String::as_str));
        assert_eq!((names[0].0, names.len()), (Meaning::Lag, 4));
    }
}
