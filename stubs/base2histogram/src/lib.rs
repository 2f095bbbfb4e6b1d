//! Replaces the `base2histogram` crate with histograms that record nothing. openraft uses it for internal statistics
//! that Metastore never reads, and the real crate allocates 30 MiB of tables in each replica for its first histogram.
//!
//! It has only the types and methods that openraft 0.10.0-alpha.37 uses. Metastore's own metrics are in
//! `meta-replica::metrics`.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards every sample.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram without allocating.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Does nothing.
    pub fn record(&mut self, _: u64) {}

    /// Does nothing.
    pub fn record_n(&mut self, _: u64, _: u64) {}

    /// Returns all zeros.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Sample count and percentiles, which are always zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[samples: 0]")
    }
}

/// A chart that displays as an empty string.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart<T = ()>(PhantomData<T>);

impl<T> AsciiChart<T> {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores the histogram.
    #[must_use]
    pub fn add(self, _: &str, _: Histogram<T>) -> Self {
        self
    }
}

impl<T> fmt::Display for AsciiChart<T> {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}
