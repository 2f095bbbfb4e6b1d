//! Defines the Prometheus metrics of the indexer and the history budget.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use records::budget::Enforced;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Kind {
    kind: &'static str,
}

/// One dispatcher at a time does this work. The gauges of the others are 0. Clones share the metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct HistoryMetrics {
    bytes: Gauge,
    limit_bytes: Gauge,
    expired: Family<Kind, Counter>,
    /// 1 while the indexes are trusted.
    pub index_trusted: Gauge,
    /// Records whose index entries were repaired.
    pub index_repairs: Counter,
}

impl HistoryMetrics {
    /// Registers the metrics with the prefix `metastore_dispatcher`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("metastore_dispatcher");
        registry.register("history_bytes", "Estimated size of the run history", self.bytes.clone());
        registry.register("history_limit_bytes", "Limit of the run history", self.limit_bytes.clone());
        registry.register("history_expired", "Records expired by the history budget", self.expired.clone());
        registry.register("index_trusted", "1 if the indexes are complete", self.index_trusted.clone());
        registry.register(
            "index_repairs",
            "Records whose index entries were repaired",
            self.index_repairs.clone(),
        );
        // Exports every series from the start.
        self.record(&Enforced::default());
    }

    /// Records one round of the history budget.
    pub(crate) fn record(&self, round: &Enforced) {
        let gauge = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        self.bytes.set(gauge(round.estimate));
        self.limit_bytes.set(gauge(round.limit.unwrap_or(0)));
        let expired = round.expired;
        for (kind, count) in [("job", expired.jobs), ("run", expired.runs), ("failure-text", expired.texts)] {
            self.expired.get_or_create(&Kind { kind }).inc_by(count);
        }
    }
}
