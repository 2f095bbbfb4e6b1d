//! Exports the connection counts of the process's listeners.

use std::fmt;

use connections::Stats;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Reads the counts on each scrape.
#[derive(Debug)]
pub(crate) struct ConnectionMetrics;

impl Collector for ConnectionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        gauge(&mut encoder, "metastore_connections", "Open incoming connections", |stats| stats.open)?;
        let help = "Maximum connections of a listener while the other listeners have none";
        gauge(&mut encoder, "metastore_connections_limit", help, |stats| stats.limit)?;
        let help = "Connections closed at the connection limit or at the handshake deadline";
        let mut family =
            encoder.encode_descriptor("metastore_connections_dropped", help, None, MetricType::Counter)?;
        for stats in Stats::all() {
            let reasons =
                [("rejected", stats.rejected), ("evicted", stats.evicted), ("timeout", stats.timed_out)];
            for (reason, count) in reasons {
                let labels = [("listener", stats.kind.name()), ("reason", reason)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    read: fn(&Stats) -> u64,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for stats in Stats::all() {
        let value = ConstGauge::new(i64::try_from(read(&stats)).unwrap_or(i64::MAX));
        value.encode(family.encode_family(&[("listener", stats.kind.name())])?)?;
    }
    Ok(())
}
