//! Reads gauges and totals from the replica's state when `/metrics` is scraped.

mod etcd;
mod peers;

use std::fmt;
use std::sync::{Arc, Weak};

use kv_types::AlarmKind;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use server_runtime::Metrics;

use crate::context::Context;
use crate::watch::Feed;

/// Adds the metrics of this module to the registry. Call it once, at startup.
pub(crate) fn register(metrics: &Metrics, context: &Arc<Context>, feed: &Arc<Feed>) {
    let collector = StateCollector { context: Arc::downgrade(context), feed: feed.clone() };
    metrics.with(|registry| registry.register_collector(Box::new(collector)));
}

/// A metric's name, help text and value. The encoder appends `_total` to a counter's name.
type Metric<T = u64> = (&'static str, &'static str, T);

fn encode_gauges(
    encoder: &mut DescriptorEncoder<'_>,
    gauges: impl IntoIterator<Item = Metric<i64>>,
) -> fmt::Result {
    gauges.into_iter().try_for_each(|(name, help, value)| {
        ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
    })
}

fn encode_counters(
    encoder: &mut DescriptorEncoder<'_>,
    counters: impl IntoIterator<Item = Metric>,
) -> fmt::Result {
    counters.into_iter().try_for_each(|(name, help, value)| {
        ConstCounter::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
    })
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
        encode_gauges(&mut encoder, gauges(&context))?;
        let (delivered, ended) = context.hub.totals();
        let counters = [
            ("metastore_watch_events", "Events queued for watch streams", delivered),
            ("metastore_watch_compacted", "Watches canceled because their history was compacted", ended),
            (
                "metastore_watch_feed_dropped",
                "Event batches dropped by the full watch feed and recovered from history",
                self.feed.dropped(),
            ),
        ];
        encode_counters(&mut encoder, counters)?;
        alarms(&mut encoder, &context)?;
        damage(&mut encoder, &context)?;
        etcd::encode(&mut encoder, &context)
    }
}

/// Encodes the damage to tables and the log, and its repairs.
fn damage(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    let damage = context.consensus.damage_report();
    let help = "Keys, values and logs that were found damaged on disk";
    encode_counters(encoder, [("metastore_damaged_records", help, damage.found)])?;
    let help = "Damaged keys, values and logs that were replaced with a good copy";
    encode_counters(encoder, [("metastore_repaired_records", help, damage.repaired)])?;
    let help = "Keys, values and logs that are damaged on disk and have not been repaired";
    encode_gauges(encoder, [("metastore_unrepaired_records", help, damage.unrepaired as i64)])
}

/// Encodes the number of active alarms, with the kinds that `metactl alarm list` shows.
fn alarms(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    let (mut no_space, mut corrupt) = (0_i64, 0_i64);
    for alarm in context.core.read().alarms() {
        match alarm.kind {
            AlarmKind::NoSpace | AlarmKind::DiskFull => no_space += 1,
            AlarmKind::Corrupt => corrupt += 1,
        }
    }
    let help = "Active alarms of all members, by kind";
    let mut family = encoder.encode_descriptor("metastore_alarms", help, None, MetricType::Gauge)?;
    for (kind, count) in [("nospace", no_space), ("corrupt", corrupt)] {
        family.encode_family(&[("kind", kind)])?.encode_gauge(&count)?;
    }
    Ok(())
}

fn gauges(context: &Context) -> Vec<Metric<i64>> {
    let watches = context.hub.counts();
    let (revision, compacted, live, history, leases) = {
        let core = context.core.read();
        let (live, history) = (core.live_bytes(), core.history_bytes());
        (core.revision(), core.compact_revision(), live, history, core.leases().len())
    };
    let status = context.status.borrow().clone();
    let voters = status.members.iter().filter(|member| member.voter).count();
    let (free, needed) = context.space.measured.lock().map_or((0, 0), |disk| (disk.free, disk.needed));
    let (flag, tables) = (i64::from, context.consensus.table_usage());
    vec![
        ("metastore_revision", "Latest revision applied by this replica", revision),
        ("metastore_compact_revision", "Revision of the last compaction", compacted),
        ("metastore_live_bytes", "Size of the current keys and values", live as i64),
        ("metastore_history_bytes", "Size of older versions, tombstones and events", history as i64),
        (
            "metastore_quota_bytes",
            "Storage quota, above which puts are rejected",
            context.quota.limit() as i64,
        ),
        ("metastore_quota_used_bytes", "Size that counts towards the quota", context.quota.used() as i64),
        (
            "metastore_quota_exceeded",
            "1 if the quota is exceeded and puts are rejected",
            flag(context.quota.is_exceeded()),
        ),
        (
            "metastore_disk_free_bytes",
            "Disk space available to this replica",
            i64::try_from(free).unwrap_or(i64::MAX),
        ),
        ("metastore_disk_needed_bytes", "Free disk space below which puts are rejected", needed as i64),
        (
            "metastore_checkpoint_live_bytes",
            "Disk space of the keys and values in the newest checkpoint",
            tables.live as i64,
        ),
        (
            "metastore_checkpoint_dead_bytes",
            "Disk space of compacted keys and values that is not freed yet",
            tables.dead as i64,
        ),
        ("metastore_value_cache_bytes", "Memory that caches values that are on disk", tables.cached as i64),
        (
            "metastore_catch_up_blocked",
            "1 while this replica fails to store the checkpoint that it needs to catch up",
            flag(context.consensus.catch_up_error().is_some()),
        ),
        ("metastore_leases", "Number of leases", leases as i64),
        ("metastore_watch_streams", "Open watch streams", watches.streams as i64),
        ("metastore_watches", "Active watches", watches.watches as i64),
        ("metastore_watches_lagging", "Watches catching up from history", watches.lagging as i64),
        ("metastore_raft_term", "Current Raft term", status.term as i64),
        (
            "metastore_raft_committed_index",
            "Index of the last log entry that this replica knows to be committed",
            status.committed as i64,
        ),
        ("metastore_raft_applied_index", "Index of the last applied log entry", status.applied as i64),
        ("metastore_raft_log_index", "Index of the last entry in the log", status.last_log as i64),
        (
            "metastore_raft_is_leader",
            "1 if this replica is the leader and has a quorum",
            flag(context.leads_a_quorum()),
        ),
        (
            "metastore_healthy",
            "1 if this replica reaches a leader with a quorum, and its disk accepts the log",
            flag(context.health().problem.is_none()),
        ),
        (
            "metastore_raft_has_leader",
            "1 if a leader with a quorum is reachable",
            flag(*context.has_leader.borrow()),
        ),
        ("metastore_raft_members", "Number of members, including learners", status.members.len() as i64),
        ("metastore_raft_voters", "Number of voting members", voters as i64),
        (
            "metastore_serving",
            "1 once this replica has caught up after its start and serves reads",
            flag(status.serving),
        ),
    ]
}
