//! Exports when the process's certificates expire, and how many handshakes have failed.

use std::fmt;
use std::time::SystemTime;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Reads the current certificates on each scrape.
#[derive(Debug)]
pub(crate) struct TlsMetrics;

impl Collector for TlsMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (failures, help) =
            (ConstCounter::new(tls_kit::handshake_failures()), "Failed incoming TLS handshakes");
        let name = "metastore_tls_handshake_failures";
        failures.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        let name = "metastore_tls_certificate_expiry_timestamp_seconds";
        let help = "When a certificate or its CA expires, in seconds since the epoch";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for expiry in tls_kit::expiries() {
            // The encoder does not escape label values.
            let file = expiry.file.to_string_lossy().replace(['\\', '"', '\n'], "_");
            let labels = [("kind", if expiry.is_ca { "ca" } else { "certificate" }), ("file", file.as_str())];
            let seconds =
                expiry.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
            ConstGauge::new(seconds).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
