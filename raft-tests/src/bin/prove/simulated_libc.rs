//! Overrides libc's `getrandom` and `clock_gettime` in this binary, so that the seed determines the order of hash maps,
//! the choices of `select!` and every `Instant`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// State of the SplitMix64 generator behind `getrandom`.
static RNG_STATE: AtomicU64 = AtomicU64::new(0);
static VIRTUAL_NOW_NANOS: AtomicU64 = AtomicU64::new(0);
/// The initial value of every clock. It is large, so that subtracting a duration does not underflow.
const START: Duration = Duration::from_secs(1_700_000_000);

pub(crate) fn init(seed: u64) {
    RNG_STATE.store(seed, Ordering::Relaxed);
    set_time(Duration::ZERO);
}

/// Sets the virtual time that has elapsed since the start of the run.
pub(crate) fn set_time(now: Duration) {
    VIRTUAL_NOW_NANOS.store((START + now).as_nanos() as u64, Ordering::Relaxed);
}

fn next_random() -> u64 {
    let mut z = RNG_STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for offset in 0..length {
        // SAFETY: the caller guarantees that `buffer` holds `length` bytes.
        unsafe { buffer.add(offset).write(next_random() as u8) };
    }
    length as isize
}

/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(_clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let now = Duration::from_nanos(VIRTUAL_NOW_NANOS.load(Ordering::Relaxed));
    let now = libc::timespec { tv_sec: now.as_secs() as libc::time_t, tv_nsec: now.subsec_nanos().into() };
    // SAFETY: the caller guarantees that `time` is valid for writes.
    unsafe { time.write(now) };
    0
}
