//! Models a streaming job: each source gets `rate` records a second, and the slowest operator holds up all of them.

use std::collections::{BTreeMap, BTreeSet};

use records::progress::{Reading, VertexReading};
use records::record::{Autoscale, Baseline};
use records::scaling::{Autoscaler, Conditions, Outcome};

const STEP_SECONDS: f64 = 10.0;
const PAUSE_SECONDS: f64 = 20.0;

/// Where an operator works, which decides what Flink reports as its busy time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Work {
    InTask,
    /// In the fetcher of a source, whose task always looks idle.
    Fetches,
    /// In asynchronous requests. The task looks idle until their queue is full.
    Requests,
}

#[derive(Debug, Clone)]
pub struct Operator {
    pub id: String,
    pub inputs: Vec<usize>,
    pub parallelism: u32,
    /// The records that one subtask processes in a second.
    pub capacity: f64,
    /// The records that it writes for each that it reads.
    pub selectivity: f64,
    pub key_groups: Option<u32>,
    pub partitions: Option<u32>,
    pub is_forward: bool,
    /// The share of the records that has one key.
    pub hot_share: f64,
    /// The records a second that all subtasks together can process.
    pub shared_limit: f64,
    /// How many times slower a subtask is when it is always busy than when it is idle.
    pub contention: f64,
    pub work: Work,
}

impl Operator {
    pub fn new(id: &str, inputs: &[usize], capacity: f64) -> Self {
        Self {
            id: id.into(),
            inputs: inputs.into(),
            parallelism: 1,
            capacity,
            selectivity: 1.0,
            key_groups: None,
            partitions: None,
            is_forward: false,
            hot_share: 0.0,
            shared_limit: f64::INFINITY,
            contention: 1.0,
            work: Work::InTask,
        }
    }

    fn busiest_share(&self) -> f64 {
        let parts = self.partitions.or(self.key_groups).unwrap_or(self.parallelism);
        self.hot_share
            + (1.0 - self.hot_share) * f64::from(parts.div_ceil(self.parallelism)) / f64::from(parts)
    }

    fn throughput(&self) -> f64 {
        (self.capacity / self.busiest_share()).min(self.shared_limit)
    }

    /// Returns the busy time of each subtask. The first is the busiest.
    fn busy(&self, rate: f64) -> Vec<f64> {
        let load = if self.throughput() > 0.0 { rate / self.throughput() } else { 1.0 };
        let busiest = match self.work {
            Work::InTask => load * (1.0 + (self.contention - 1.0) * load) / self.contention,
            Work::Requests if load > 0.999 => 1.0,
            Work::Fetches | Work::Requests => 0.01,
        };
        let others = (1.0 / self.busiest_share() - 1.0) / f64::from(self.parallelism - 1);
        (0..self.parallelism).map(|subtask| if subtask == 0 { busiest } else { busiest * others }).collect()
    }
}

pub struct Stream {
    pub operators: Vec<Operator>,
    pub rate: f64,
    pub lag: f64,
    /// The most records that a source reads in a second.
    pub throttle: f64,
    pub policy: Autoscale,
    pub fixed: BTreeSet<String>,
    pub slots_per_step: u32,
    pub available_slots: u32,
    /// The slots and the reason of each rescale.
    pub rescales: Vec<(u32, String)>,
    pub outcome: Option<Outcome>,
    baselines: BTreeMap<String, Baseline>,
    autoscaler: Autoscaler,
    reading: Reading,
}

impl Stream {
    pub fn new(operators: Vec<Operator>, rate: f64) -> Self {
        let mut policy = Autoscale::default();
        policy.max_parallelism = 24;
        let (fixed, rescales, baselines, autoscaler, reading) = Default::default();
        Self {
            operators,
            rate,
            lag: 0.0,
            throttle: f64::INFINITY,
            policy,
            fixed,
            slots_per_step: 1,
            available_slots: u32::MAX,
            rescales,
            outcome: None,
            baselines,
            autoscaler,
            reading,
        }
    }

    /// A fast source, a keyed operator of 20 records a second and this parallelism, and a fast sink.
    pub fn pipeline(parallelism: u32, rate: f64) -> Self {
        let enrich = Operator { parallelism, key_groups: Some(720), ..Operator::new("enrich", &[0], 20.0) };
        Self::new(vec![Operator::new("source", &[], 1e5), enrich, Operator::new("sink", &[1], 1e5)], rate)
    }

    pub fn parallelism(&self) -> Vec<u32> {
        self.operators.iter().map(|operator| operator.parallelism).collect()
    }

    pub fn slots(&self) -> Vec<u32> {
        self.rescales.iter().map(|(slots, _)| *slots).collect()
    }

    pub fn limit(&self) -> String {
        self.outcome.as_ref().and_then(|outcome| outcome.limit.clone()).unwrap_or_default()
    }

    /// Restarts the tasks, whose counters then begin at zero.
    pub fn restart(&mut self) {
        self.lag += self.rate * PAUSE_SECONDS;
        self.reading.now_ms += (PAUSE_SECONDS * 1000.0) as u64;
        self.reading.vertices.clear();
    }

    pub fn run(&mut self, seconds: u64) {
        self.run_with(seconds, |_| {});
    }

    /// `distort` changes what Flink reports of each reading.
    pub fn run_with(&mut self, seconds: u64, mut distort: impl FnMut(&mut Reading)) {
        let end_ms = self.reading.now_ms + seconds * 1000;
        while self.reading.now_ms < end_ms {
            self.advance();
            let mut reading = self.reading.clone();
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
                self.operators.iter_mut().zip(&granted.parallelism).for_each(|(it, to)| it.parallelism = *to);
                self.rescales.push((granted.slots(), granted.reason()));
                self.restart();
            }
        }
    }

    /// Returns the records that each operator reads for each record of a source.
    pub fn volumes(&self) -> Vec<f64> {
        let mut volumes: Vec<f64> = Vec::new();
        for operator in &self.operators {
            let inputs = operator.inputs.iter().map(|at| volumes[*at] * self.operators[*at].selectivity);
            volumes.push(if operator.inputs.is_empty() { 1.0 } else { inputs.sum() });
        }
        volumes
    }

    fn advance(&mut self) {
        if self.reading.vertices.is_empty() {
            self.reading.vertices = self.operators.iter().map(|operator| self.vertex(operator)).collect();
        }
        let volumes = self.volumes();
        let limits =
            self.operators.iter().zip(&volumes).map(|(operator, volume)| operator.throughput() / volume);
        let read = limits.fold(self.throttle, f64::min).min(self.rate + self.lag / STEP_SECONDS);
        self.lag = (self.lag + (self.rate - read) * STEP_SECONDS).max(0.0);
        (self.reading.now_ms, self.reading.is_running) = (self.reading.now_ms + 10_000, true);
        let add = |counter: &mut Option<f64>, rate: f64| {
            *counter = Some(counter.unwrap_or(0.0) + rate * STEP_SECONDS)
        };
        for ((operator, vertex), volume) in self.operators.iter().zip(&mut self.reading.vertices).zip(volumes)
        {
            let (rate, is_source) = (read * volume, operator.inputs.is_empty());
            add(&mut vertex.records_read, if is_source { 0.0 } else { rate });
            add(&mut vertex.records_written, rate * operator.selectivity);
            if is_source {
                add(&mut vertex.source_records, rate);
                vertex.lag_records = Some(self.lag as u64);
            }
            for (busy, (busy_ms, run_ms)) in operator.busy(rate).into_iter().zip(&mut vertex.subtask_times) {
                (*busy_ms, *run_ms) = (*busy_ms + busy * 10_000.0, *run_ms + 10_000.0);
                add(&mut vertex.busy_ms, busy * 1000.0);
                add(&mut vertex.idle_ms, (1.0 - busy) * 1000.0);
            }
        }
    }

    fn vertex(&self, operator: &Operator) -> VertexReading {
        let inputs: Vec<_> = operator.inputs.iter().map(|at| self.operators[*at].id.clone()).collect();
        VertexReading {
            id: operator.id.clone(),
            name: operator.id.clone(),
            forward_inputs: if operator.is_forward { inputs.clone() } else { Vec::new() },
            inputs,
            is_keyed: operator.key_groups.is_some(),
            parallelism: operator.parallelism,
            max_parallelism: operator.key_groups.unwrap_or(128),
            partitions: operator.partitions,
            running_subtasks: operator.parallelism,
            subtask_times: vec![(0.0, 0.0); operator.parallelism as usize],
            backpressured_ms: Some(0.0),
            ..VertexReading::default()
        }
    }
}
