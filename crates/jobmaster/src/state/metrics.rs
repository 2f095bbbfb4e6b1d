//! Defines a server node's metrics.

use process_kit::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

/// The label set for the outcome of an attempt, a fetch, a create or a registration.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct End {
    /// The outcome, such as `ok` or `failed`.
    pub end: &'static str,
}

/// The metrics of a server node.
#[derive(Debug, Clone, Default)]
pub struct NodeMetrics {
    /// Attempts that are running.
    pub running: Gauge,
    /// Attempts that ended, by outcome.
    pub attempts: Family<End, Counter>,
    /// Package fetches from other nodes, by outcome.
    pub fetches: Family<End, Counter>,
    /// Bytes of package files served by this node.
    pub blob_bytes: Counter,
    /// Creates coordinated here.
    pub creates: Family<End, Counter>,
    /// Registrations coordinated here.
    pub registers: Family<End, Counter>,
}

impl NodeMetrics {
    /// Creates the metrics and adds them to the registry.
    pub fn register(metrics: &Metrics) -> Self {
        let ours = Self::default();
        metrics.with(|registry| {
            let m = ours.clone();
            registry.register(
                "metastore_jobmaster_running_attempts",
                "Job attempts running on this node",
                m.running,
            );
            registry.register(
                "metastore_jobmaster_attempts",
                "Job attempts that ended on this node, by outcome",
                m.attempts,
            );
            registry.register(
                "metastore_icp_fetches",
                "Package fetches from other nodes, by outcome",
                m.fetches,
            );
            registry.register(
                "metastore_icp_blob_bytes",
                "Bytes of package files served by this node",
                m.blob_bytes,
            );
            registry.register(
                "metastore_icp_creates",
                "Package creates coordinated by this node, by outcome",
                m.creates,
            );
            registry.register(
                "metastore_icp_registers",
                "Package registrations coordinated by this node, by outcome",
                m.registers,
            );
        });
        ours
    }
}
