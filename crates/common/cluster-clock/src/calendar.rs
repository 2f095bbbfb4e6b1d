//! Keeps this process's copy of the calendar, as an offset from the monotonic clock.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::host::{host_ms, monotonic_ms};

/// A host that is this close to the calendar uses its own clock, which is more precise than a measurement over the network.
pub(crate) const PRECISION_MS: u64 = 1_000;
/// A calendar that the leader has not confirmed for this long may have missed a step.
const STALE_AFTER_MS: u64 = 10_000;
const UNKNOWN: i64 = i64::MIN;

/// The calendar minus [`monotonic_ms`].
static LEAD_MS: AtomicI64 = AtomicI64::new(UNKNOWN);
/// The value of [`monotonic_ms`] when [`LEAD_MS`] was last set.
static CONFIRMED_MS: AtomicU64 = AtomicU64::new(0);

/// Returns the calendar, in milliseconds since the Unix epoch. Until the store has reported it, that is this host's clock.
pub fn now_ms() -> u64 {
    let host_ms = host_ms();
    agreed_ms().filter(|agreed_ms| agreed_ms.abs_diff(host_ms) > PRECISION_MS).unwrap_or(host_ms)
}

/// Converts a reading of this host's wall clock to the calendar. That is right unless the clock has stepped since.
pub fn from_host(reading_ms: u64) -> u64 {
    let offset_ms = offset_ms().filter(|offset_ms| offset_ms.unsigned_abs() > PRECISION_MS);
    reading_ms.saturating_add_signed(-offset_ms.unwrap_or(0))
}

/// Returns by how much this host's clock is ahead of the calendar, or `None` until the store has reported that.
pub fn offset_ms() -> Option<i64> {
    Some(host_ms() as i64 - agreed_ms()? as i64)
}

/// True if the calendar may have missed a step, because the leader has not confirmed it recently.
pub fn is_stale() -> bool {
    monotonic_ms().saturating_sub(CONFIRMED_MS.load(Ordering::Relaxed)) > STALE_AFTER_MS
}

fn agreed_ms() -> Option<u64> {
    lead_ms().map(|lead_ms| monotonic_ms().saturating_add_signed(lead_ms))
}

pub(crate) fn lead_ms() -> Option<i64> {
    Some(LEAD_MS.load(Ordering::Relaxed)).filter(|lead_ms| *lead_ms != UNKNOWN)
}

pub(crate) fn set_lead_ms(lead_ms: Option<i64>) {
    LEAD_MS.store(lead_ms.unwrap_or(UNKNOWN), Ordering::Relaxed);
    CONFIRMED_MS.store(monotonic_ms(), Ordering::Relaxed);
}
