//! Reads this host's own clocks.

use std::time::UNIX_EPOCH;

use rustix::time::{ClockId, clock_gettime};

/// Returns this host's wall clock, in milliseconds since the Unix epoch. It may be wrong, and may step at any time.
pub fn host_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// Returns the milliseconds since this host has booted, including any suspension. They never step.
pub fn monotonic_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

/// Identifies the running kernel, whose processes and containers all have the same wall clock.
pub(crate) fn kernel_id() -> Option<u64> {
    let boot_id = std::fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    blake3::hash(&boot_id).as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}
