//! Measures how fast this replica's batches commit, and chooses their size. Reads no clock.
//!
//! Every write waits behind the batches in flight, whatever its priority. If a disk or a link has little bandwidth, small
//! batches shorten that wait and cost no throughput. If syncs are slow, they would only cost throughput. So under load the
//! limit on a batch doubles until commits become slow. It then falls to its minimum, and stays there only while that helps.

use std::time::Duration;

use kv_types::limits::{MAX_BATCH_BYTES, MAX_BATCH_COMMANDS};
use tokio::time::Instant;

/// The least that a command counts for in a batch, in bytes, because a batch is also limited in commands.
const MIN_COST: usize = MAX_BATCH_BYTES / MAX_BATCH_COMMANDS;
/// The limit on a replica's commands in flight leaves space for this many full batches.
const BATCHES_IN_MEMORY: usize = 16;
/// The smallest limit on a batch is 1/N of the largest.
const REDUCTION: u64 = 4;
/// If even a light batch takes this long, growing the limit step by step would delay a burst.
const SLOW_SYNC: Duration = Duration::from_millis(125);
/// A full batch may take this long, plus [`SYNCS_PER_COMMIT`] times as long as a light one.
const TOLERATED_DELAY: Duration = Duration::from_millis(500);
/// Under load, a commit also waits for the syncs that are in progress on the leader and on a follower.
const SYNCS_PER_COMMIT: u32 = 3;
/// The latency is the median of this many commits. A stall delays two, and so does not change it.
const SAMPLES: usize = 5;
/// Samples predict nothing after this long without a commit.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(5);

/// Returns a command's part of a batch, in bytes.
pub(super) fn cost(command: &[u8]) -> u64 {
    command.len().max(MIN_COST) as u64
}

/// How busy the replica was when it cut a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// No other batch was in flight, and no command was left in the queue.
    Light { cost: u64 },
    /// Another batch was in flight.
    Pipelined,
    /// The batch reached this size limit, or left commands in the queue.
    Full { limit: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BatchSize {
    Growing {
        limit: u64,
    },
    Reduced {
        /// The longest commit of a larger batch.
        large_latency: Duration,
        /// Commits since the last one of a larger batch.
        commits: usize,
    },
}

/// The recent commits of one replica's batches.
#[derive(Debug)]
pub(super) struct Pace {
    min_limit: u64,
    max_limit: u64,
    samples: [Duration; SAMPLES],
    median: Duration,
    last_commit: Option<Instant>,
    /// A light batch that is sent before this time may still wait behind the full batches of other replicas.
    busy_until: Option<Instant>,
    /// The latency that does not depend on a batch's size.
    light_latency: Duration,
    last_light_commit: Duration,
    /// The latency of reduced batches, if they were no faster than large ones.
    reduced_latency: Duration,
    size: BatchSize,
}

impl Pace {
    pub(super) fn new(max_commands: usize) -> Self {
        let max_limit = ((max_commands / BATCHES_IN_MEMORY).clamp(1, MAX_BATCH_COMMANDS) * MIN_COST) as u64;
        let min_limit = max_limit / REDUCTION;
        Self {
            min_limit,
            max_limit,
            samples: [Duration::ZERO; SAMPLES],
            median: Duration::ZERO,
            last_commit: None,
            busy_until: None,
            light_latency: Duration::ZERO,
            last_light_commit: Duration::MAX,
            reduced_latency: Duration::ZERO,
            size: BatchSize::Growing { limit: min_limit },
        }
    }

    /// Returns the limit on the [`cost`] of the next batch.
    pub(super) fn batch_limit(&self) -> u64 {
        match self.size {
            BatchSize::Growing { limit } => limit,
            BatchSize::Reduced { .. } => self.min_limit,
        }
    }

    /// Returns the limit that a backlog is expected to be sent with.
    pub(super) fn expected_limit(&self) -> u64 {
        match self.size {
            BatchSize::Growing { .. } => self.max_limit,
            BatchSize::Reduced { .. } => self.min_limit,
        }
    }

    /// Returns how long the next batch is expected to take. Without recent commits that is zero, which rejects nothing.
    pub(super) fn latency(&self, now: Instant) -> Duration {
        if self.has_recent_commit(now) { self.median } else { Duration::ZERO }
    }

    fn has_recent_commit(&self, now: Instant) -> bool {
        self.last_commit.is_some_and(|commit| now - commit < SAMPLE_LIFETIME)
    }

    pub(super) fn record_commit(&mut self, load: Load, sent_at: Instant, now: Instant) {
        let latency = now - sent_at;
        if !self.has_recent_commit(sent_at) {
            self.samples = [Duration::ZERO; SAMPLES];
        }
        self.last_commit = Some(now);
        self.samples.rotate_right(1);
        self.samples[0] = latency;
        let mut sorted = self.samples;
        sorted.sort_unstable();
        self.median = sorted[SAMPLES / 2];
        self.light_latency = self.light_latency.min(latency);
        match load {
            Load::Light { cost } if self.busy_until.is_none_or(|until| sent_at > until) => {
                // A large batch may be slow because of its size.
                if cost <= self.min_limit {
                    let previous = std::mem::replace(&mut self.last_light_commit, latency);
                    // At the start of a flood, one light batch may wait briefly behind those of other replicas.
                    self.light_latency =
                        if latency < TOLERATED_DELAY { latency.min(previous) } else { latency };
                    self.reduced_latency = self.reduced_latency.min(latency * SYNCS_PER_COMMIT);
                }
                let limit = if self.light_latency >= SLOW_SYNC {
                    self.max_limit
                } else {
                    (2 * cost).clamp(self.min_limit, self.max_limit)
                };
                self.size = BatchSize::Growing { limit };
            }
            Load::Light { .. } | Load::Pipelined => {}
            Load::Full { limit } => {
                self.busy_until = Some(now + latency * SAMPLES as u32);
                self.resize(limit, latency);
            }
        }
    }

    /// Chooses the next limit after a batch that reached `batch_limit` has committed.
    fn resize(&mut self, batch_limit: u64, latency: Duration) {
        let syncs = self.light_latency * SYNCS_PER_COMMIT;
        let was_large = batch_limit > self.min_limit;
        match &mut self.size {
            BatchSize::Growing { .. }
                if was_large && latency > syncs.max(self.reduced_latency) + TOLERATED_DELAY =>
            {
                self.reduced_latency = Duration::ZERO;
                self.size = BatchSize::Reduced { large_latency: latency, commits: 0 };
            }
            BatchSize::Growing { limit } => *limit = (2 * batch_limit).clamp(*limit, self.max_limit),
            BatchSize::Reduced { large_latency, commits } if was_large => {
                *large_latency = latency.max(*large_latency);
                *commits = 0;
            }
            BatchSize::Reduced { large_latency, commits } => {
                *commits += 1;
                // The first reduced batches still wait behind large ones.
                if *commits < SAMPLES {
                    return;
                }
                if self.median > *large_latency * 3 / 4 {
                    self.reduced_latency = self.median;
                    self.size = BatchSize::Growing { limit: self.max_limit };
                } else if self.light_latency >= SLOW_SYNC && self.median < syncs {
                    // Slow syncs explain the latency, so the large batch has probably met a stall.
                    self.size = BatchSize::Growing { limit: self.max_limit };
                } else if 2 * self.median < TOLERATED_DELAY {
                    self.size = BatchSize::Growing { limit: self.min_limit };
                }
            }
        }
    }
}
