//! Exports the offset of this host's clock, once the process has compared it with the cluster's.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::gauge::ConstGauge;

#[derive(Debug)]
pub(crate) struct ClockMetrics;

impl Collector for ClockMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(offset_ms) = cluster_clock::offset_ms() else { return Ok(()) };
        let gauge = ConstGauge::new(offset_ms as f64 / 1000.0);
        let help = "By how much this host's clock is ahead of the time on which most hosts agree";
        gauge.encode(encoder.encode_descriptor(
            "metastore_clock_offset_seconds",
            help,
            None,
            gauge.metric_type(),
        )?)
    }
}
