//! Models a streaming job: each source receives `rate` records a second, and the slowest operator backpressures all
//! sources. `recordings` checks that each kind of operator reports the same metrics as on a real Flink.

mod operator;

use std::collections::{BTreeMap, BTreeSet};

use records::progress::Reading;
use records::record::{Autoscale, Baseline};
use records::scaling::{Autoscaler, Conditions, Outcome};

use self::operator::Step;
pub(crate) use self::operator::{Operator, Work};

/// The time between two readings of the job's metrics.
const STEP_SECONDS: u32 = 10;
/// How long a restart stops the job.
const PAUSE_SECONDS: f64 = 20.0;

/// The indexes of the operators of [`Stream::pipeline`].
pub(crate) const SOURCE: usize = 0;
pub(crate) const ENRICH: usize = 1;
pub(crate) const SINK: usize = 2;

/// The parameters of [`Stream::pipeline`].
pub(crate) struct Pipeline {
    pub enrich_parallelism: u32,
    pub records_per_second: f64,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Rescale {
    /// The job's slots after the rescale.
    pub slots: u32,
    pub reason: String,
}

pub(crate) struct Stream {
    pub operators: Vec<Operator>,
    /// The records that each source receives in a second.
    pub rate: f64,
    /// The records that wait to be read.
    pub lag: f64,
    /// The most records that a source reads in a second.
    pub throttle: f64,
    pub policy: Autoscale,
    /// The operators whose parallelism the program has fixed.
    pub fixed: BTreeSet<String>,
    /// The slots that are released together, which are those of one TaskManager.
    pub slots_per_step: u32,
    /// The most slots that a rescale can get.
    pub available_slots: u32,
    pub rescales: Vec<Rescale>,
    /// What the autoscaler made of the last reading. `None` if it could not judge the job.
    pub outcome: Option<Outcome>,
    /// The lag that a source reports, which is the lag at its last fetch.
    fetched_lag: f64,
    /// The throughput of each operator before its last growth, by which the autoscaler judges whether the growth helped.
    pub baselines: BTreeMap<String, Baseline>,
    autoscaler: Autoscaler,
    reading: Reading,
}

impl Stream {
    pub(crate) fn new(operators: Vec<Operator>, rate: f64) -> Self {
        let mut policy = Autoscale::default();
        policy.max_parallelism = 24;

        Self {
            operators,
            rate,
            lag: 0.0,
            fetched_lag: 0.0,
            throttle: f64::INFINITY,
            policy,
            fixed: BTreeSet::new(),
            slots_per_step: 1,
            available_slots: u32::MAX,
            rescales: Vec::new(),
            outcome: None,
            baselines: BTreeMap::new(),
            autoscaler: Autoscaler::default(),
            reading: Reading::default(),
        }
    }

    /// Returns a job with a fast source, a keyed operator `enrich` and a fast sink. Each subtask of `enrich`
    /// processes 20 records a second.
    pub(crate) fn pipeline(
        Pipeline { enrich_parallelism: parallelism, records_per_second: rate }: Pipeline,
    ) -> Self {
        let enrich =
            Operator { parallelism, key_groups: Some(720), ..Operator::new("enrich", &[SOURCE], 20.0) };
        Self::new(
            vec![Operator::new("source", &[], 1e5), enrich, Operator::new("sink", &[ENRICH], 1e5)],
            rate,
        )
    }

    pub(crate) fn parallelism(&self) -> Vec<u32> {
        self.operators.iter().map(|operator| operator.parallelism).collect()
    }

    /// Returns the job's slot count after each rescale so far.
    pub(crate) fn slots_after_each_rescale(&self) -> Vec<u32> {
        self.rescales.iter().map(|rescale| rescale.slots).collect()
    }

    /// Returns the autoscaler's explanation of what limits the job, or an empty string.
    pub(crate) fn reported_limit(&self) -> String {
        self.outcome.as_ref().and_then(|outcome| outcome.limit.clone()).unwrap_or_default()
    }

    /// Restarts the tasks, whose counters then begin at zero.
    pub(crate) fn restart(&mut self) {
        self.lag += self.rate * PAUSE_SECONDS;
        self.reading.now_ms += (PAUSE_SECONDS * 1000.0) as u64;
        self.reading.vertices.clear();
    }

    /// Runs the job while the JobManager keeps reporting the same times for the first subtask of `enrich`.
    pub(crate) fn run_secs_with_a_frozen_subtask(&mut self, seconds: u64) {
        let mut frozen = None;
        self.run_secs_with(seconds, |reading| {
            let times = &mut reading.vertices[ENRICH].subtask_times[0];
            match frozen {
                Some(first) => *times = first,
                None => frozen = Some(*times),
            }
        });
    }

    pub(crate) fn run_secs(&mut self, seconds: u64) {
        self.run_secs_with(seconds, |_| {});
    }

    /// Runs the job with the autoscaler. `distort` edits each reading before the autoscaler sees it.
    pub(crate) fn run_secs_with(&mut self, seconds: u64, mut distort: impl FnMut(&mut Reading)) {
        let end_ms = self.reading.now_ms + seconds * 1000;
        while self.reading.now_ms < end_ms {
            let mut reading = self.advance();
            distort(&mut reading);
            let (policy, fixed, baselines) = (&self.policy, &self.fixed, &self.baselines);
            let (slots_per_step, now_ms) = (self.slots_per_step, reading.now_ms);
            self.outcome = self
                .autoscaler
                .observe(&reading, Conditions { policy, fixed, baselines, slots_per_step, now_ms });
            let Some(outcome) = self.outcome.clone() else { continue };
            self.baselines = outcome.baselines;
            let granted = outcome.proposal.map(|proposal| proposal.within(self.available_slots));
            if let Some(granted) = granted.filter(|granted| granted.changes().next().is_some()) {
                granted.note_baselines(&mut self.baselines, now_ms);
                self.operators
                    .iter_mut()
                    .zip(&granted.parallelism)
                    .for_each(|(operator, to)| operator.parallelism = *to);
                self.rescales.push(Rescale { slots: granted.slots(), reason: granted.reason() });
                self.restart();
            }
        }
    }

    /// Returns the records that each operator reads for each record of a source.
    pub(crate) fn volumes(&self) -> Vec<f64> {
        let mut volumes: Vec<f64> = Vec::new();
        for operator in &self.operators {
            let inputs =
                operator.inputs.iter().map(|index| volumes[*index] * self.operators[*index].selectivity);
            volumes.push(if operator.inputs.is_empty() && operator.work != Work::Ended {
                1.0
            } else {
                inputs.sum()
            });
        }
        volumes
    }

    /// Returns, for each operator, the highest source rate that it can sustain.
    pub(crate) fn limits(&self) -> Vec<f64> {
        let limit = |(operator, volume): (&Operator, f64)| {
            if volume > 0.0 { operator.throughput() / volume } else { f64::INFINITY }
        };
        self.operators.iter().zip(self.volumes()).map(limit).collect()
    }

    /// True if the lag would not grow at this rate and the current parallelism.
    pub(crate) fn keeps_up(&self, rate: f64) -> bool {
        let mut copy = Self::new(self.operators.clone(), rate);
        // All bursts and waves repeat after this many readings.
        const CYCLE: usize = 85;
        let mut backlog_after_a_cycle = || {
            for _ in 0..CYCLE {
                copy.advance();
            }
            copy.lag + copy.operators.iter().map(|operator| operator.firing).sum::<f64>()
        };
        let earlier = backlog_after_a_cycle();
        let later = backlog_after_a_cycle();
        // Two seconds of input are tolerated.
        later <= earlier + 2.0 * rate
    }

    /// Runs the job until its next reading, without an autoscaler.
    pub(crate) fn advance(&mut self) -> Reading {
        if self.reading.vertices.is_empty() {
            self.reading.vertices =
                self.operators.iter().map(|operator| operator.vertex(&self.operators)).collect();
        }
        let (volumes, mut steps) = (self.volumes(), vec![Step::default(); self.operators.len()]);
        for _ in 0..STEP_SECONDS {
            self.tick(&volumes, &mut steps);
        }
        self.reading.is_running = true;
        for ((operator, vertex), step) in self.operators.iter().zip(&mut self.reading.vertices).zip(steps) {
            operator.report(vertex, step, self.fetched_lag);
        }
        self.reading.clone()
    }

    /// Runs the job for a second.
    fn tick(&mut self, volumes: &[f64], steps: &mut [Step]) {
        self.reading.now_ms += 1000;
        let second = self.reading.now_ms / 1000;
        // Find how many records each source reads in this second, and which operator limits that, if any.
        let (mut read, mut slowest) = (self.throttle.min(self.rate + self.lag), None);
        for (index, operator) in self.operators.iter().enumerate().filter(|(index, _)| volumes[*index] > 0.0)
        {
            let limit = operator.intake(second) / volumes[index];
            if limit < read {
                read = limit;
                slowest = Some(index);
            }
        }
        self.lag += self.rate - read;
        if read > 0.0 {
            self.fetched_lag = self.lag;
        }
        // All sources read in step, as if their watermarks were aligned. The wait shows as backpressure on the others.
        let mut is_held_up: Vec<_> = (0..steps.len())
            .map(|index| {
                slowest.is_some_and(|slowest| slowest != index) && self.operators[index].inputs.is_empty()
            })
            .collect();
        // Backpressure spreads from the slowest operator to its inputs, so go from the sinks to the sources.
        for (index, operator) in self.operators.iter_mut().enumerate().rev() {
            let busy = operator.process(read * volumes[index], second, &mut steps[index]);
            steps[index].backpressured += if is_held_up[index] { 1.0 - busy } else { 0.0 };
            if is_held_up[index] || slowest == Some(index) {
                operator.inputs.iter().for_each(|input| is_held_up[*input] = true);
            }
        }
    }
}
