//! Reads gauges and totals from the replica's state when `/metrics` is scraped.

mod etcd;

use std::fmt;
use std::sync::{Arc, Weak};

use process_kit::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::context::Context;
use crate::watch::Feed;

/// Adds the metrics of this module to the registry. Call it once, at startup.
pub(crate) fn register(metrics: &Metrics, context: &Arc<Context>, feed: &Arc<Feed>) {
    let collector = StateCollector { context: Arc::downgrade(context), feed: feed.clone() };
    metrics.with(|registry| registry.register_collector(Box::new(collector)));
}

struct StateCollector {
    /// Weak, so that a registry that outlives the replica does not keep its state in memory.
    context: Weak<Context>,
    feed: Arc<Feed>,
}

impl fmt::Debug for StateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateCollector").finish_non_exhaustive()
    }
}

impl Collector for StateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(context) = self.context.upgrade() else { return Ok(()) };
        for (name, help, value) in gauges(&context) {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        let (delivered, ended) = context.hub.totals();
        for (name, help, value) in [
            ("metastore_watch_events", "Events handed to watch streams", delivered),
            ("metastore_watch_compacted", "Watches ended because their history was compacted", ended),
            (
                "metastore_watch_feed_dropped",
                "Batches the watch dispatcher read again from history",
                self.feed.dropped(),
            ),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)?;
        }
        etcd::encode(&mut encoder, &context)
    }
}

fn gauges(context: &Context) -> Vec<(&'static str, &'static str, i64)> {
    let watches = context.hub.counts();
    let (revision, compacted, live, history, leases) = {
        let core = context.core.read();
        let (live, history) = (core.live_bytes(), core.history_bytes());
        (core.revision(), core.compact_revision(), live, history, core.leases().len())
    };
    let status = context.status.borrow().clone();
    let flag = i64::from;
    vec![
        ("metastore_revision", "Revision of the last effective write applied here", revision),
        ("metastore_compact_revision", "History below this revision is gone", compacted),
        ("metastore_live_bytes", "Bytes of keys and values of current versions", live as i64),
        ("metastore_history_bytes", "Bytes of older versions, tombstones and events", history as i64),
        ("metastore_quota_bytes", "Live bytes above which puts are refused", context.quota.limit() as i64),
        ("metastore_quota_exceeded", "1 while puts are refused", flag(context.quota.is_exceeded())),
        ("metastore_leases", "Leases there are", leases as i64),
        ("metastore_watch_streams", "Open watch streams", watches.streams as i64),
        ("metastore_watches", "Watches on them", watches.watches as i64),
        ("metastore_watches_lagging", "Watches being brought back from history", watches.lagging as i64),
        ("metastore_raft_term", "Current term", status.term as i64),
        (
            "metastore_raft_committed_index",
            "Index of the last committed entry known here",
            status.committed as i64,
        ),
        ("metastore_raft_applied_index", "Index of the last entry in the state", status.applied as i64),
        ("metastore_raft_log_index", "Index of the last entry in the log", status.last_log as i64),
        ("metastore_raft_is_leader", "1 on the leader", flag(status.is_leader())),
        (
            "metastore_raft_has_leader",
            "1 while a leader with a majority answers",
            flag(*context.has_leader.borrow()),
        ),
        ("metastore_raft_members", "Members of the cluster", status.members.len() as i64),
        ("metastore_serving", "1 once a leader confirmed this replica's log", flag(status.serving)),
    ]
}
