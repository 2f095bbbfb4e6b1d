//! Defines what the times of a job's restarts mean.
//!
//! A *restart loop* makes a deployment unhealthy, and is slow to begin and to end, because alerts follow it. Apart from
//! that, a job that Flink restarts again at once has not *settled*, and its state stays RESTARTING in between.

use serde::{Deserialize, Serialize};

use crate::record::keep_last;

/// The window of a restart loop. It covers the longest backoff of a deployment.
const LOOP_WINDOW_MS: u64 = 900_000;
const MIN_QUIET_MS: u64 = 60_000;
/// A restart within this time of the one before shows that the job had not settled.
const RELAPSE_MS: u64 = 60_000;
const MIN_SETTLING_MS: u64 = 5_000;

/// The times of the last restarts, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentRestarts(Vec<u64>);

impl RecentRestarts {
    /// This many restarts within the window are a restart loop.
    pub(crate) const COUNT: usize = 3;

    /// Adds a restart.
    pub fn push(&mut self, at_ms: u64) {
        self.0.push(at_ms);
        keep_last(&mut self.0, Self::COUNT);
    }

    pub(crate) fn times_ms(&self) -> &[u64] {
        &self.0
    }

    /// Returns the time of the last restart.
    pub fn last_ms(&self) -> Option<u64> {
        self.0.last().copied()
    }

    /// Returns when a restart loop began, and when it counts as over: after twice the mean time between its restarts.
    pub(crate) fn as_loop(&self) -> Option<(u64, u64)> {
        let (first, last) = (*self.0.first()?, *self.0.last()?);
        // Restarts before and after a step back of the clock are not simultaneous.
        let span = self.0.iter().max()? - self.0.iter().min()?;
        (self.0.len() >= Self::COUNT && span <= LOOP_WINDOW_MS)
            .then(|| (first, last.saturating_add(span.max(MIN_QUIET_MS))))
    }

    /// False after two close restarts, until the job has run for twice the time between them.
    pub fn has_settled(&self, now_ms: u64) -> bool {
        let [.., before, last] = self.0[..] else { return true };
        let interval = last.saturating_sub(before);
        interval >= RELAPSE_MS || now_ms >= last + MIN_SETTLING_MS.max(interval * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_that_is_dated_in_the_future_makes_no_loop() {
        let hour_ms = 3_600_000;
        assert_eq!(RecentRestarts(vec![24 * hour_ms, hour_ms, 2 * hour_ms]).as_loop(), None);
    }
}
