//! Defines what happens to a job when its node is lost, or when main() fails.

use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// A job's restart strategy. Losing a node never counts as a failure: the job moves without using up a restart, unless
/// the strategy is `none`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartStrategy {
    /// The job moves if its node is lost, and fails if main() fails.
    #[default]
    OnContainerLoss,
    /// main() is started at most once.
    None,
    /// A failed main() is restarted a limited number of times, after a constant delay.
    FixedDelay {
        /// The maximum number of restarts over the job's lifetime.
        attempts: u32,
        /// The delay before each restart.
        delay_ms: u64,
        /// Fields added by newer releases, preserved on rewrite.
        #[serde(flatten)]
        extra: UnknownFields,
    },
    /// A failed main() is restarted after a delay that grows with each consecutive failure.
    ExponentialDelay(Backoff),
}

/// What happens to an attempt whose node cannot renew its lease because the store is down or unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnLostStore {
    /// The attempt is killed before the lease expires, and the job moves.
    #[default]
    Kill,
    /// The attempt keeps running. The job moves only when its processes are known to be dead: see
    /// [`crate::jobs::resume`].
    Keep,
}

impl OnLostStore {
    /// Returns the name used in configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Keep => "keep",
        }
    }
}

/// The parameters of [`RestartStrategy::ExponentialDelay`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The delay after the first failure.
    pub initial_ms: u64,
    /// The maximum delay.
    pub max_ms: u64,
    /// The factor by which the delay grows after each failure, in thousandths.
    pub multiplier_permille: u32,
    /// An attempt that runs at least this long resets the failure count.
    pub reset_ms: u64,
    /// The maximum random deviation from the delay in either direction, in thousandths of the delay.
    pub jitter_permille: u32,
    /// The maximum number of consecutive restarts. `None` means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// A restart that the strategy grants after a failure of main().
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restart {
    /// The new failure count: all failures for a fixed delay, consecutive ones for an exponential delay.
    pub failures: u32,
    /// The delay before main() is started again.
    pub pause_ms: u64,
}

impl RestartStrategy {
    /// Returns the strategy [`Self::FixedDelay`].
    pub const fn fixed_delay(attempts: u32, delay_ms: u64) -> Self {
        Self::FixedDelay { attempts, delay_ms, extra: UnknownFields::NONE }
    }

    /// Returns the value of `restart-strategy.type`. All but `on-container-loss` are Flink's names.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::OnContainerLoss => "on-container-loss",
            Self::None => "none",
            Self::FixedDelay { .. } => "fixed-delay",
            Self::ExponentialDelay(_) => "exponential-delay",
        }
    }

    /// Returns the maximum number of restarts after failures, or `None` if it is unlimited.
    pub fn budget(&self) -> Option<u32> {
        match self {
            Self::OnContainerLoss | Self::None => Some(0),
            Self::FixedDelay { attempts, .. } => Some(*attempts),
            Self::ExponentialDelay(backoff) => backoff.attempts,
        }
    }

    /// Returns the restart after a failed attempt that ran for `ran_ms`, or `None` if no restart is left. `failures`
    /// counts the earlier failures, and `random` is a uniformly distributed value for the jitter.
    pub fn after_failure(&self, failures: u32, ran_ms: u64, random: u32) -> Option<Restart> {
        let before = match self {
            Self::ExponentialDelay(backoff) if ran_ms >= backoff.reset_ms => 0,
            _ => failures,
        };
        let failures = before.saturating_add(1);
        if self.budget().is_some_and(|budget| failures > budget) {
            return None;
        }
        let pause_ms = match self {
            Self::OnContainerLoss | Self::None => return None,
            Self::FixedDelay { delay_ms, .. } => *delay_ms,
            Self::ExponentialDelay(backoff) => backoff.pause_ms(failures, random),
        };
        Some(Restart { failures, pause_ms })
    }
}

impl Backoff {
    fn pause_ms(&self, failures: u32, random: u32) -> u64 {
        let factor = f64::from(self.multiplier_permille) / 1000.0;
        let exponent = i32::try_from(failures.saturating_sub(1)).unwrap_or(i32::MAX);
        let longest = self.max_ms as f64;
        let pause = (self.initial_ms as f64 * factor.powi(exponent)).min(longest);
        let from_minus_one_to_one = f64::from(random) / f64::from(u32::MAX) * 2.0 - 1.0;
        let jitter = pause * f64::from(self.jitter_permille) / 1000.0 * from_minus_one_to_one;
        (pause + jitter).clamp(0.0, longest) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIDDLE: u32 = u32::MAX / 2;

    fn backoff() -> Backoff {
        Backoff {
            initial_ms: 1000,
            max_ms: 10_000,
            multiplier_permille: 2000,
            reset_ms: 60_000,
            jitter_permille: 0,
            attempts: None,
            extra: Default::default(),
        }
    }

    #[test]
    fn a_fixed_delay_counts_every_failure_of_the_jobs_life() {
        let strategy = RestartStrategy::fixed_delay(2, 7);
        assert_eq!(strategy.after_failure(0, 0, 0), Some(Restart { failures: 1, pause_ms: 7 }));
        assert_eq!(strategy.after_failure(1, u64::MAX, 0), Some(Restart { failures: 2, pause_ms: 7 }));
        assert_eq!(strategy.after_failure(2, u64::MAX, 0), None);
        assert_eq!(RestartStrategy::OnContainerLoss.after_failure(0, 0, 0), None);
        assert_eq!(RestartStrategy::None.after_failure(0, 0, 0), None);
    }

    #[test]
    fn a_growing_delay_grows_to_its_end_and_starts_anew_after_a_good_run() {
        let strategy = RestartStrategy::ExponentialDelay(backoff());
        let pause = |failures, ran| strategy.after_failure(failures, ran, MIDDLE).unwrap();
        let pauses: Vec<u64> = [0, 1, 2, 3, 4, 100_000, u32::MAX].map(|n| pause(n, 0).pause_ms).into();
        assert_eq!(pauses, [1000, 2000, 4000, 8000, 10_000, 10_000, 10_000]);
        assert_eq!(pause(3, 60_000), Restart { failures: 1, pause_ms: 1000 });
        let few = RestartStrategy::ExponentialDelay(Backoff { attempts: Some(2), ..backoff() });
        assert_eq!(few.after_failure(2, 59_999, 0), None);
        assert_eq!(few.after_failure(2, 60_000, MIDDLE).unwrap().failures, 1);
        // A multiplier that rounding would swallow.
        let slow = Backoff { initial_ms: 1, multiplier_permille: 1100, ..backoff() };
        assert_eq!(slow.pause_ms(60, MIDDLE), 276);
    }

    #[test]
    fn jitter_stays_within_its_share_and_the_longest_pause() {
        let backoff = Backoff { jitter_permille: 100, ..backoff() };
        let pauses = [0, MIDDLE, u32::MAX].map(|random| backoff.pause_ms(1, random));
        assert_eq!(pauses, [900, 999, 1100]);
        assert_eq!(backoff.pause_ms(9, u32::MAX), 10_000);
    }

    #[test]
    fn records_of_before_are_read_and_new_ones_come_back_the_same() {
        for (text, strategy) in [
            ("\"on-container-loss\"", RestartStrategy::OnContainerLoss),
            ("\"none\"", RestartStrategy::None),
            ("{\"fixed-delay\":{\"attempts\":3,\"delay_ms\":10}}", RestartStrategy::fixed_delay(3, 10)),
        ] {
            assert_eq!(serde_json::from_str::<RestartStrategy>(text).unwrap(), strategy);
            assert_eq!(serde_json::to_string(&strategy).unwrap(), text);
        }
        let growing = RestartStrategy::ExponentialDelay(backoff());
        let text = serde_json::to_string(&growing).unwrap();
        assert_eq!(serde_json::from_str::<RestartStrategy>(&text).unwrap(), growing);
    }
}
