//! Abstracts time and randomness, so that replica code also runs in the simulator. `raft-storage` does the same for
//! disks, and `consensus` for the network.

use std::time::Duration;

/// A monotonic clock. Never the wall clock.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time since an arbitrary fixed start. It never decreases.
    fn now(&self) -> Duration;
}

/// A source of randomness.
pub trait Rng: Send + Sync + 'static {
    /// Returns 64 random bits.
    fn next_u64(&self) -> u64;
}
