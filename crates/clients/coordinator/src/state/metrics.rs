//! Defines the metrics of a node's packages.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use server_runtime::Metrics;

/// The label set for the outcome of a fetch, a create or a registration.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct End {
    /// `ok` or `failed`.
    pub end: &'static str,
}

/// The counters of transfers and operations.
#[derive(Clone, Default)]
pub(crate) struct PackageMetrics {
    /// Package fetches from other nodes, by outcome.
    pub fetches: Family<End, Counter>,
    /// Bytes of package files served by this node.
    pub blob_bytes: Counter,
    /// Creates coordinated here.
    pub creates: Family<End, Counter>,
    /// Registrations coordinated here.
    pub registers: Family<End, Counter>,
}

impl PackageMetrics {
    /// Creates the metrics and adds them to the registry.
    pub(crate) fn register(metrics: &Metrics) -> Self {
        let ours = Self::default();
        metrics.with(|registry| {
            let m = ours.clone();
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
