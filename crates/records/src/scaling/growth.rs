//! Judges whether the last growth of a vertex has raised its throughput.

use super::graph::share;
use super::window::Load;
use crate::progress::VertexReading;
use crate::record::Baseline;

/// A smaller expected gain is lost in the noise, so it is judged together with the next growth.
const LEAST_EXPECTED: f64 = 1.2;
/// The part of the expected gain from which a growth has helped.
const LEAST_GAIN: f64 = 0.3;
/// After this time a measurement no longer counts, and a growth that has not helped is tried again.
const BASELINE_LIFE_MS: u64 = 86_400_000;
/// How much busier than its key groups or partitions explain a subtask must be to have a hot key.
const SKEW: f64 = 1.5;

/// Returns the records that a vertex could process in an hour, if it was busy enough to tell.
pub(super) fn records_per_hour(load: &Load) -> Option<u64> {
    let busiest = load.busiest.filter(|busiest| *busiest >= 0.5)?;
    Some((load.rate / busiest * 3600.0) as u64).filter(|records| *records > 0)
}

pub(super) fn is_skewed(vertex: &VertexReading, load: &Load) -> bool {
    let explained = load.mean_busy * share(vertex, vertex.parallelism) * f64::from(vertex.parallelism);
    load.busiest.is_some_and(|busiest| busiest > SKEW * explained)
}

impl Baseline {
    /// Returns the records per second that the vertex can be expected to process with a parallelism.
    pub(super) fn expected_rate(&self, vertex: &VertexReading, parallelism: u32) -> f64 {
        self.records_per_hour as f64 / 3600.0 * share(vertex, self.parallelism) / share(vertex, parallelism)
    }

    /// Returns the vertex's throughput as a multiple of this one.
    pub(super) fn speedup(&self, load: &Load) -> Option<f64> {
        records_per_hour(load).map(|records| records as f64 / self.records_per_hour as f64)
    }

    /// Returns the baseline with its verdict, or `None` if it no longer counts.
    pub(super) fn judged(
        self,
        (vertex, load): (&VertexReading, &Load),
        is_overloaded: bool,
        now_ms: u64,
    ) -> Option<Self> {
        let is_current = now_ms.saturating_sub(self.at_ms) < BASELINE_LIFE_MS;
        if self.has_helped == Some(true) {
            return is_current.then_some(self);
        }
        if self.has_helped == Some(false) && vertex.parallelism == self.parallelism {
            // The growth was undone. The verdict holds until the source is faster, or is limited by something else.
            let has_changed = load.rate >= LEAST_EXPECTED * self.expected_rate(vertex, self.parallelism)
                || (is_overloaded && !load.has_slow_fetches);
            return (is_current && !has_changed).then_some(self);
        }
        let has_hot_key = self.has_helped == Some(false) && is_skewed(vertex, load);
        if vertex.parallelism <= self.parallelism || !(is_current || has_hot_key) {
            return None;
        }
        let expected = share(vertex, self.parallelism) / share(vertex, vertex.parallelism);
        let has_gained = self.speedup(load).map(|speedup| speedup - 1.0 >= LEAST_GAIN * (expected - 1.0));
        let has_helped = match (has_gained, is_overloaded) {
            (Some(true), _) if expected >= LEAST_EXPECTED => Some(true),
            (Some(false), true) if expected >= LEAST_EXPECTED => Some(false),
            (_, false) => self.has_helped.or(Some(true)),
            (_, true) => self.has_helped,
        };
        Some(Self { has_helped, ..self })
    }
}
