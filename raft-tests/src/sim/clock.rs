//! Simulates each replica's monotonic clock, which may run slow or stop. Faults make a clock at most 1 % fast, because
//! leases assume that bound.

use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::Clock;
use parking_lot::Mutex;

/// Returns the virtual time since the start of the run. Call it only on a simulated host.
pub(crate) fn virtual_now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// A replica's clock. Clones are the same clock.
#[derive(Debug, Clone)]
pub(crate) struct SimClock(Arc<Mutex<Rate>>);

/// The clock reads `value` at virtual time `since`, and then advances at `per_mille` / 1000 of virtual time.
#[derive(Debug)]
struct Rate {
    since: Duration,
    value: Duration,
    per_mille: u32,
}

/// The rate of an accurate clock, in thousandths.
pub(crate) const NOMINAL_RATE: u32 = 1000;

impl SimClock {
    /// Changes the rate from virtual time `now` on, without a jump.
    pub(crate) fn set_rate(&self, now: Duration, per_mille: u32) {
        let mut rate = self.0.lock();
        let value = rate.read_at(now);
        *rate = Rate { since: now, value, per_mille };
    }
}

impl Default for SimClock {
    fn default() -> Self {
        let rate = Rate { since: Duration::ZERO, value: Duration::ZERO, per_mille: NOMINAL_RATE };
        Self(Arc::new(Mutex::new(rate)))
    }
}

impl Rate {
    fn read_at(&self, now: Duration) -> Duration {
        self.value + now.saturating_sub(self.since) * self.per_mille / NOMINAL_RATE
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        self.0.lock().read_at(virtual_now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_slow_stays_behind() {
        let clock = SimClock::default();
        let read_at_ms = |ms: u64| clock.0.lock().read_at(Duration::from_millis(ms));
        assert_eq!(read_at_ms(100), Duration::from_millis(100));
        clock.set_rate(Duration::from_millis(100), 500);
        assert_eq!(read_at_ms(300), Duration::from_millis(200));
        clock.set_rate(Duration::from_millis(300), NOMINAL_RATE);
        assert_eq!(read_at_ms(400), Duration::from_millis(300));
    }
}
