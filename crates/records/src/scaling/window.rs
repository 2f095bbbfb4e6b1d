//! Measures the load of each vertex over a window of readings in which nothing was restarted and no counter was missing.
//!
//! It uses counters, and takes the elapsed time from them too, for the reasons in [`crate::progress::Meter`].

use std::collections::VecDeque;

use crate::progress::{BLOCKED, Reading, VertexReading};

/// Readings are kept a part of the window apart, which bounds their number.
const KEPT_PER_WINDOW: u64 = 9;
/// The latest part of the window, which shows a change of the input sooner than the whole.
const RECENT_PART: u64 = 3;
/// How far a subtask's own time may be from the JobManager's, whose copy of the counters is up to 10 seconds old.
const MAX_DRIFT_MS: f64 = 15_000.0;
/// Flink adds to the idle time only every 5 seconds, so in a shorter time an idle subtask can look busy.
const LEAST_STALL_SECONDS: f64 = 8.0;
/// A lag of fewer seconds of input, or one that changes by less than this part of the input, is noise.
const LEAST_LAG_SECONDS: f64 = 5.0;
const LEAST_LAG_CHANGE: f64 = 0.02;

/// What one vertex has done. Rates are records per second, and shares are of the time.
#[derive(Debug, Clone, Default)]
pub(super) struct Load {
    /// From its inputs and from its own source.
    pub rate: f64,
    pub written: f64,
    /// `None` for a legacy source.
    pub busiest: Option<f64>,
    pub mean_busy: f64,
    pub backpressured: f64,
    pub source: Option<SourceLoad>,
    /// True if it has been busy without a record since the previous reading.
    pub is_stalled: bool,
    /// True if that has lasted for half of the window.
    pub is_blocked: bool,
    /// True if its fetches limit it. It then counts as always busy ([`super::demand::mark_slow_fetches`]).
    pub has_slow_fetches: bool,
}

/// What the source of a vertex has done. Each pair is of the whole window, and of its latest part.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceLoad {
    pub read: [f64; 2],
    /// What was read, and what the lag has grown by.
    pub arrived: [f64; 2],
    pub lag: Option<f64>,
    /// True if the lag has grown in both parts of the window, unlike that of a single burst.
    has_lag_risen: bool,
}

impl SourceLoad {
    /// True if its lag grows, or is being worked off.
    pub fn is_behind(&self) -> bool {
        let (read, arrived) = (self.read[0], self.arrived[0]);
        self.lag > Some(LEAST_LAG_SECONDS * read) && (arrived - read).abs() > LEAST_LAG_CHANGE * read
    }

    pub fn falls_behind(&self) -> bool {
        self.has_lag_risen && self.is_behind()
    }
}

/// The readings since the last disturbance, as far as the window needs them.
#[derive(Debug, Default)]
pub(super) struct Window {
    kept: VecDeque<Reading>,
}

impl Window {
    /// Adds a reading, and returns the loads once the window is full.
    pub fn measure(&mut self, reading: &Reading, length_ms: u64) -> Option<Vec<Load>> {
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
        let loads = older_than(length_ms).and_then(|first| {
            let [half, recent, previous] = [length_ms / 2, length_ms / RECENT_PART, 0].map(older_than);
            let earlier = [first, half?, recent?, previous?];
            (0..reading.vertices.len()).map(|at| load(earlier, reading, at)).collect()
        });
        if self.kept.back().is_none_or(|last| age_ms(last) >= length_ms / KEPT_PER_WINDOW) {
            self.kept.push_back(reading.clone());
        }
        loads
    }

    /// Returns the mean share of the time that the worst TaskManager has spent in garbage collection.
    pub fn garbage_collection(&self) -> f64 {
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

/// The change of one vertex between two readings.
struct Span<'a> {
    before: &'a VertexReading,
    after: &'a VertexReading,
    seconds: f64,
}

impl<'a> Span<'a> {
    fn new(before: &'a Reading, after: &'a Reading, at: usize) -> Self {
        let wall_ms = (after.now_ms - before.now_ms) as f64;
        let mut span = Self { before: &before.vertices[at], after: &after.vertices[at], seconds: 0.0 };
        let run_ms = span.growth(|it| Some(it.busy_ms? + it.idle_ms? + it.backpressured_ms?));
        span.seconds = run_ms.map_or(wall_ms, |ms| ms / f64::from(span.after.running_subtasks)) / 1000.0;
        span
    }

    fn growth(&self, counter: impl Fn(&VertexReading) -> Option<f64>) -> Option<f64> {
        Some(counter(self.after)? - counter(self.before)?)
    }

    fn rate(&self, counter: impl Fn(&VertexReading) -> Option<f64>) -> Option<f64> {
        self.growth(counter).map(|records| records / self.seconds)
    }

    fn busy_shares(&self) -> impl Iterator<Item = f64> {
        let subtasks = self.before.subtask_times.iter().zip(&self.after.subtask_times);
        subtasks.map(|(before, after)| ((after.0 - before.0) / (after.1 - before.1)).clamp(0.0, 1.0))
    }

    fn is_busy_without_records(&self) -> bool {
        let counts_records = !self.after.inputs.is_empty() || self.after.source_records.is_some();
        counts_records
            && self.seconds >= LEAST_STALL_SECONDS
            && !self.after.has_records_since(self.before)
            && self.busy_shares().any(|share| share >= BLOCKED)
    }

    /// Returns the rates at which its source has read records, and at which they have arrived.
    fn source(&self) -> Option<(f64, f64)> {
        let read =
            self.rate(|it| it.source_records.or(it.records_written.filter(|_| it.inputs.is_empty())))?;
        let lag_growth = self.rate(|it| Some(it.lag_records? as f64)).unwrap_or(0.0);
        Some((read, (read + lag_growth).max(0.0)))
    }
}

/// Returns `None` if the vertex's counters cover less than half of the window.
fn load([first, half, recent, previous]: [&Reading; 4], last: &Reading, at: usize) -> Option<Load> {
    if last.vertices[at].running_subtasks == 0 || last.vertices[at].only_waits_since(&previous.vertices[at]) {
        return Some(Load { busiest: Some(0.0), ..Load::default() });
    }
    let (whole, recent) = (Span::new(first, last, at), Span::new(recent, last, at));
    let least_ms = (last.now_ms - first.now_ms) as f64 / 2.0;
    if whole.seconds * 1000.0 < least_ms {
        return None;
    }
    let running = f64::from(whole.after.running_subtasks);
    let mean = whole.rate(|it| it.busy_ms).map(|ms| (ms / 1000.0 / running).clamp(0.0, 1.0));
    let source = whole.source().map(|(read, arrived)| {
        // Flink may have served the same counters twice.
        let latest = recent.source().filter(|_| recent.seconds >= 1.0).unwrap_or((read, arrived));
        let lag = whole.after.lag_records.map(|lag| lag as f64);
        let lags = [whole.before, recent.before, whole.after].map(|it| it.lag_records);
        let has_lag_risen = lags[0] < lags[1] && lags[1] < lags[2];
        SourceLoad { read: [read, latest.0], arrived: [arrived, latest.1], lag, has_lag_risen }
    });
    let from_inputs = whole.rate(|it| it.records_read.filter(|_| !it.inputs.is_empty()));
    Some(Load {
        rate: from_inputs.unwrap_or(0.0) + source.map_or(0.0, |source| source.read[0]),
        written: whole.rate(|it| it.records_written).unwrap_or(0.0),
        busiest: mean.map(|mean| whole.busy_shares().fold(mean, f64::max)),
        mean_busy: mean.unwrap_or(0.0),
        backpressured: whole.rate(|it| it.backpressured_ms).map_or(0.0, |ms| ms / 1000.0 / running),
        source,
        is_stalled: Span::new(previous, last, at).is_busy_without_records(),
        is_blocked: Span::new(half, last, at).is_busy_without_records(),
        has_slow_fetches: false,
    })
}
