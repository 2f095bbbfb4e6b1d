//! Derives rates from successive readings, and finds the job's bottleneck.
//!
//! It uses Flink's counters, because Flink's own rates trail by a minute. A JobManager's counters are up to 10 seconds
//! old, so the time between two readings is taken from the counters too.

use std::collections::VecDeque;

use super::reading::{Reading, VertexReading};
use super::sample::{OperatorSample, Sample, Totals};

/// Flink adds to the idle time of a task only every 5 seconds, so a shorter window would show idle tasks as busy.
const WINDOW_MS: u64 = 25_000;
/// The share of time from which a vertex counts as backpressured, and as busy.
const BACKPRESSURED: f64 = 0.3;
const BUSY: f64 = 0.8;

/// The recent readings of one job.
#[derive(Debug, Default)]
pub struct Meter {
    earlier: VecDeque<Reading>,
}

impl Meter {
    /// Returns the sample for a reading that was taken at `at_ms`.
    pub fn measure(&mut self, reading: &Reading, at_ms: u64) -> Sample {
        self.earlier
            .retain(|earlier| earlier.restarts == reading.restarts && earlier.now_ms < reading.now_ms);
        while self.earlier.get(1).is_some_and(|next| reading.now_ms - next.now_ms >= WINDOW_MS) {
            self.earlier.pop_front();
        }
        let mut operators = Vec::new();
        let (mut sources, mut sinks) = (Vec::new(), Vec::new());
        for (at, vertex) in reading.vertices.iter().enumerate() {
            let rates = self.earlier.iter().find_map(|earlier| {
                Rates::between(earlier.vertices.get(at)?, vertex, reading.now_ms - earlier.now_ms)
            });
            let rates = rates.unwrap_or_default();
            let is_last = !reading.vertices.iter().any(|other| other.inputs.contains(&vertex.id));
            if vertex.state != "FINISHED" {
                if vertex.source_records.is_some() {
                    sources.push(rates.source);
                } else if vertex.inputs.is_empty() {
                    sources.push(rates.written.filter(|_| !is_last));
                }
                if vertex.sink_records.is_some() {
                    sinks.push(rates.sink);
                }
            }
            operators.push(operator(vertex, &rates, is_last, reading.now_ms));
        }
        if let Some(at) = bottleneck(&operators) {
            operators[at].is_bottleneck = true;
        }
        self.earlier.push_back(reading.clone());
        let (checkpoints, all) = (&reading.checkpoints, || operators.iter());
        let totals = Totals {
            at: at_ms,
            records_in_per_second: total(&sources),
            records_out_per_second: total(&sinks),
            lag_records: all().filter_map(|operator| operator.lag_records).reduce(u64::saturating_add),
            watermark_delay_ms: all().filter_map(|operator| operator.watermark_delay_ms).max(),
            busy: all().filter_map(|operator| operator.busy).reduce(f64::max),
            backpressured: all().filter_map(|operator| operator.backpressured).reduce(f64::max),
            checkpoint_age_ms: checkpoints.completed_at_ms.map(|at_ms| reading.now_ms.saturating_sub(at_ms)),
            checkpoint_size_bytes: checkpoints.size_bytes,
            checkpoint_duration_ms: checkpoints.duration_ms,
            failed_checkpoints: checkpoints.failed,
            restarts: reading.restarts,
            slots: None,
            needed_slots: None,
        };
        Sample { totals, operators, autoscaler: None }
    }
}

/// Records per second, and shares of time.
#[derive(Default)]
struct Rates {
    read: Option<f64>,
    written: Option<f64>,
    source: Option<f64>,
    sink: Option<f64>,
    busy: Option<f64>,
    backpressured: Option<f64>,
}

impl Rates {
    /// Returns `None` unless the same subtasks have run from one reading to the other.
    fn between(before: &VertexReading, after: &VertexReading, wall_ms: u64) -> Option<Self> {
        let subtasks = f64::from(after.running_subtasks);
        if before.id != after.id || before.running_subtasks != after.running_subtasks || subtasks == 0.0 {
            return None;
        }
        let growth = |counter: fn(&VertexReading) -> Option<f64>| Some(counter(after)? - counter(before)?);
        let run_ms = growth(|vertex| Some(vertex.busy_ms? + vertex.idle_ms? + vertex.backpressured_ms?));
        let run_ms = run_ms.unwrap_or(wall_ms as f64 * subtasks);
        let rate = |counter| growth(counter).map(|records| rounded(records * 1000.0 * subtasks / run_ms));
        let share = |counter| growth(counter).map(|ms| rounded((ms / run_ms).clamp(0.0, 1.0)));
        let rates = Self {
            read: Some(rate(|vertex| vertex.records_read)?),
            written: rate(|vertex| vertex.records_written),
            source: rate(|vertex| vertex.source_records),
            sink: rate(|vertex| vertex.sink_records),
            busy: share(|vertex| vertex.busy_ms)
                .map(|busy| if after.only_waits_since(before) { 0.0 } else { busy }),
            backpressured: share(|vertex| vertex.backpressured_ms),
        };
        let is_valid = |rate: &f64| rate.is_finite() && *rate >= 0.0;
        (run_ms > 0.0 && [rates.read, rates.written, rates.source, rates.sink].iter().flatten().all(is_valid))
            .then_some(rates)
    }
}

fn operator(vertex: &VertexReading, rates: &Rates, is_last: bool, now_ms: u64) -> OperatorSample {
    // Some sources and sinks also count their records as the task's own, and others do not.
    let plus = |network: Option<f64>, outside: Option<f64>| Some(rounded(network? + outside.unwrap_or(0.0)));
    OperatorSample {
        id: vertex.id.clone(),
        name: vertex.name.clone(),
        inputs: vertex.inputs.clone(),
        parallelism: vertex.parallelism,
        needed_parallelism: None,
        state: vertex.state.clone(),
        records_in_per_second: if vertex.inputs.is_empty() {
            rates.source
        } else {
            plus(rates.read, rates.source)
        },
        records_out_per_second: if is_last {
            rates.sink.or(rates.written)
        } else {
            plus(rates.written, rates.sink)
        },
        lag_records: vertex.lag_records,
        watermark_delay_ms: vertex.watermark_ms.map(|watermark_ms| now_ms.saturating_sub(watermark_ms)),
        busy: rates.busy,
        backpressured: rates.backpressured,
        is_bottleneck: false,
    }
}

/// Returns the vertex that holds up its inputs without being held up, or else the busiest if it is nearly always busy.
/// The first rule also finds a vertex with one hot key, whose mean busy time is low.
fn bottleneck(operators: &[OperatorSample]) -> Option<usize> {
    let is_held_up = |operator: &OperatorSample| operator.backpressured >= Some(BACKPRESSURED);
    let holds_up = |operator: &OperatorSample| {
        !is_held_up(operator)
            && operators.iter().any(|input| is_held_up(input) && operator.inputs.contains(&input.id))
    };
    let busiest = |selects: &dyn Fn(&OperatorSample) -> bool| {
        let selected = operators.iter().enumerate().filter(|(_, operator)| selects(operator));
        let busy = selected.filter_map(|(at, operator)| Some((at, operator.busy?)));
        busy.max_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(at, _)| at)
    };
    busiest(&holds_up).or_else(|| busiest(&|operator| operator.busy >= Some(BUSY)))
}

/// A sum that lacks a part would look like a drop in throughput.
fn total(rates: &[Option<f64>]) -> Option<f64> {
    rates.iter().copied().sum::<Option<f64>>().filter(|_| !rates.is_empty()).map(rounded)
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
