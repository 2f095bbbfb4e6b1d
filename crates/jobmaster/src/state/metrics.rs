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
            let help = "Job attempts running on this node";
            registry.register("metastore_jobmaster_running_attempts", help, m.running);
            let help = "Job attempts that ended on this node, by outcome";
            registry.register("metastore_jobmaster_attempts", help, m.attempts);
            let help = "Package fetches from other nodes, by outcome";
            registry.register("metastore_icp_fetches", help, m.fetches);
            let help = "Bytes of package files served by this node";
            registry.register("metastore_icp_blob_bytes", help, m.blob_bytes);
            let help = "Package creates coordinated by this node, by outcome";
            registry.register("metastore_icp_creates", help, m.creates);
            let help = "Package registrations coordinated by this node, by outcome";
            registry.register("metastore_icp_registers", help, m.registers);
        });
        ours
    }
}
