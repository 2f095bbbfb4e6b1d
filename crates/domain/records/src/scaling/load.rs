//! Measures the load of a vertex over the readings of a window.
//!
//! It uses counters, and takes the elapsed time from them too, for the reasons in [`crate::progress::Meter`].

use crate::progress::{BLOCKED, Reading, VertexReading};

/// A vertex has slowed if its capacity in the latest part of the window is below this part of the mean.
const SLOWED: f64 = 0.75;
/// A vertex fires if it reads less than this part of what it usually does for the records that it emits.
const FIRING_INTAKE: f64 = 0.2;
/// For this time after a task's start, windows that fire for long are no sign of overload.
const FIRST_WINDOWS_MS: f64 = 60_000.0;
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
    /// By the operators of its chain.
    pub emitted: f64,
    /// True if its windows have kept it from reading between two readings. `rate` then says little about its work.
    pub is_firing: bool,
    /// `None` for a legacy source.
    pub busiest: Option<f64>,
    pub mean_busy: f64,
    pub backpressured: f64,
    pub source: Option<SourceLoad>,
    /// True if it has been busy without a record since the previous reading.
    pub is_stalled: bool,
    /// True if that has lasted for half of the window.
    pub is_blocked: bool,
    /// True if it has become slower within the window, whose mean would make a useful growth look useless.
    pub has_slowed: bool,
    /// For a suspect ([`super::suspects`]), the share of the time in which it works or fetches.
    pub turn: Option<f64>,
}

impl Load {
    pub(crate) fn is_suspect(&self) -> bool {
        self.turn.is_some()
    }

    pub(crate) fn waits_for_fetches(&self) -> bool {
        self.is_suspect() && self.source.is_some_and(|source| source.lag.is_some())
    }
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
    /// True if it has not caught up at any reading of the window.
    pub has_lagged_throughout: bool,
}

impl SourceLoad {
    /// True if its lag grows, or is being worked off.
    pub(crate) fn is_behind(&self) -> bool {
        let (read, arrived) = (self.read[0], self.arrived[0]);
        self.has_lag() && (self.has_lag_risen || (arrived - read).abs() > LEAST_LAG_CHANGE * read)
    }

    pub(crate) fn has_lag(&self) -> bool {
        self.lag > Some(LEAST_LAG_SECONDS * self.read[0])
    }

    pub(crate) fn falls_behind(&self) -> bool {
        self.has_lag() && self.has_lag_risen && self.arrived[0] > (1.0 + LEAST_LAG_CHANGE) * self.read[0]
    }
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

    /// Returns the busy time of the busiest subtask, and the mean. A source's subtask that has ended looks busy until the next
    /// checkpoint, so one without records does not count beside others that have some.
    fn busy(&self) -> Option<(f64, f64)> {
        let running = f64::from(self.after.running_subtasks);
        let mean = (self.rate(|it| it.busy_ms)? / 1000.0 / running).clamp(0.0, 1.0);
        let records = self.before.subtask_records.iter().zip(&self.after.subtask_records);
        let working = self.busy_shares().zip(records).filter(|(_, (before, after))| before != after);
        let working: Vec<f64> = working.map(|(share, _)| share).collect();
        if self.after.inputs.is_empty() && !working.is_empty() {
            return Some((
                working.iter().copied().fold(0.0, f64::max),
                working.iter().sum::<f64>() / running,
            ));
        }
        Some((self.busy_shares().fold(mean, f64::max), mean))
    }

    /// Returns the records that it has read for each second of its busiest subtask's work.
    fn capacity(&self) -> Option<f64> {
        Some(self.rate(|it| it.source_records.or(it.records_read))? / self.busy()?.0)
    }

    fn is_firing(&self) -> bool {
        let emits_instead = || {
            let usual = self.after.records_read? / self.after.emitted_records?;
            Some(
                self.growth(|it| it.records_read)?
                    <= FIRING_INTAKE
                        * usual
                        * self.growth(|it| it.emitted_records).filter(|count| *count > 0.0)?,
            )
        };
        self.after.is_keyed
            && emits_instead() == Some(true)
            && self.busy_shares().any(|share| share >= BLOCKED)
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

/// The readings of a full window, oldest first, and those with which its second half and its latest part begin.
pub(super) struct Readings<'a> {
    pub all: Vec<&'a Reading>,
    pub half: &'a Reading,
    pub recent: &'a Reading,
}

impl Readings<'_> {
    /// Returns `None` if the vertex's counters cover less than half of the window, or show only the effect of a restart.
    pub(crate) fn load(&self, at: usize) -> Option<Load> {
        let (first, [previous, last]) = (self.all.first()?, self.all.last_chunk()?);
        if last.vertices[at].running_subtasks == 0
            || last.vertices[at].only_waits_since(&previous.vertices[at])
        {
            return Some(Load { busiest: Some(0.0), ..Load::default() });
        }
        let (whole, recent) = (Span::new(first, last, at), Span::new(self.recent, last, at));
        let least_ms = (last.now_ms - first.now_ms) as f64 / 2.0;
        if whole.seconds * 1000.0 < least_ms {
            return None;
        }
        let is_firing = self.all.windows(2).any(|pair| Span::new(pair[0], pair[1], at).is_firing());
        // The first windows after a restart also have the records of its pause.
        if is_firing && whole.before.subtask_times.iter().any(|(_, run_ms)| *run_ms < FIRST_WINDOWS_MS) {
            return None;
        }
        let running = f64::from(whole.after.running_subtasks);
        let (busiest, mean) = whole.busy().unzip();
        let source = whole.source().map(|(read, arrived)| {
            // Flink may have served the same counters twice.
            let latest = recent.source().filter(|_| recent.seconds >= 1.0).unwrap_or((read, arrived));
            let lag = whole.after.lag_records.map(|lag| lag as f64);
            let lags = [whole.before, recent.before, whole.after].map(|it| it.lag_records);
            let has_lag_risen = lags[0] < lags[1] && lags[1] < lags[2];
            let least_lag = self.all.iter().filter_map(|reading| reading.vertices[at].lag_records).min();
            let has_lagged_throughout = least_lag.is_some_and(|lag| lag as f64 > LEAST_LAG_SECONDS * read);
            SourceLoad {
                read: [read, latest.0],
                arrived: [arrived, latest.1],
                lag,
                has_lag_risen,
                has_lagged_throughout,
            }
        });
        let from_inputs = whole.rate(|it| it.records_read.filter(|_| !it.inputs.is_empty()));
        Some(Load {
            rate: from_inputs.unwrap_or(0.0) + source.map_or(0.0, |source| source.read[0]),
            written: whole.rate(|it| it.records_written).unwrap_or(0.0),
            busiest,
            mean_busy: mean.unwrap_or(0.0),
            backpressured: whole.rate(|it| it.backpressured_ms).map_or(0.0, |ms| ms / 1000.0 / running),
            source,
            is_stalled: Span::new(previous, last, at).is_busy_without_records(),
            is_blocked: Span::new(self.half, last, at).is_busy_without_records(),
            emitted: whole.rate(|it| it.emitted_records).unwrap_or(0.0),
            is_firing,
            has_slowed: !is_firing
                && recent.busy().is_some_and(|(busiest, _)| busiest >= BLOCKED)
                && recent.capacity() < whole.capacity().map(|mean| SLOWED * mean),
            turn: None,
        })
    }
}
