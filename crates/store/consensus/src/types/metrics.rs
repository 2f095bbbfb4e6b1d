//! Records latencies in histograms, and defines the reports that a replica exports as metrics.

use std::time::Duration;

use parking_lot::Mutex;

/// A histogram of latencies since startup.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LatencyReport {
    /// Number of samples.
    pub count: u64,
    /// Sum of the samples.
    pub total: Duration,
    /// Each bucket's upper bound in seconds, and its own count, which is not cumulative. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
}

/// This replica's traffic with another member since startup.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerReport {
    /// The other member's id.
    pub id: u64,
    /// Bytes sent to it, without handshakes and TLS overhead.
    pub sent_bytes: u64,
    /// Bytes received from it, without handshakes and TLS overhead.
    pub received_bytes: u64,
    /// Requests that could not be sent to it, and probes to which it did not respond.
    pub send_failures: u64,
    /// The smoothed round-trip time, sampled after each successful probe.
    pub round_trips: LatencyReport,
}

/// A histogram for infrequent samples. Each bucket's bound is twice the previous one.
#[derive(Debug)]
pub(crate) struct Latencies(Mutex<LatencyReport>);

impl Latencies {
    /// Has the buckets of etcd's round-trip times: 0.1 ms to 3.2768 s.
    pub(crate) fn of_network() -> Self {
        Self::new(0.0001, 16)
    }

    /// Has the buckets of etcd's disk latencies: 1 ms to 8.192 s.
    pub(crate) fn of_disk() -> Self {
        Self::new(0.001, 14)
    }

    fn new(first_bound: f64, bounds: usize) -> Self {
        let bounds = std::iter::successors(Some(first_bound), |bound| Some(bound * 2.0)).take(bounds);
        let buckets = bounds.chain([f64::INFINITY]).map(|bound| (bound, 0)).collect();
        Self(Mutex::new(LatencyReport { buckets, ..LatencyReport::default() }))
    }

    pub(crate) fn record(&self, latency: Duration) {
        let mut report = self.0.lock();
        report.count += 1;
        report.total += latency;
        let bucket = report.buckets.partition_point(|(bound, _)| *bound < latency.as_secs_f64());
        report.buckets[bucket].1 += 1;
    }

    pub(crate) fn report(&self) -> LatencyReport {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_counts_in_the_first_bucket_that_covers_it() {
        let latencies = Latencies::of_disk();
        for millis in [0, 1, 3, 8192, 8193] {
            latencies.record(Duration::from_millis(millis));
        }
        let LatencyReport { count, total, mut buckets } = latencies.report();
        buckets.retain(|(_, count)| *count > 0);
        assert_eq!((count, total.as_millis()), (5, 16_389));
        assert_eq!(buckets, [(0.001, 2), (0.004, 1), (8.192, 1), (f64::INFINITY, 1)]);
    }
}
