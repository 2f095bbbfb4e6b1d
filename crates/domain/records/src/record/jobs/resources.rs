//! Describes what a job takes of its node, what a node offers, and what an attempt has used.

use std::fmt;

use cluster_clock::{Deadline, Now, TOLERANCE_MS};
use kv_types::Revision;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job::{Job, JobOwner};
use crate::record::{Cpus, Memory, Node};
use crate::stored::{UnknownFields, is_default};

/// Amounts of slots, memory and CPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Resources {
    /// The number of slots.
    pub slots: u64,
    /// The memory, in bytes.
    pub memory_bytes: u64,
    /// The CPUs, in thousandths.
    pub cpu_millis: u64,
}

impl Resources {
    /// Creates the amounts.
    pub const fn new(slots: u64, memory_bytes: u64, cpu_millis: u64) -> Self {
        Self { slots, memory_bytes, cpu_millis }
    }

    pub(crate) fn amounts(self) -> [u64; 3] {
        [self.slots, self.memory_bytes, self.cpu_millis]
    }

    fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        let (memory, cpu) =
            (combine(self.memory_bytes, other.memory_bytes), combine(self.cpu_millis, other.cpu_millis));
        Self::new(combine(self.slots, other.slots), memory, cpu)
    }

    /// Adds each amount.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }

    /// Subtracts each amount, down to 0.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    /// True if no amount exceeds that of `capacity`.
    pub fn fits_in(self, capacity: Self) -> bool {
        self.minus(capacity) == Self::default()
    }
}

/// Lists the amounts that are not 0, such as `2 slots, 1GiB of memory`.
impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = [
            format!("{} slot{}", self.slots, if self.slots == 1 { "" } else { "s" }),
            format!("{} of memory", Memory::from_bytes(self.memory_bytes)),
            format!(
                "{} CPU{}",
                Cpus::from_millis(self.cpu_millis),
                if self.cpu_millis == 1000 { "" } else { "s" }
            ),
        ];
        let listed: Vec<_> =
            texts.into_iter().zip(self.amounts()).filter(|(_, it)| *it > 0).map(|it| it.0).collect();
        f.write_str(&if listed.is_empty() { "nothing".to_owned() } else { listed.join(", ") })
    }
}

/// What a node offers to jobs besides its slots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    /// The memory of all jobs together.
    pub memory_bytes: u64,
    /// The CPUs of all jobs together, in thousandths.
    pub cpu_millis: u64,
    /// The most memory of one job: `engine.process.limits.memory`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_memory_bytes: Option<u64>,
    /// How the node enforces a job's limits.
    pub enforcement: Enforcement,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Offer {
    pub(in crate::record) fn has_nothing_to_store(&self) -> bool {
        *self == Self::default() && self.extra.is_empty()
    }
}

/// How a node enforces the limits of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Enforcement {
    /// `cgroup-v2`, `cgroup-v1` or `sampling`.
    pub memory: String,
    /// `cgroup-v2`, `cgroup-v1` or `none`.
    pub cpu: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

impl fmt::Display for Enforcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { memory, cpu, .. } = self;
        if memory == cpu { f.write_str(memory) } else { write!(f, "memory={memory},cpu={cpu}") }
    }
}

/// What the processes of one attempt have used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Usage {
    /// The most memory at one time, in bytes. Absent if it is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub peak_memory_bytes: Option<u64>,
    /// The CPU time in user and kernel mode, in milliseconds. Absent if it is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_time_ms: Option<u64>,
}

impl Node {
    /// Returns what the jobs on this node may take together.
    pub fn capacity(&self) -> Resources {
        Resources::new(self.slots.into(), self.offer.memory_bytes, self.offer.cpu_millis)
    }
}

impl JobOwner {
    /// Returns what the job takes of its owner's node.
    pub fn demand(&self) -> Resources {
        Resources::new(self.slots.into(), self.memory_bytes, self.cpu_millis)
    }

    pub(crate) fn new(node: String, incarnation: Revision, work_dir: Option<String>, job: &Job) -> Self {
        let Resources { memory_bytes, cpu_millis, .. } = job.demand();
        Self {
            node,
            incarnation,
            slots: job.spec.slots(),
            work_dir,
            memory_bytes,
            cpu_millis,
            ..Self::default()
        }
    }
}

impl Job {
    /// Returns what the job takes of its node. What its run does not state counts as 0.
    pub fn demand(&self) -> Resources {
        if let Some(application) = self.application() {
            return *application.job_manager;
        }
        let options = &self.options;
        let (memory, cpus) = (options.memory.map_or(0, Memory::bytes), options.cpus.map_or(0, Cpus::millis));
        Resources::new(self.spec.slots().into(), memory, cpus)
    }

    /// Starts the job's time limit, unless it has none or an earlier attempt has started it.
    pub fn start_time_limit(&mut self, now: impl Into<Now>) {
        let now = now.into();
        let Some(limit) = self.options.time_limit else { return };
        let deadline = self.time_limit(now).unwrap_or_else(|| now.after(limit.millis()));
        self.deadline_ms = Some(deadline.date_ms);
        self.steady_deadline_ms = deadline.steady_ms;
    }

    /// Returns the end of the job's time limit, once main() has started. A limit whose stored end cannot be right
    /// starts again `now`.
    pub fn time_limit(&self, now: Now) -> Option<Deadline> {
        let stored = Deadline { date_ms: self.deadline_ms?, steady_ms: self.steady_deadline_ms };
        let (Some(limit), Some(_)) = (self.options.time_limit, now.steady_ms) else { return Some(stored) };
        let (left_ms, limit_ms) = (stored.left_ms(now), limit.millis());
        // A process without steady time has dated it by a wrong clock, or a restore from etcd's format has reset steady time.
        let starts_later = left_ms > limit_ms.saturating_add(TOLERANCE_MS);
        let starts_before_admission = stored.steady_ms.is_none()
            && stored.date_ms.saturating_add(TOLERANCE_MS) < self.admitted_at_ms.saturating_add(limit_ms);
        Some(match stored.steady_ms {
            _ if starts_later || starts_before_admission => now.after(limit_ms),
            Some(_) => stored,
            None => Deadline { steady_ms: now.after(left_ms).steady_ms, ..stored },
        })
    }

    /// Records what the attempt of `epoch` has used, if that is the last one.
    pub(crate) fn note_usage(&mut self, epoch: Revision, usage: Usage) {
        let (Some(first), Some(last)) = (self.attempts.first(), self.attempts.last()) else { return };
        if last.epoch == epoch && !is_default(&usage) {
            self.usage = self.usage.split_off(&first.number);
            self.usage.insert(last.number, usage.into());
        }
    }
}
