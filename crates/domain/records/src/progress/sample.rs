//! Defines what one measurement of a job shows. A value is null if Flink does not report it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One measurement of a Flink job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct Sample {
    /// The values of the whole job.
    pub totals: Totals,
    /// Its first 500 operators. An operator's inputs come before it.
    pub operators: Vec<OperatorSample>,
    /// What the autoscaler makes of the last window, as a message for users.
    pub autoscaler: Option<String>,
}

/// The values of a whole job at one time. Rates and ratios are means over about 30 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
#[schema(as = SampleTotals)]
pub struct Totals {
    /// When it was measured, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The records that the sources read each second.
    pub records_in_per_second: Option<f64>,
    /// The records that the sinks receive each second.
    pub records_out_per_second: Option<f64>,
    /// The records that the sources have yet to read.
    pub lag_records: Option<u64>,
    /// How far the oldest watermark is behind the wall clock.
    pub watermark_delay_ms: Option<u64>,
    /// The share of its time for which the busiest operator works, from 0 to 1.
    pub busy: Option<f64>,
    /// The highest share of its time for which an operator waits for the next one, from 0 to 1.
    pub backpressured: Option<f64>,
    /// The time since the last completed checkpoint.
    pub checkpoint_age_ms: Option<u64>,
    /// The full size of that checkpoint.
    pub checkpoint_size_bytes: Option<u64>,
    /// How long that checkpoint took.
    pub checkpoint_duration_ms: Option<u64>,
    /// The checkpoints and savepoints that have failed since the JobManager started the job.
    pub failed_checkpoints: Option<u64>,
    /// How often Flink has restarted the job's tasks since then.
    pub restarts: Option<u64>,
    /// The slots that the job's tasks occupy.
    pub slots: Option<u32>,
    /// The slots that the load of the autoscaler's last window needs.
    pub needed_slots: Option<u32>,
}

/// The values of one vertex of a job's graph, which is a chain of Flink's operators.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct OperatorSample {
    /// Flink's id of the vertex.
    pub id: String,
    /// Its name, up to 200 characters.
    pub name: String,
    /// The ids of the vertices that it reads from.
    pub inputs: Vec<String>,
    /// The number of its subtasks.
    pub parallelism: u32,
    /// The number that the load of the autoscaler's last window needs.
    pub needed_parallelism: Option<u32>,
    /// Flink's state of the vertex, such as `RUNNING`.
    pub state: String,
    /// The records that it reads each second, from its inputs or from outside the job.
    pub records_in_per_second: Option<f64>,
    /// The records that it writes each second, to the next vertices or to a sink.
    pub records_out_per_second: Option<f64>,
    /// The records that a source has yet to read.
    pub lag_records: Option<u64>,
    /// How far the watermark of a source or a sink is behind the wall clock.
    pub watermark_delay_ms: Option<u64>,
    /// The share of their time for which its subtasks work, from 0 to 1.
    pub busy: Option<f64>,
    /// The share of their time for which they wait for the next vertex, from 0 to 1.
    pub backpressured: Option<f64>,
    /// True for the one vertex that limits the job's throughput, if there is one.
    pub is_bottleneck: bool,
}
