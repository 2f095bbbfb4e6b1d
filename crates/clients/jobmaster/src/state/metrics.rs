//! Defines a node's metrics.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use server_runtime::Metrics;

use crate::supervisor::pipes::GuardPipes;

/// The label set for the outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct End {
    /// The outcome, such as `ok` or `failed`.
    pub end: &'static str,
}

/// The metrics of a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeMetrics {
    /// Attempts that are running.
    pub running: Gauge,
    /// Attempts that ended, by outcome.
    pub attempts: Family<End, Counter>,
    /// Free bytes in the work directory.
    pub(crate) disk_free_bytes: Gauge,
    /// The free bytes that the node keeps there while it has anything to delete.
    pub(crate) disk_wanted_bytes: Gauge,
    /// Bytes of jobs that were deleted to keep them.
    pub(crate) freed_bytes: Counter,
}

impl NodeMetrics {
    /// Creates the metrics and adds them to the registry.
    pub(crate) fn register(metrics: &Metrics) -> Self {
        let ours = Self::default();
        metrics.with(|registry| {
            let m = ours.clone();
            let help = "Job attempts running on this node";
            registry.register("metastore_jobmaster_running_attempts", help, m.running);
            let help = "Job attempts that ended on this node, by outcome";
            registry.register("metastore_jobmaster_attempts", help, m.attempts);
            let help = "Free space on the file system of the node's work directory";
            registry.register("metastore_jobmaster_disk_free_bytes", help, m.disk_free_bytes);
            let help =
                "Free space that the node keeps there, as long as it has files of ended jobs to delete";
            registry.register("metastore_jobmaster_disk_wanted_bytes", help, m.disk_wanted_bytes);
            let help = "Bytes of the files of jobs that were deleted because disk space was low";
            registry.register("metastore_jobmaster_freed_bytes", help, m.freed_bytes);
        });
        ours
    }
}

/// The gauges of the attempts that run on promises. They are computed for each scrape.
#[derive(Debug)]
pub(crate) struct OutageGauges(pub GuardPipes);

impl Collector for OutageGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let left_ms = self.0.outage_left_ms();
        for (name, help, value) in [
            (
                "metastore_jobmaster_promised_attempts",
                "Job attempts that run on promises, because the node cannot renew its lease",
                left_ms.len() as i64,
            ),
            (
                "metastore_jobmaster_outage_remaining_seconds",
                "Time until node.outage-timeout kills the first of those attempts; 0 if there is none",
                left_ms.iter().min().map_or(0, |ms| (ms / 1000) as i64),
            ),
        ] {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
        }
        Ok(())
    }
}
