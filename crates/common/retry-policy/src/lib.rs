//! Computes the delays between retries: capped exponential backoff with jitter.
//!
//! The nominal delay starts at a policy's first delay and doubles after each retry until it reaches the cap. The
//! actual delay is drawn uniformly from the upper half of the nominal one, so it never exceeds the cap, and
//! processes that failed together do not retry together.
//!
//! This crate neither sleeps nor reads a clock. The caller waits, and decides when to give up.
//!
//! ```
//! use std::time::Duration;
//! use retry_policy::Policy;
//!
//! let mut backoff = Policy::CLIENT.start();
//! assert!(backoff.next_delay() <= Duration::from_millis(20));
//! assert!(backoff.next_delay() <= Duration::from_millis(40));
//! backoff.reset(); // after a success
//! assert!(backoff.next_delay() <= Duration::from_millis(20));
//! ```

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// The first nominal delay and the cap of a backoff. Prefer a preset to [`Policy::new`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    first: Duration,
    cap: Duration,
}

impl Policy {
    /// 10 ms to 20 ms. For a request that waits inside a replica for a new leader: the delay adds to failover time.
    pub const LEADER_CHANGE: Self = Self::millis(10, 20);
    /// 50 ms to 100 ms. For a cheap operation on one peer or socket, such as connecting or accepting.
    pub const CONNECTION: Self = Self::millis(50, 100);
    /// 20 ms to 500 ms. For a client's call or watch: quick during an election, light during an outage.
    pub const CLIENT: Self = Self::millis(20, 500);
    /// 100 ms to 2 s. For a request that an overloaded server has rejected: quick retries would add to its load.
    pub const OVERLOAD: Self = Self::millis(100, 2_000);
    /// 200 ms to 300 ms. For an operation that repeats while the store or another service is unavailable.
    pub const UNAVAILABLE: Self = Self::millis(200, 300);
    /// 300 ms to 500 ms. For re-establishing long-lived state, such as a session, a watch cache or a transfer.
    pub const SESSION: Self = Self::millis(300, 500);
    /// 1 s to 2 s. For background work that no request waits for.
    pub const BACKGROUND: Self = Self::millis(1_000, 2_000);
    /// 5 s to 10 s. For expensive work whose failures are slow to clear, such as a checkpoint on a full disk.
    pub const MAINTENANCE: Self = Self::millis(5_000, 10_000);

    /// A policy for delays that come from configuration, or that no preset fits.
    ///
    /// A `first` above `cap` is lowered to `cap`. Equal values give a constant delay with jitter. If `first` is
    /// zero, every delay is zero.
    pub const fn new(first: Duration, cap: Duration) -> Self {
        Self { first: if first.as_nanos() > cap.as_nanos() { cap } else { first }, cap }
    }

    const fn millis(first: u64, cap: u64) -> Self {
        Self::new(Duration::from_millis(first), Duration::from_millis(cap))
    }

    /// The upper bound of the first delay.
    pub const fn first(self) -> Duration {
        self.first
    }

    /// The upper bound of every delay.
    pub const fn cap(self) -> Duration {
        self.cap
    }

    /// Starts a backoff seeded from the operating system's entropy. Code that runs in a simulation must use
    /// [`Policy::start_seeded`] instead.
    pub fn start(self) -> Backoff {
        self.start_seeded(RandomState::new().hash_one(()))
    }

    /// Starts a backoff whose delays depend only on `seed`. Replica code takes the seed from its `Rng`.
    pub fn start_seeded(self, seed: u64) -> Backoff {
        // backon adds up to 100% of jitter on top of its delay. Halving the bounds keeps the sum within ours.
        let delays = ExponentialBuilder::new()
            .with_min_delay(self.first / 2)
            .with_max_delay(self.cap / 2)
            .without_max_times()
            .with_jitter()
            .with_jitter_seed(seed)
            .build();
        Backoff { policy: self, seed, delays }
    }
}

/// The state of one retry loop: an endless sequence of delays.
#[derive(Debug)]
pub struct Backoff {
    policy: Policy,
    seed: u64,
    delays: <ExponentialBuilder as BackoffBuilder>::Backoff,
}

impl Backoff {
    /// Returns how long to wait before the next attempt, and doubles the nominal delay.
    pub fn next_delay(&mut self) -> Duration {
        // backon computes in `f32`, which can round up past the cap.
        self.delays.next().map_or(self.policy.cap, |delay| delay.min(self.policy.cap))
    }

    /// Returns to the first delay, with new jitter. Call it after a success.
    pub fn reset(&mut self) {
        *self = self.policy.start_seeded(self.seed.wrapping_add(1));
    }
}

impl Iterator for Backoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESETS: [Policy; 8] = [
        Policy::LEADER_CHANGE,
        Policy::CONNECTION,
        Policy::CLIENT,
        Policy::OVERLOAD,
        Policy::UNAVAILABLE,
        Policy::SESSION,
        Policy::BACKGROUND,
        Policy::MAINTENANCE,
    ];

    fn take(backoff: &mut Backoff) -> Vec<Duration> {
        backoff.take(12).collect()
    }

    #[test]
    fn delays_double_within_the_jitter_range_and_never_exceed_the_cap() {
        let rounding = Duration::from_micros(2);
        for policy in PRESETS {
            for seed in 0..200 {
                let mut nominal = policy.first();
                for delay in policy.start_seeded(seed).take(100) {
                    let in_range = delay + rounding >= nominal / 2 && delay <= nominal + rounding;
                    assert!(in_range && delay <= policy.cap(), "{policy:?}, seed {seed}: {delay:?}");
                    nominal = (nominal * 2).min(policy.cap());
                }
            }
        }
    }

    #[test]
    fn jitter_covers_its_range_at_the_cap() {
        let delays: Vec<_> = Policy::CLIENT.start_seeded(1).skip(10).take(500).collect();
        assert!(delays.iter().any(|delay| delay.as_millis() < 275));
        assert!(delays.iter().any(|delay| delay.as_millis() > 475));
    }

    #[test]
    fn the_seed_determines_the_delays_across_resets() {
        let run = |seed| {
            let mut backoff = Policy::CLIENT.start_seeded(seed);
            let before = take(&mut backoff);
            backoff.reset();
            (before, take(&mut backoff))
        };
        assert_eq!(run(u64::MAX), run(u64::MAX));
        assert_ne!(run(1), run(2));
    }

    #[test]
    fn unseeded_backoffs_differ() {
        assert_ne!(take(&mut Policy::CLIENT.start()), take(&mut Policy::CLIENT.start()));
    }

    #[test]
    fn reset_returns_to_the_first_delay_with_new_jitter() {
        let mut backoff = Policy::CLIENT.start_seeded(7);
        let before = take(&mut backoff);
        backoff.reset();
        let after = take(&mut backoff);
        assert!(after[0] <= Policy::CLIENT.first());
        assert_ne!(before, after);
    }

    #[test]
    fn extreme_configured_delays_stay_within_the_cap() {
        let values = [Duration::ZERO, Duration::from_nanos(1), Duration::from_secs(1), Duration::MAX];
        for first in values {
            for cap in values {
                let policy = Policy::new(first, cap);
                assert_eq!(policy.first(), first.min(cap));
                assert!(policy.start_seeded(3).take(200).all(|delay| delay <= cap), "{policy:?}");
            }
        }
    }
}
