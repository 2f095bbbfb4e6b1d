//! Exports the metrics that have an etcd equivalent under etcd's names, so that existing dashboards and alerts work.
//! `docs/reference/etcd-compat.md` lists which are supported.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_types::{KeyRange, RangeRequest};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::peers::{self, encode_latencies};
use super::{Metric, encode_counters, encode_gauges};
use crate::context::Context;
use crate::{CLUSTER_VERSION, ETCD_VERSION};

/// Encodes all metrics that have etcd's names.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    encode_gauges(
        encoder,
        gauges(context).into_iter().map(|(name, help, value)| (name, help, value as i64)),
    )?;
    encode_counters(encoder, counters(context))?;
    labels(encoder, context)?;
    syncs(encoder, context)?;
    peers::encode(encoder, &context.consensus.peer_reports())?;
    calls(encoder, context)
}

fn gauges(context: &Context) -> Vec<Metric> {
    let status = context.status.borrow().clone();
    let watches = context.hub.counts();
    let all = RangeRequest { range: KeyRange::prefix(""), count_only: true, ..RangeRequest::default() };
    let (revision, compacted, keys) = {
        let core = context.core.read();
        let keys = core.range(&all).map_or(0, |reply| reply.count);
        (core.revision(), core.compact_revision(), keys)
    };
    // etcd's alerts compare the total size with the quota, and report the part that is not in use as fragmentation.
    // A bounded history neither fills the quota nor is freed by `defrag`, so it is in neither size.
    let size = context.quota.used();
    let pending = context.counters.pending.load(Ordering::Relaxed);
    vec![
        ("etcd_server_has_leader", "1 if a leader with a quorum is reachable", has_leader(context)),
        ("etcd_server_is_leader", "1 if this member is the leader", context.leads_a_quorum().into()),
        ("etcd_server_is_learner", "1 if this member is a learner", status.is_learner().into()),
        ("etcd_server_proposals_committed_total", "Index of the last committed log entry", status.committed),
        ("etcd_server_proposals_applied_total", "Index of the last applied log entry", status.applied),
        ("etcd_server_proposals_pending", "Proposals in flight for this member's clients", pending),
        (
            "etcd_server_quota_backend_bytes",
            "Storage quota, above which puts are rejected",
            context.quota.limit(),
        ),
        ("etcd_mvcc_db_total_size_in_bytes", "Size that counts towards the quota", size),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Equal to the total size: there is no fragmentation",
            size,
        ),
        ("etcd_debugging_mvcc_current_revision", "Latest revision applied by this member", revision as u64),
        ("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction", compacted as u64),
        ("etcd_debugging_mvcc_keys_total", "Number of keys", keys as u64),
        (
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "Size of the keys and values put since startup",
            read(&context.counters.put_bytes),
        ),
        ("etcd_debugging_mvcc_watch_stream_total", "Open watch streams", watches.streams as u64),
        ("etcd_debugging_mvcc_watcher_total", "Active watches", watches.watches as u64),
        (
            "etcd_debugging_mvcc_slow_watcher_total",
            "Watches catching up from history",
            watches.lagging as u64,
        ),
    ]
}

fn has_leader(context: &Context) -> u64 {
    (*context.has_leader.borrow()).into()
}

fn read(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

fn counters(context: &Context) -> Vec<Metric> {
    let counters = &context.counters;
    let (received, sent) = context.traffic.bytes();
    let ranges = context.traffic.succeeded("Range") + context.traffic.succeeded("RangeStream");
    vec![
        (
            "etcd_server_leader_changes_seen",
            "Leader changes seen by this member",
            read(&counters.leader_changes),
        ),
        (
            "etcd_server_proposals_failed",
            "Proposals that were not sent or whose outcome is unknown",
            read(&counters.failed),
        ),
        ("etcd_server_read_indexes_failed", "Read index requests that failed", read(&counters.reads_failed)),
        ("etcd_mvcc_put", "Puts applied", read(&counters.puts)),
        ("etcd_mvcc_delete", "Keys deleted", read(&counters.deletes)),
        ("etcd_mvcc_range", "Range requests served by this member", ranges),
        ("etcd_debugging_mvcc_events", "Events sent to watches", context.hub.totals().0),
        (
            "etcd_debugging_server_lease_expired",
            "Leases that this member expired as the leader",
            context.metrics.leases_expired.get(),
        ),
        ("etcd_network_client_grpc_received_bytes", "Bytes received from gRPC clients", received),
        ("etcd_network_client_grpc_sent_bytes", "Bytes sent to gRPC clients", sent),
    ]
}

/// Encodes the gauges that are always 1 and carry their information in a label.
fn labels(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    let id = format!("{:x}", context.headers.member_id);
    // As in etcd, the cluster version has only a major and a minor number.
    let cluster = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(version, _)| version);
    for (name, help, label) in [
        ("etcd_server_version", "etcd API version of this member", ("server_version", ETCD_VERSION)),
        ("etcd_cluster_version", "etcd API version of the cluster", ("cluster_version", cluster)),
        ("etcd_server_id", "ID of this member in hexadecimal", ("server_id", id.as_str())),
    ] {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        family.encode_family(&[label])?.encode_gauge(&1_i64)?;
    }
    let members = context.status.borrow().members.clone();
    let (name, help) = ("etcd_network_known_peers", "Members of the cluster");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for member in members {
        let remote = format!("{:x}", member.id);
        family.encode_family(&[("Local", id.as_str()), ("Remote", &remote)])?.encode_gauge(&1_i64)?;
    }
    Ok(())
}

fn syncs(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    let (name, help) =
        ("etcd_disk_backend_commit_duration_seconds", "Latency of publishing a store checkpoint");
    let histogram = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    encode_latencies(histogram, &context.consensus.commit_report())?;
    let report = context.consensus.flush_report();
    let (name, help) = ("etcd_disk_wal_fsync_duration_seconds", "Latency of write-ahead log syncs");
    let mut histogram = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    histogram.encode_histogram::<NoLabelSet>(
        report.total.as_secs_f64(),
        report.count,
        &report.buckets(),
        None,
    )
}

/// Encodes the `grpc_server_*` metrics, which etcd gets from Go's gRPC interceptors.
fn calls(encoder: &mut DescriptorEncoder<'_>, context: &Context) -> fmt::Result {
    let mut family =
        encoder.encode_descriptor("grpc_server_started", "gRPC calls started", None, MetricType::Counter)?;
    for calls in context.traffic.calls() {
        count(&mut family.encode_family(&calls.labels)?, calls.started)?;
    }
    let (name, help) = ("grpc_server_handled", "gRPC calls completed, by status code");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for calls in context.traffic.calls() {
        let [kind, service, method] = calls.labels;
        for (code, ended) in calls.ended {
            count(&mut family.encode_family(&[("grpc_code", code), kind, service, method])?, ended)?;
        }
    }
    let (name, help) = ("grpc_server_handling_seconds", "Latency of successful unary gRPC calls");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for calls in context.traffic.calls() {
        let [(_, kind), _, (_, method)] = calls.labels;
        if let Some(seconds) = context.metrics.seconds_of(method).filter(|_| kind == "unary") {
            seconds.encode(family.encode_family(&calls.labels)?)?;
        }
    }
    Ok(())
}

fn count(encoder: &mut MetricEncoder<'_>, value: u64) -> fmt::Result {
    encoder.encode_counter::<NoLabelSet, _, u64>(&value, None)
}
