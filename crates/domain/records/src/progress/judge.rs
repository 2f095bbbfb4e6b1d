//! Decides from successive samples which problems a job has. docs/jobs/health.md states the rules for users.
//!
//! The default stall timeout is three checkpoint intervals. If recent checkpoints took longer than the
//! interval, their duration and Flink's minimum pause count instead. A job's first checkpoint gets Flink's
//! whole checkpoint timeout. A savepoint does not end a stall.
//!
//! With `execution.checkpointing.interval-during-backlog`, the longer interval counts. If that key is 0, only
//! a checkpoint that hangs or fails is a stall.

use std::collections::VecDeque;

use super::reading::{CheckpointReading, Reading};
use super::sample::Totals;
use crate::record::{Job, ProblemKind, RecentRestarts};

const MIN_STALL_MS: u64 = 30_000;
/// The lag is compared between the first and the last third of this time.
const LAG_WINDOW_MS: u64 = 180_000;
/// A growing lag is a problem from this many seconds of work, until it is below half of that or shrinks.
const LAG_SECONDS: f64 = 60.0;
/// A job that reads nothing is blocked, and not idle, from this share of busy or backpressured time.
pub(crate) const BLOCKED: f64 = 0.9;

/// What earlier samples have shown of one job. Its times are those of a monotonic clock.
#[derive(Debug, Default)]
pub struct Judge {
    checkpoint_id: Option<u64>,
    /// When that checkpoint was first seen, or when the tasks first ran.
    progressed_ms: Option<u64>,
    /// The time since then that does not count, because Flink starts no checkpoint during a savepoint.
    excused_ms: u64,
    observed_ms: u64,
    is_stalled: bool,
    restarts: RecentRestarts,
    lags: VecDeque<(u64, Totals)>,
    /// The parallelism of the vertices during those samples.
    parallelism: Vec<u32>,
    is_lagging: bool,
}

impl Judge {
    /// Continues from the job's record. A problem that an earlier owner has recorded lasts until samples refute it.
    pub fn new(job: &Job, now_ms: u64) -> Self {
        let has = |kind: ProblemKind| job.problems.iter().any(|problem| problem.kind == kind);
        let mut restarts = RecentRestarts::default();
        if has(ProblemKind::Restarts) {
            (0..RecentRestarts::COUNT).for_each(|_| restarts.push(now_ms));
        }
        Self {
            checkpoint_id: job.snapshots.checkpoint.as_ref().map(|checkpoint| checkpoint.id),
            is_stalled: has(ProblemKind::StalledCheckpoints),
            is_lagging: has(ProblemKind::GrowingLag),
            restarts,
            ..Self::default()
        }
    }

    /// Returns the job's problems in the order of their kinds, each with the milliseconds for which it has lasted.
    pub fn observe(
        &mut self,
        reading: &Reading,
        totals: &Totals,
        stall_timeout_ms: Option<u64>,
        now_ms: u64,
    ) -> Vec<(ProblemKind, u64)> {
        (0..reading.new_failures.min(RecentRestarts::COUNT)).for_each(|_| self.restarts.push(now_ms));
        let restart_loop = self.restarts.as_loop().filter(|(_, until_ms)| now_ms < *until_ms);
        // A rescale adds to the lag, and what the lag did before says nothing about the new size.
        let parallelism = Vec::from_iter(reading.vertices.iter().map(|vertex| vertex.parallelism));
        if reading.is_running && parallelism != self.parallelism {
            self.parallelism = parallelism;
            self.lags.clear();
        }
        let began = [
            (ProblemKind::StalledCheckpoints, self.stalled_since(reading, stall_timeout_ms, now_ms)),
            (ProblemKind::Restarts, restart_loop.map(|(since_ms, _)| since_ms)),
            (ProblemKind::GrowingLag, self.lagging_since(totals, now_ms)),
        ];
        began
            .into_iter()
            .filter_map(|(kind, since_ms)| Some((kind, now_ms.saturating_sub(since_ms?))))
            .collect()
    }

    /// Begins the stall timeout again, because checkpoints had to wait for the store. A known stall stays.
    pub fn excuse_outage(&mut self, now_ms: u64) {
        if !self.is_stalled {
            self.progressed_ms = self.progressed_ms.map(|_| now_ms);
            self.excused_ms = 0;
        }
    }

    fn stalled_since(&mut self, reading: &Reading, timeout_ms: Option<u64>, now_ms: u64) -> Option<u64> {
        let checkpoints = &reading.checkpoints;
        let elapsed_ms = now_ms - std::mem::replace(&mut self.observed_ms, now_ms);
        let is_tried = checkpoints.in_progress.is_some() || checkpoints.failure.is_some();
        let is_paused = checkpoints.interval_ms == 0 || (checkpoints.pauses_in_backlog && !is_tried);
        if checkpoints.latest_id > self.checkpoint_id || is_paused {
            self.checkpoint_id = self.checkpoint_id.max(checkpoints.latest_id);
            self.progressed_ms = Some(now_ms);
            self.excused_ms = 0;
            self.is_stalled = false;
        } else if checkpoints.has_failed_stop {
            // The stops of an upgrade follow each other closely, and would hide the stall that makes them fail.
            self.progressed_ms.get_or_insert(now_ms);
            self.excused_ms = 0;
        } else if checkpoints.is_taking_savepoint && !self.is_stalled {
            self.excused_ms += self.progressed_ms.map_or(0, |at_ms| elapsed_ms.min(now_ms - at_ms));
        } else if reading.is_running {
            self.progressed_ms.get_or_insert(now_ms);
        }
        let since_ms = self.progressed_ms.map_or(now_ms, |at_ms| at_ms + self.excused_ms);
        let timeout_ms = timeout_ms.unwrap_or_else(|| default_stall_ms(checkpoints));
        self.is_stalled |= now_ms - since_ms > timeout_ms.saturating_add(checkpoints.cache_ms);
        self.is_stalled.then_some(since_ms)
    }

    fn lagging_since(&mut self, totals: &Totals, now_ms: u64) -> Option<u64> {
        // Restarting tasks have no rates, and say nothing about the lag.
        if totals.records_in_per_second.is_some() {
            self.lags.push_back((now_ms, totals.clone()));
        }
        while self.lags.get(1).is_some_and(|(at_ms, _)| now_ms - at_ms >= LAG_WINDOW_MS) {
            self.lags.pop_front();
        }
        let since_ms = self.lags.front().map_or(now_ms, |(at_ms, _)| *at_ms);
        let Some(rate) = totals.records_in_per_second else { return self.is_lagging.then_some(since_ms) };
        let is_complete = now_ms - since_ms >= LAG_WINDOW_MS;
        let lags = |selects: fn(u64) -> bool| {
            let selected = self.lags.iter().filter(move |(at_ms, _)| selects(now_ms - at_ms));
            selected.filter_map(|(_, totals)| totals.lag_records)
        };
        let first = || lags(|age_ms| age_ms >= LAG_WINDOW_MS * 2 / 3);
        let last = || lags(|age_ms| age_ms <= LAG_WINDOW_MS / 3);
        let is_above = |high: Option<u64>, low: Option<u64>| is_complete && low.is_some() && high > low;
        let (grows, shrinks) = (is_above(last().min(), first().max()), is_above(first().min(), last().max()));
        let exceeds = |seconds: f64| totals.lag_records.is_some_and(|lag| lag as f64 > rate * seconds);
        // A blocked source fetches nothing, so its lag stands still.
        let is_blocked = |totals: &Totals| {
            totals.records_in_per_second == Some(0.0)
                && (totals.backpressured >= Some(BLOCKED) || totals.busy >= Some(BLOCKED))
        };
        self.is_lagging = match self.is_lagging {
            true => is_blocked(totals) || (exceeds(LAG_SECONDS / 2.0) && !shrinks),
            false if is_complete && self.lags.iter().all(|(_, totals)| is_blocked(totals)) => true,
            false => grows && exceeds(LAG_SECONDS),
        };
        self.is_lagging.then_some(since_ms)
    }
}

fn default_stall_ms(checkpoints: &CheckpointReading) -> u64 {
    let cycle_ms =
        checkpoints.interval_ms.max(checkpoints.longest_ms.saturating_add(checkpoints.min_pause_ms));
    // The first checkpoint after a restore uploads the whole state, and nothing says yet how long that takes.
    let is_first = checkpoints.completed_at_ms.is_none() && checkpoints.failure.is_none();
    let first_ms = if is_first && checkpoints.in_progress.is_some() { checkpoints.timeout_ms } else { 0 };
    cycle_ms.saturating_mul(3).max(MIN_STALL_MS).max(first_ms)
}
