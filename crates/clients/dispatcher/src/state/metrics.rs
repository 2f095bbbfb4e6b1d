//! Defines the dispatcher's Prometheus metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// The label for the outcome of a run request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct Outcome {
    /// `accepted`, `repeated`, `refused`, `limited` or `unknown`.
    pub outcome: &'static str,
}

/// The label that identifies a reconciler.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct Reconciler {
    /// `runs`, `placement` or `packages`.
    pub name: &'static str,
}

const OUTCOMES: [&str; 5] = ["accepted", "repeated", "refused", "limited", "unknown"];
const RECONCILERS: [&str; 3] = ["runs", "placement", "packages"];

/// The dispatcher's counters. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct DispatcherMetrics {
    /// Run requests by outcome.
    pub runs: Family<Outcome, Counter>,
    /// JARs uploaded.
    pub uploads: Counter,
    /// Transactions that reconcilers committed.
    pub reconciled: Family<Reconciler, Counter>,
    /// Reconciler rounds that failed and are retried.
    pub reconcile_failures: Family<Reconciler, Counter>,
    /// Runs adopted from a dispatcher whose lease ended.
    pub adopted: Counter,
}

impl DispatcherMetrics {
    /// Registers the counters with the prefix `metastore_dispatcher`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("metastore_dispatcher");
        registry.register("run_requests", "Run requests by outcome", self.runs.clone());
        registry.register("jar_uploads", "JARs uploaded", self.uploads.clone());
        registry.register("reconciled", "Transactions committed by each reconciler", self.reconciled.clone());
        registry.register("reconcile_failures", "Failed reconciler rounds", self.reconcile_failures.clone());
        registry.register(
            "runs_adopted",
            "Runs adopted from a failed or stopped dispatcher",
            self.adopted.clone(),
        );
        // Export every series from the start, so that alerts can refer to it before its first event.
        for outcome in OUTCOMES {
            drop(self.runs.get_or_create(&Outcome { outcome }));
        }
        for name in RECONCILERS {
            drop(self.reconciled.get_or_create(&Reconciler { name }));
            drop(self.reconcile_failures.get_or_create(&Reconciler { name }));
        }
    }

    /// Counts a run request.
    pub(crate) fn run(&self, outcome: &'static str) {
        self.runs.get_or_create(&Outcome { outcome }).inc();
    }
}
