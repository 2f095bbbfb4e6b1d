//! Models one operator: how many records it processes, and which metrics Flink reports for it.

use records::progress::VertexReading;

use super::STEP_SECONDS;

/// The busy share of a task that only forwards records.
const LOOKS_IDLE: f64 = 0.02;
/// The number of records that fit into a task's network buffers while it reads none.
const NETWORK_BUFFERS: f64 = 70.0;
/// A task that is overloaded by timers reads its input in waves of this period.
const WAVE_SECONDS: u64 = 34;
/// The amplitude of those waves, as a share of the throughput.
const WAVE_AMPLITUDE: f64 = 0.4;

/// Where an operator works, which decides what Flink reports as its busy time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Work {
    InTask,
    /// In the fetcher of a source, whose task always looks idle.
    Fetches,
    /// In asynchronous requests. The task looks idle until their queue is full.
    Requests,
    /// In timers. They count as busy time, and an overloaded task takes its records in waves.
    Timers,
    /// When its windows fire, with this many seconds between them. It takes no records meanwhile, and has its own sink.
    Windows(u64),
    /// A source that has read all of its input. It looks busy until the next checkpoint.
    Ended,
    /// A source with one split and no lag metric. Every subtask but the first has ended.
    OneSplit,
}

#[derive(Debug, Clone)]
pub(crate) struct Operator {
    pub id: String,
    /// The indexes of the operators that it reads from. A source has none.
    pub inputs: Vec<usize>,
    pub parallelism: u32,
    /// The records that one subtask processes in a second.
    pub capacity: f64,
    /// The records that it writes for each that it reads.
    pub selectivity: f64,
    pub key_groups: Option<u32>,
    pub partitions: Option<u32>,
    /// True if its inputs are forward connections.
    pub is_forward: bool,
    /// The share of the records that belongs to one hot key.
    pub hot_share: f64,
    /// The records a second that all subtasks together can process.
    pub shared_limit: f64,
    /// How many times slower a subtask is when it is always busy than when it is idle.
    pub contention: f64,
    pub work: Work,
    /// Its slot sharing group.
    pub sharing_group: u8,
    /// The records in its network buffers.
    pub buffered: f64,
    /// The records in its open windows.
    pub collected: f64,
    /// The records in the windows that are firing.
    pub firing: f64,
    /// True if it has taken all the records that it could in the last second.
    pub is_saturated: bool,
}

/// What an operator has done between two readings. The times are seconds of its busiest subtask.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Step {
    read: f64,
    written: f64,
    busy: f64,
    pub backpressured: f64,
}

impl Operator {
    /// Returns an operator with one subtask, which processes `capacity` records a second.
    pub(crate) fn new(id: &str, inputs: &[usize], capacity: f64) -> Self {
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
            sharing_group: 0,
            buffered: 0.0,
            collected: 0.0,
            firing: 0.0,
            is_saturated: false,
        }
    }

    /// Returns the share of all records that the busiest subtask gets.
    fn busiest_share(&self) -> f64 {
        if self.work == Work::OneSplit {
            return 1.0;
        }
        let parts = self.partitions.or(self.key_groups).unwrap_or(self.parallelism);
        self.hot_share
            + (1.0 - self.hot_share) * f64::from(parts.div_ceil(self.parallelism)) / f64::from(parts)
    }

    /// Returns the most records that all subtasks together process in a second.
    pub(crate) fn throughput(&self) -> f64 {
        (self.capacity / self.busiest_share()).min(self.shared_limit)
    }

    /// Returns the most records that it takes in this second.
    pub(super) fn intake(&self, second: u64) -> f64 {
        match self.work {
            Work::Windows(_) if self.firing > self.throughput() => (NETWORK_BUFFERS - self.buffered).max(0.0),
            Work::Windows(_) => f64::INFINITY,
            Work::Timers if self.is_saturated => {
                let is_crest = second % WAVE_SECONDS < WAVE_SECONDS / 2;
                self.throughput() * if is_crest { 1.0 + WAVE_AMPLITUDE } else { 1.0 - WAVE_AMPLITUDE }
            }
            _ => self.throughput(),
        }
    }

    /// Takes the records of one second, and returns the busy time of its busiest subtask.
    pub(super) fn process(&mut self, records: f64, second: u64, step: &mut Step) -> f64 {
        self.is_saturated = records >= 0.999 * self.intake(second);
        // `read` records are taken from the input, and `done` are processed. They differ only for windows.
        let (mut read, mut done) = (records, records);
        if let Work::Windows(period) = self.work {
            done = self.firing.min(self.throughput());
            self.firing -= done;
            self.buffered += records;
            read = if self.firing > 0.0 { 0.0 } else { std::mem::take(&mut self.buffered) };
            self.collected += read;
            if second.is_multiple_of(period) {
                self.firing += std::mem::take(&mut self.collected);
            }
        }
        let load = if self.is_saturated { 1.0 } else { (done / self.throughput()).min(1.0) };
        let busy = match self.work {
            Work::Ended => 1.0,
            Work::Requests if self.is_saturated => 1.0,
            Work::Fetches | Work::Requests => LOOKS_IDLE,
            // With contention, the busy time grows faster than the load, and reaches 1 at full load.
            _ => load * (1.0 + (self.contention - 1.0) * load) / self.contention,
        };
        step.read += read;
        step.written += done * self.selectivity;
        step.busy += busy;
        busy
    }

    /// Adds a step to the counters. The first subtask is the busiest.
    pub(super) fn report(&self, vertex: &mut VertexReading, step: Step, lag: f64) {
        let add = |counter: &mut Option<f64>, count: f64| *counter.get_or_insert(0.0) += count;
        let (is_bounded, seconds) =
            (matches!(self.work, Work::Ended | Work::OneSplit), f64::from(STEP_SECONDS));
        add(&mut vertex.records_read, if self.inputs.is_empty() { 0.0 } else { step.read });
        add(
            &mut vertex.records_written,
            if matches!(self.work, Work::Windows(_)) { 0.0 } else { step.written },
        );
        if vertex.is_keyed {
            add(&mut vertex.emitted_records, step.written);
        }
        if self.inputs.is_empty() {
            add(&mut vertex.source_records, step.read);
            vertex.lag_records = (!is_bounded).then_some(lag as u64);
        }
        // The load of each other subtask, relative to that of the busiest.
        let relative_load = (1.0 / self.busiest_share() - 1.0) / f64::from(self.parallelism - 1);
        for (subtask, (busy_ms, run_ms)) in vertex.subtask_times.iter_mut().enumerate() {
            let part = if subtask == 0 { 1.0 } else { relative_load };
            let has_ended = is_bounded && subtask > 0;
            let (busy, backpressured) =
                if has_ended { (seconds, 0.0) } else { (step.busy * part, step.backpressured) };
            *busy_ms += busy * 1000.0;
            *run_ms += seconds * 1000.0;
            vertex.subtask_records[subtask] += step.written * self.busiest_share() * part;
            add(&mut vertex.busy_ms, busy * 1000.0);
            add(&mut vertex.backpressured_ms, backpressured * 1000.0);
            add(&mut vertex.idle_ms, (seconds - busy - backpressured) * 1000.0);
        }
    }

    /// Returns the operator's vertex as Flink reports it after a start, before anything is counted.
    pub(super) fn vertex(&self, all: &[Self]) -> VertexReading {
        let inputs: Vec<_> = self.inputs.iter().map(|at| all[*at].id.clone()).collect();
        VertexReading {
            id: self.id.clone(),
            name: self.id.clone(),
            forward_inputs: if self.is_forward { inputs.clone() } else { Vec::new() },
            inputs,
            is_keyed: self.key_groups.is_some(),
            parallelism: self.parallelism,
            max_parallelism: self.key_groups.unwrap_or(128),
            partitions: self.partitions,
            running_subtasks: self.parallelism,
            subtask_times: vec![(0.0, 0.0); self.parallelism as usize],
            subtask_records: vec![0.0; self.parallelism as usize],
            sharing_group: self.sharing_group.to_string(),
            has_read_all: self.work == Work::Ended,
            ..VertexReading::default()
        }
    }
}
