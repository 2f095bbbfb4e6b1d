//! Keeps a window of readings in which nothing was restarted and no counter was missing.

use std::collections::VecDeque;

use super::load::{Load, Readings};
use crate::progress::{Reading, VertexReading};

/// Readings are kept a part of the window apart, which bounds their number.
const KEPT_PER_WINDOW: u64 = 9;
/// The latest part of the window, which shows a change of the input sooner than the whole.
const RECENT_PART: u64 = 3;
/// How far a subtask's own time may be from the JobManager's, whose copy of the counters is up to 10 seconds old.
const MAX_DRIFT_MS: f64 = 15_000.0;

/// The readings since the last disturbance, as far as the window needs them.
#[derive(Debug, Default)]
pub(super) struct Window {
    kept: VecDeque<Reading>,
}

impl Window {
    /// Adds a reading, and returns the loads once the window is full.
    pub(crate) fn measure(&mut self, reading: &Reading, length_ms: u64) -> Option<Vec<Load>> {
        if !is_complete(reading) {
            self.kept.clear();
            return None;
        }
        if self.kept.iter().any(|earlier| !continues(earlier, reading) || has_gap(earlier, reading)) {
            self.kept.clear();
        }
        let age_ms = |earlier: &Reading| reading.now_ms - earlier.now_ms;
        while self.kept.get(1).is_some_and(|next| age_ms(next) >= length_ms) {
            self.kept.pop_front();
        }
        let older_than = |ms: u64| self.kept.iter().rfind(|earlier| age_ms(earlier) >= ms);
        let loads = older_than(length_ms).and_then(|_| {
            let all = self.kept.iter().chain([reading]).collect();
            let readings = Readings {
                all,
                half: older_than(length_ms / 2)?,
                recent: older_than(length_ms / RECENT_PART)?,
            };
            (0..reading.vertices.len()).map(|at| readings.load(at)).collect()
        });
        if self.kept.back().is_none_or(|last| age_ms(last) >= length_ms / KEPT_PER_WINDOW) {
            self.kept.push_back(reading.clone());
        }
        loads
    }

    /// Returns the mean share of the time that the worst TaskManager has spent in garbage collection.
    pub(crate) fn garbage_collection(&self) -> f64 {
        let shares: Vec<f64> = self.kept.iter().filter_map(|reading| reading.garbage_collection).collect();
        shares.iter().sum::<f64>() / shares.len().max(1) as f64
    }
}

fn is_complete(reading: &Reading) -> bool {
    let has_counters = |vertex: &VertexReading| vertex.running_subtasks == 0 || vertex.records_read.is_some();
    reading.is_running && !reading.vertices.is_empty() && reading.vertices.iter().all(has_counters)
}

/// True if the same subtasks have run from one reading to the other, and have reported the same metrics.
fn continues(before: &Reading, after: &Reading) -> bool {
    let is_same = |(before, after): (&VertexReading, &VertexReading)| {
        let counters = |it: &VertexReading| [it.records_read, it.records_written, it.source_records];
        let has_grown = |(before, after): (Option<f64>, Option<f64>)| {
            before.is_some() == after.is_some() && before <= after
        };
        let shape = |it: &VertexReading| {
            (it.parallelism, it.running_subtasks, it.subtask_times.len(), it.lag_records.is_some())
        };
        before.id == after.id
            && shape(before) == shape(after)
            && (after.running_subtasks == 0
                || counters(before).into_iter().zip(counters(after)).all(has_grown))
    };
    before.now_ms < after.now_ms
        && before.restarts == after.restarts
        && before.vertices.len() == after.vertices.len()
        && before.vertices.iter().zip(&after.vertices).all(is_same)
}

/// True if a subtask's counters have stood still, or have jumped after that. Its TaskManager was unreachable, or was paused,
/// which would count as busy time.
fn has_gap(before: &Reading, after: &Reading) -> bool {
    let wall_ms = (after.now_ms - before.now_ms) as f64;
    let [before, after] =
        [before, after].map(|it| it.vertices.iter().flat_map(|vertex| &vertex.subtask_times));
    before
        .zip(after)
        .any(|((_, before_ms), (_, after_ms))| (after_ms - before_ms - wall_ms).abs() > MAX_DRIFT_MS)
}
