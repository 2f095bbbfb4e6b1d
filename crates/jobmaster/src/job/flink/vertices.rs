//! Reads the counters of a job's vertices.
//!
//! The job's details have those of every vertex. What a source reads and a sink receives, the lag and the watermark are
//! metrics of single operators, which cost one more request for each vertex that has a source or a sink.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use flink_rest::cluster::{Cluster, ClusterError, has_own_parallelism};
use records::JobId;
use records::keys::encode_value;
use records::progress::VertexReading;
use serde_json::Value;
use tokio::time::Instant;

use crate::job::master::JobMaster;

const MAX_VERTICES: usize = 500;
const MAX_NAME_CHARS: usize = 200;
/// The most metrics of operators that are read of one vertex, which keeps the request within Flink's limit on a URL.
const MAX_OPERATOR_METRICS: usize = 16;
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
    pub async fn structure(&mut self, master: &JobMaster, details: &Value) -> Vec<VertexReading> {
        let listed = details["vertices"].as_array().into_iter().flatten().take(MAX_VERTICES);
        let mut vertices: Vec<_> = listed.filter_map(|vertex| of_details(vertex, &details["plan"])).collect();
        if vertices.iter().any(|vertex| !self.names.contains_key(&vertex.id)) {
            self.mask_names(master, &vertices).await;
        }
        for vertex in &mut vertices {
            vertex.name = self.names.get(&vertex.id).unwrap_or(&vertex.id).clone();
        }
        vertices
    }

    /// `is_autoscaled` makes it notice at once when a source begins to report its lag and its partitions.
    pub async fn read(
        &mut self,
        master: &JobMaster,
        cluster: &Cluster,
        details: &Value,
        is_autoscaled: bool,
    ) -> Result<Vec<VertexReading>, ClusterError> {
        let mut vertices = self.structure(master, details).await;
        let inputs: Vec<String> = vertices.iter().flat_map(|vertex| vertex.inputs.clone()).collect();
        for vertex in &mut vertices {
            let listed =
                details["vertices"].as_array().into_iter().flatten().find(|it| it["id"] == vertex.id);
            let whole_name = listed.and_then(|listed| listed["name"].as_str()).unwrap_or_default();
            let is_edge = vertex.inputs.is_empty()
                || !inputs.contains(&vertex.id)
                || ["Source: ", "Sink: ", ": Writer"].iter().any(|sign| whole_name.contains(sign));
            if is_autoscaled && vertex.inputs.is_empty() {
                self.metrics.remove(&vertex.id);
            }
            if is_edge && vertex.running_subtasks > 0 {
                let path = format!("/jobs/{}/vertices/{}/subtasks/metrics", master.id, vertex.id);
                self.add_operator_metrics(cluster, &path, vertex).await?;
            }
        }
        Ok(vertices)
    }

    /// Masks all names in one call, which may read the job's secrets from the store.
    async fn mask_names(&mut self, master: &JobMaster, vertices: &[VertexReading]) {
        let joined: String = vertices.iter().map(|vertex| vertex.name.replace('\0', " ") + "\0").collect();
        let masked = master.masked(&joined).await;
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
        path: &str,
        vertex: &mut VertexReading,
    ) -> Result<(), ClusterError> {
        // A JobManager knows no metric until it has fetched them from a running task.
        let is_current = |listed: &Listed| listed.at.elapsed() < LIST_EVERY && !listed.names.is_empty();
        if !self.metrics.get(&vertex.id).is_some_and(is_current) {
            let listed = cluster.get(path).await?;
            let all = || listed.as_array().into_iter().flatten().filter_map(|metric| metric["id"].as_str());
            let mut names: Vec<_> =
                all().filter_map(|name| Some((meaning(name)?, name.to_owned()))).collect();
            names.sort();
            names.truncate(MAX_OPERATOR_METRICS);
            let count =
                all().filter(|name| name.contains(".partition.") && name.ends_with(".currentOffset")).count();
            let partitions = count.try_into().ok().filter(|count| *count > 0 && vertex.inputs.is_empty());
            self.metrics.insert(vertex.id.clone(), Listed { at: Instant::now(), names, partitions });
        }
        let Listed { names: wanted, partitions, .. } = &self.metrics[&vertex.id];
        vertex.partitions = *partitions;
        let names = TASK_METRICS.into_iter().chain(wanted.iter().map(|(_, name)| name.as_str()));
        let names: Vec<_> = names.map(encode_value).collect();
        let values = cluster.get(&format!("{path}?agg=sum,min&get={}", names.join(","))).await?;
        let value = |name: &str, aggregate: &str| {
            values.as_array()?.iter().find(|metric| metric["id"] == name)?[aggregate].as_f64()
        };
        let all = |meaning: Meaning, aggregate: &'static str| {
            wanted
                .iter()
                .filter(move |(other, _)| *other == meaning)
                .filter_map(move |(_, name)| value(name, aggregate))
        };
        let sum = |meaning| all(meaning, "sum").reduce(|one, other| one + other);
        // The details say whether every subtask has reported.
        if vertex.records_read.is_some() {
            [
                vertex.records_read,
                vertex.records_written,
                vertex.busy_ms,
                vertex.idle_ms,
                vertex.backpressured_ms,
            ] = TASK_METRICS.map(|name| value(name, "sum"));
        }
        vertex.source_records = sum(Meaning::SourceRecords);
        vertex.sink_records = sum(Meaning::SinkRecords);
        vertex.lag_records = sum(Meaning::Lag).map(|lag| lag as u64);
        // The least and the greatest value of a long stand for no watermark, and for the end of the input.
        let watermarks = all(Meaning::Watermark, "min").filter(|ms| *ms > 0.0 && *ms < i64::MAX as f64);
        vertex.watermark_ms = watermarks.reduce(f64::min).map(|ms| ms as u64);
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
        let details = cluster.get(&format!("/jobs/{job}/vertices/{}", vertex.id)).await?;
        for subtask in
            details["subtasks"].as_array().into_iter().flatten().filter(|it| it["status"] == "RUNNING")
        {
            let ms = |kind: &str| subtask["metrics"][format!("accumulated-{kind}-time")].as_f64();
            let times = || Some((ms("busy")?, ms("busy")? + ms("idle")? + ms("backpressured")?));
            vertex.subtask_times.extend(times());
            task_managers.extend(subtask["taskmanager-id"].as_str().map(str::to_owned));
        }
    }
    Ok(task_managers.into_iter().collect())
}

/// Interprets a name such as `Source__orders.pendingRecords`. Flink replaces the dots, colons and spaces of an operator's name.
fn meaning(name: &str) -> Option<Meaning> {
    let (operator, metric) = name.split_once('.').filter(|_| name.len() <= 128)?;
    let is_source = operator.starts_with("Source__");
    let is_sink = operator.starts_with("Sink__") || operator.ends_with("__Writer");
    match metric {
        "numRecordsOut" if is_source => Some(Meaning::SourceRecords),
        "pendingRecords" if is_source => Some(Meaning::Lag),
        "currentOutputWatermark" if is_source => Some(Meaning::Watermark),
        "numRecordsIn" if is_sink && !operator.ends_with("Committer") => Some(Meaning::SinkRecords),
        "currentInputWatermark" if is_sink => Some(Meaning::Watermark),
        _ => None,
    }
}

fn of_details(vertex: &Value, plan: &Value) -> Option<VertexReading> {
    let id = flink_rest::job_id::parse(vertex["id"].as_str()?)?;
    let node = plan["nodes"].as_array().into_iter().flatten().find(|node| node["id"] == id);
    let edges = || node.and_then(|node| node["inputs"].as_array()).into_iter().flatten();
    let source = |edge: &Value| flink_rest::job_id::parse(edge["id"].as_str()?);
    let mut inputs: Vec<_> = edges().filter_map(source).collect();
    inputs.sort();
    inputs.dedup();
    let count = |value: &Value| value.as_u64().and_then(|count| count.try_into().ok()).unwrap_or(0);
    // The counters of an unreachable TaskManager are missing from the sums.
    let metrics = &vertex["metrics"];
    let counter = |name: &str| metrics[name].as_f64().filter(|_| metrics["read-records-complete"] == true);
    Some(VertexReading {
        name: vertex["name"].as_str().unwrap_or(&id).to_owned(),
        id,
        inputs,
        forward_inputs: edges()
            .filter(|edge| edge["ship_strategy"] == "FORWARD")
            .filter_map(source)
            .collect(),
        is_keyed: edges().any(|edge| edge["ship_strategy"] == "HASH"),
        parallelism: count(&vertex["parallelism"]),
        max_parallelism: count(&vertex["maxParallelism"]),
        has_own_parallelism: node.and_then(has_own_parallelism),
        sharing_group: vertex["slotSharingGroupId"].as_str().unwrap_or_default().chars().take(32).collect(),
        state: vertex["status"].as_str().unwrap_or_default().chars().take(20).collect(),
        running_subtasks: count(&vertex["tasks"]["RUNNING"]),
        records_read: counter("read-records"),
        records_written: counter("write-records"),
        busy_ms: counter("accumulated-busy-time"),
        idle_ms: counter("accumulated-idle-time"),
        backpressured_ms: counter("accumulated-backpressured-time"),
        ..VertexReading::default()
    })
}
