//! Reads the wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

/// The wall clock, for records and answers only.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
