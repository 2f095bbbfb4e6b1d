//! Judges whether the last growth of a vertex has raised its throughput.

use super::graph::share;
use super::load::Load;
use crate::progress::VertexReading;
use crate::record::Baseline;

/// A smaller expected gain is lost in the noise, so it is judged together with the next growth.
const LEAST_EXPECTED: f64 = 1.2;
/// The part of the expected gain from which a growth has helped.
const LEAST_GAIN: f64 = 0.3;
/// After this time a measurement no longer counts, and a growth that has not helped is tried again.
const BASELINE_LIFE_MS: u64 = 86_400_000;
/// A growth may have been due to a slow database. So after this time only a failed shrink is a reason to distrust busy time.
const UNCONFIRMED_LIFE_MS: u64 = 3_600_000;
/// A vertex that is this many times faster than its baseline allows has changed.
const REFUTING_SPEEDUP: f64 = 2.0;
/// How much busier than its key groups or partitions explain a subtask must be to have a hot key.
const SKEW: f64 = 1.5;

pub(super) fn is_skewed(vertex: &VertexReading, load: &Load) -> bool {
    let explained = load.mean_busy * share(vertex, vertex.parallelism) * f64::from(vertex.parallelism);
    load.busiest.is_some_and(|busiest| busiest > SKEW * explained)
}

impl Baseline {
    /// Measures a vertex, if it is busy enough to tell. The result has no time and no verdict.
    pub(super) fn of(vertex: &VertexReading, load: &Load) -> Option<Self> {
        let busiest = load.busiest.filter(|busiest| *busiest >= 0.5)?;
        let per_hour = |rate: f64, busy: f64| (rate / busy * 3600.0) as u64;
        let measured = Self {
            parallelism: vertex.parallelism,
            records_per_hour: if load.is_firing { 0 } else { per_hour(load.rate, busiest) },
            emitted_per_hour: Some(per_hour(load.emitted, load.turn.unwrap_or(busiest)))
                .filter(|count| *count > 0),
            turn_percent: load.turn.map(|turn| (turn * 100.0).ceil() as u8).filter(|percent| *percent < 100),
            ..Self::default()
        };
        (measured.records_per_hour > 0 || measured.emitted_per_hour.is_some()).then_some(measured)
    }

    /// Returns the records per second that the vertex would have processed if no other had held it up.
    fn own_rate(&self) -> f64 {
        self.records_per_hour as f64 / 3600.0 * 100.0 / f64::from(self.turn_percent.unwrap_or(100))
    }

    /// Returns the records per second that the vertex can be expected to process with a parallelism.
    pub(super) fn expected_rate(&self, vertex: &VertexReading, parallelism: u32) -> f64 {
        self.records_per_hour as f64 / 3600.0 * share(vertex, self.parallelism) / share(vertex, parallelism)
    }

    /// Returns the vertex's throughput as a multiple of this one.
    pub(super) fn speedup(&self, vertex: &VertexReading, load: &Load) -> Option<f64> {
        let now = Self::of(vertex, load)?;
        if now.records_per_hour > 0 && self.records_per_hour > 0 {
            return Some(now.own_rate() / self.own_rate());
        }
        Some(now.emitted_per_hour? as f64 / self.emitted_per_hour? as f64)
    }

    /// Returns the baseline with its verdict, or `None` if it no longer counts.
    pub(super) fn judged(
        mut self,
        (vertex, load): (&VertexReading, &Load),
        is_overloaded: bool,
        now_ms: u64,
    ) -> Option<Self> {
        // A baseline that is dated in the future ages from now.
        self.at_ms = self.at_ms.min(now_ms);
        let age_ms = now_ms - self.at_ms;
        let is_current = age_ms < BASELINE_LIFE_MS;
        let expected = share(vertex, self.parallelism) / share(vertex, vertex.parallelism);
        if self.has_helped == Some(true) {
            let is_refuted = !load.is_firing && load.rate > REFUTING_SPEEDUP * expected * self.own_rate();
            let is_trusted = self.has_hidden_load || age_ms < UNCONFIRMED_LIFE_MS;
            return (is_current && is_trusted && !is_refuted).then_some(self);
        }
        if self.has_helped == Some(false) && vertex.parallelism == self.parallelism {
            // The growth was undone. The verdict holds until the source is faster, or is limited by something else.
            let is_slower = self.speedup(vertex, load).is_some_and(|speedup| speedup * LEAST_EXPECTED < 1.0);
            let has_changed = load.rate >= LEAST_EXPECTED * self.own_rate()
                || (is_overloaded && is_slower && !load.is_suspect());
            return (is_current && !has_changed).then_some(self);
        }
        let has_hot_key = self.has_helped == Some(false) && is_skewed(vertex, load);
        if vertex.parallelism <= self.parallelism || !(is_current || has_hot_key) {
            return None;
        }
        let has_gained =
            self.speedup(vertex, load).map(|speedup| speedup - 1.0 >= LEAST_GAIN * (expected - 1.0));
        let has_helped = match (has_gained, is_overloaded) {
            (Some(true), _) if expected >= LEAST_EXPECTED => Some(true),
            (Some(false), true) if expected >= LEAST_EXPECTED => Some(false),
            (None | Some(true), false) => self.has_helped.or(Some(true)),
            _ => self.has_helped,
        };
        Some(Self { has_helped, ..self })
    }
}
