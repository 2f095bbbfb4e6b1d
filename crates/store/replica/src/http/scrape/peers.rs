//! Exports the traffic with the other members under etcd's names, labelled with their hexadecimal ids.

use std::fmt;

use consensus::{LatencyReport, PeerReport};
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// A counter's name without `_total`, help text, label and value.
type PeerCounter = (&'static str, &'static str, &'static str, fn(&PeerReport) -> u64);

const COUNTERS: [PeerCounter; 3] = [
    ("etcd_network_peer_sent_bytes", "Bytes sent to a member", "To", |peer| peer.sent_bytes),
    ("etcd_network_peer_received_bytes", "Bytes received from a member", "From", |peer| peer.received_bytes),
    (
        "etcd_network_peer_sent_failures",
        "Requests that could not be sent to a member, and probes without a response",
        "To",
        |peer| peer.send_failures,
    ),
];

/// Encodes the `etcd_network_peer_*` metrics.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, peers: &[PeerReport]) -> fmt::Result {
    let id = |peer: &PeerReport| format!("{:x}", peer.id);
    for (name, help, label, value) in COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in peers {
            let labels = [(label, id(peer))];
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value(peer), None)?;
        }
    }
    let (name, help) = ("etcd_network_peer_round_trip_time_seconds", "Smoothed round-trip time to a member");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for peer in peers {
        encode_latencies(family.encode_family(&[("To", id(peer))])?, &peer.round_trips)?;
    }
    Ok(())
}

/// Encodes one series of a histogram.
pub(super) fn encode_latencies(mut encoder: MetricEncoder<'_>, report: &LatencyReport) -> fmt::Result {
    encoder.encode_histogram::<NoLabelSet>(report.total.as_secs_f64(), report.count, &report.buckets, None)
}
