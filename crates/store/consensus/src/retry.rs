//! Defines the retry policies that no preset of `retry_policy` fits.
//!
//! The delays of retries on the failover path have jitter but do not grow.
//!
//! Every backoff in this crate is seeded with member ids. Those come from the `Rng` seam, so the jitter differs
//! between replicas and a simulation still depends only on its seed.

use std::time::Duration;

use retry_policy::Policy;

/// Delay after a failed read index round.
pub(crate) const READ_INDEX: Policy = constant(10);
/// Delay between attempts to connect to an unreachable peer.
pub(crate) const RECONNECT: Policy = constant(50);
/// Delay between attempts to replicate to an unreachable peer. It is at least twice [`RECONNECT`], so that the link
/// never rejects an attempt as too early.
pub(crate) const REPLICATION: Policy = constant(100);
/// Delay between attempts to subscribe to the leader's beacons.
pub(crate) const BEACONS: Policy = constant(200);
/// Delay before a voter is asked again whether it suspects the leader.
pub(crate) const SUSPECTS: Policy = constant(10);
/// Delay before a checkpoint transfer that made no progress is resumed.
pub(crate) const STALLED_TRANSFER: Policy = Policy::new(Duration::from_millis(50), Duration::from_secs(2));
/// Delay before a member that could not store a checkpoint is sent one again.
pub(crate) const REJECTED_TRANSFER: Policy = Policy::new(Duration::from_millis(500), Duration::from_secs(10));

const fn constant(millis: u64) -> Policy {
    Policy::new(Duration::from_millis(millis), Duration::from_millis(millis))
}
