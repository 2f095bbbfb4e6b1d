//! Defines the time as planners get it, and a deadline that no wall clock can move.

/// The present, on both of the cluster's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The calendar, in milliseconds since the Unix epoch.
    pub date_ms: u64,
    /// Steady time, or `None` if the store does not report it. Timeouts then fall back to the calendar.
    pub steady_ms: Option<u64>,
}

/// A date without steady time.
impl From<u64> for Now {
    fn from(date_ms: u64) -> Self {
        Self { date_ms, steady_ms: None }
    }
}

impl Now {
    /// Returns the deadline that is `duration_ms` from now.
    pub fn after(self, duration_ms: u64) -> Deadline {
        Deadline {
            date_ms: self.date_ms.saturating_add(duration_ms),
            steady_ms: self.steady_ms.map(|steady_ms| steady_ms.saturating_add(duration_ms)),
        }
    }
}

/// The end of a timeout, as a record stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    /// The expected date, which users read.
    pub date_ms: u64,
    /// The steady time at which it passes. `None` if steady time was unknown, and then the date decides.
    pub steady_ms: Option<u64>,
}

impl Deadline {
    /// Returns the time that is left, which is 0 once the deadline has passed.
    pub fn left_ms(self, now: Now) -> u64 {
        match self.steady_ms.zip(now.steady_ms) {
            Some((end_ms, now_ms)) => end_ms.saturating_sub(now_ms),
            None => self.date_ms.saturating_sub(now.date_ms),
        }
    }

    /// True if no time is left.
    pub fn has_passed(self, now: Now) -> bool {
        self.left_ms(now) == 0
    }
}
