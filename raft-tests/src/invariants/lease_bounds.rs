//! Lease bounds: lease time never runs faster than real time, and a lease's remaining time never exceeds its TTL.
//! No lease has a TTL below the minimum.
//!
//! Lease time is the replicated clock that expires leases. It advances by at most the leader's own elapsed time.

use std::time::Duration;

use kv_types::limits::MIN_LEASE_TTL_S;

use super::step::{Invariant, Step};

/// The allowed clock drift: lease time may exceed real time by 1/100.
const MAX_DRIFT_DIVISOR: u32 = 100;

/// Measures real time from the first step in which a replica exists. Lease time cannot start earlier.
#[derive(Default)]
pub(crate) struct LeaseBounds {
    start: Option<Duration>,
    max_reported_ms: u64, // The highest lease time reported as a violation, to report it only once.
}

impl Invariant for LeaseBounds {
    fn name(&self) -> &'static str {
        "lease-bounds"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        if step.view.replicas.is_empty() {
            return;
        }
        let elapsed = step.view.at - *self.start.get_or_insert(step.view.at);
        let bound_ms = (elapsed + elapsed / MAX_DRIFT_DIVISOR).as_millis() as u64 + 1; // Rounds up.
        for replica in step.alive() {
            if replica.lease_time_ms > bound_ms && replica.lease_time_ms > self.max_reported_ms {
                self.max_reported_ms = replica.lease_time_ms;
                violations.push(format!(
                    "{}: lease time is {} ms after {elapsed:?} of time",
                    replica.id, replica.lease_time_ms
                ));
            }
            for lease in &replica.leases {
                if lease.remaining_ms > lease.ttl_ms {
                    violations.push(format!(
                        "{}: lease {} has {} ms left, but a TTL of {} ms",
                        replica.id, lease.id, lease.remaining_ms, lease.ttl_ms
                    ));
                }
                if lease.ttl_ms < MIN_LEASE_TTL_S as u64 * 1000 {
                    violations
                        .push(format!("{}: lease {} was granted {} ms", replica.id, lease.id, lease.ttl_ms));
                }
            }
        }
    }
}
