//! Tells a lasting excess from a burst, by what happens to the waiters of a queue until it is empty again.
//!
//! The oldest waiter is served first, so in a long queue all work starts just before its caller leaves. The callers'
//! timeouts are often unknown. Lost waiters reveal them, and the queue is then kept at half of that length.

use std::time::Duration;

use tokio::time::Instant;

/// A caller that leaves sooner was cancelled, which says nothing about its timeout.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);
/// One impatient caller must not cause the rejection of others.
const MIN_LOSSES: u32 = 4;
/// The throughput is measured over at most about this long.
const WINDOW: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) struct Congestion {
    /// The waiters that got a permit since `measured_from`.
    served: f64,
    measured_from: Instant,
    losses: u32,
    /// The moving average of how long the lost waiters had waited.
    timeout: Duration,
}

impl Congestion {
    pub(crate) fn new(now: Instant) -> Self {
        Self { served: 0.0, measured_from: now, losses: 0, timeout: Duration::ZERO }
    }

    pub(crate) fn served(&mut self, now: Instant) {
        self.served += 1.0;
        let measured = now - self.measured_from;
        if measured > WINDOW {
            self.served /= 2.0;
            self.measured_from += measured / 2;
        }
    }

    /// Records a waiter that has timed out or left.
    pub(crate) fn lost(&mut self, waited: Duration) {
        if waited >= MIN_TIMEOUT {
            self.losses = (self.losses + 1).min(MIN_LOSSES);
            self.timeout = (self.timeout * (self.losses - 1) + waited) / self.losses;
        }
    }

    /// Returns true if a request behind `ahead` others would probably be lost too.
    pub(crate) fn would_lose(&self, ahead: u32, now: Instant) -> bool {
        let expected = (now - self.measured_from).as_secs_f64() * f64::from(ahead) / self.served.max(1.0);
        self.losses == MIN_LOSSES && expected > self.timeout.as_secs_f64() / 2.0
    }
}
