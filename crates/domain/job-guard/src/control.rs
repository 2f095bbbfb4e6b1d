//! Defines the commands that a node sends to a job guard: one short line each, on the guard's stdin.

use std::time::{Duration, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// The environment variable with the path of the FIFO that is the guard's stdin. With it, the guard outlives its parent.
pub const CONTROL_ENV: &str = "JOB_GUARD_CONTROL";

/// Returns the wall-clock time in Unix milliseconds. No deadline depends on it.
pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// A point on CLOCK_BOOTTIME, which counts while the host is suspended and never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Boottime(u64);

impl Boottime {
    /// No deadline, for jobs with `on-lost-store: keep`.
    pub const NEVER: Self = Self(u64::MAX);

    /// Reads the clock.
    pub fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        Self(now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64)
    }

    /// Creates a point from nanoseconds since boot.
    pub(crate) fn from_ns(ns: u64) -> Self {
        Self(ns)
    }

    /// Returns the nanoseconds since boot.
    pub fn as_ns(self) -> u64 {
        self.0
    }

    /// Creates a point from milliseconds since boot.
    pub fn from_ms(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000_000))
    }

    /// Returns the whole milliseconds since boot.
    pub fn as_ms(self) -> u64 {
        self.0 / 1_000_000
    }

    /// Adds a duration, saturating at [`Self::NEVER`].
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time until this point, or zero if it has passed.
    pub fn left(self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(Self::now().0))
    }
}

/// A command to a job guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The attempt may run until this time.
    Deadline(Boottime),
    /// Send SIGTERM to the program.
    Terminate,
    /// Kill everything now.
    Kill,
}

impl Order {
    /// Encodes the command as a line with its newline. It is shorter than `PIPE_BUF`, so a write is atomic.
    pub fn line(self) -> String {
        match self {
            Self::Deadline(at) => format!("D {}\n", at.as_ns()),
            Self::Terminate => "T\n".into(),
            Self::Kill => "K\n".into(),
        }
    }

    /// Parses a line without its newline. Returns `None` for an unknown command.
    pub fn parse(line: &str) -> Option<Self> {
        match line {
            "T" => Some(Self::Terminate),
            "K" => Some(Self::Kill),
            _ => line.strip_prefix("D ")?.parse().ok().map(|ns| Self::Deadline(Boottime::from_ns(ns))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_round_trip_and_nonsense_is_none() {
        for order in [Order::Terminate, Order::Kill, Order::Deadline(Boottime::NEVER)] {
            assert_eq!(Order::parse(order.line().trim_end()), Some(order));
        }
        for nonsense in ["", "D", "D -1", "D 1 2", "t", "X"] {
            assert_eq!(Order::parse(nonsense), None);
        }
    }
}
