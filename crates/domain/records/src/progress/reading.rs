//! Defines what a JobManager reports of a job at one time, before rates are derived from it.

use serde::{Deserialize, Serialize};

/// One job, as its JobManager reports it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    /// The JobManager's clock, in milliseconds since the Unix epoch. The autoscaler gets a monotonic clock instead.
    pub now_ms: u64,
    /// True if all tasks that have not finished are running.
    pub is_running: bool,
    /// In topological order.
    pub vertices: Vec<VertexReading>,
    pub checkpoints: CheckpointReading,
    /// Flink's count of restarts. Before Flink 2 it includes rescales.
    pub restarts: Option<u64>,
    /// The failures of tasks since the previous reading.
    pub new_failures: usize,
    /// The highest share of its time that a TaskManager spends in garbage collection. Read only for the autoscaler.
    pub garbage_collection: Option<f64>,
}

/// One vertex of the job's graph. Counters are sums over its subtasks, which start at zero after a restart.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VertexReading {
    pub id: String,
    pub name: String,
    pub inputs: Vec<String>,
    /// The inputs that send each record to the subtask with the sender's index.
    pub forward_inputs: Vec<String>,
    /// True if an input is partitioned by key.
    pub is_keyed: bool,
    pub parallelism: u32,
    /// Also its number of key groups.
    pub max_parallelism: u32,
    /// True if the program has set its parallelism, as far as the plugin has marked that.
    pub has_own_parallelism: Option<bool>,
    /// Empty if Flink does not report it.
    pub sharing_group: String,
    /// The partitions of its source, if that reports them.
    pub partitions: Option<u32>,
    pub state: String,
    pub running_subtasks: u32,
    /// True if the watermarks say that its source has ended. It then waits for a checkpoint, which Flink counts as busy time.
    pub has_read_all: bool,
    /// Records from and to other vertices.
    pub records_read: Option<f64>,
    pub records_written: Option<f64>,
    /// Records of the sources and the sinks in the vertex.
    pub source_records: Option<f64>,
    pub sink_records: Option<f64>,
    /// Records that the other operators of its chain have emitted, which show a window that fires into a chained sink.
    pub emitted_records: Option<f64>,
    /// Together they are the time for which the subtasks have run. A legacy source has no busy time.
    pub busy_ms: Option<f64>,
    pub idle_ms: Option<f64>,
    pub backpressured_ms: Option<f64>,
    /// The busy time and the whole time of each running subtask. Read only for the autoscaler.
    pub subtask_times: Vec<(f64, f64)>,
    /// The records that each of those subtasks has exchanged with other vertices.
    pub subtask_records: Vec<f64>,
    pub lag_records: Option<u64>,
    pub watermark_ms: Option<u64>,
}

impl VertexReading {
    pub(crate) fn has_records_since(&self, before: &Self) -> bool {
        let counters = |it: &Self| {
            [it.records_read, it.records_written, it.source_records, it.sink_records, it.emitted_records]
        };
        counters(self) != counters(before)
    }

    /// The records count too, because some sources emit the last watermark first, so that they hold up no other.
    pub(crate) fn only_waits_since(&self, before: &Self) -> bool {
        self.has_read_all && !self.has_records_since(before)
    }
}

/// A job's checkpoint settings and statistics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckpointReading {
    /// The interval, or 0 without checkpointing.
    pub interval_ms: u64,
    /// True if Flink triggers no checkpoints while a source works through a backlog.
    pub pauses_in_backlog: bool,
    pub min_pause_ms: u64,
    pub timeout_ms: u64,
    /// For how long the JobManager may serve old statistics.
    pub cache_ms: u64,
    /// The id of the latest completed checkpoint. A savepoint commits no output, so it is no progress.
    pub latest_id: Option<u64>,
    /// When the latest checkpoint completed, by the JobManager's clock.
    pub completed_at_ms: Option<u64>,
    pub size_bytes: Option<u64>,
    pub duration_ms: Option<u64>,
    /// The duration of the slowest recent checkpoint that completed.
    pub longest_ms: u64,
    pub failed: Option<u64>,
    /// The id of the oldest checkpoint in progress.
    pub in_progress: Option<u64>,
    pub is_taking_savepoint: bool,
    /// True if the savepoint of a stop has failed after the latest completed checkpoint.
    pub has_failed_stop: bool,
    /// Flink's message for a checkpoint that has failed after the latest completed one.
    pub failure: Option<String>,
}
