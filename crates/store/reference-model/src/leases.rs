//! Models leases. They expire in *lease time*, a replicated clock that leaders advance through the log.

use std::collections::BTreeMap;

use kv_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use kv_types::{LeaseId, Rejection};

/// A lease that was granted, and has been neither revoked nor expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// The earliest lease time at which an expiry command can remove the lease.
    pub expires_at_ms: u64,
}

/// Lease time and all leases.
#[derive(Debug, Clone, Default)]
pub struct Leases {
    now_ms: u64,
    granted: BTreeMap<LeaseId, Lease>,
}

impl Leases {
    /// Returns the current lease time.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// A lease, if it exists.
    pub fn get(&self, id: LeaseId) -> Option<Lease> {
        self.granted.get(&id).copied()
    }

    /// The ids of all leases, in ascending order.
    pub fn ids(&self) -> Vec<LeaseId> {
        self.granted.keys().copied().collect()
    }

    pub(super) fn advance_to(&mut self, to_ms: u64) {
        if to_ms > self.now_ms {
            self.now_ms = to_ms;
        }
    }

    pub(super) fn grant(&mut self, id: LeaseId, ttl_s: i64) -> Result<i64, Rejection> {
        if self.granted.contains_key(&id) {
            return Err(Rejection::LeaseExists);
        }
        if id == 0 {
            return Err(Rejection::LeaseNotFound); // Id 0 means "no lease".
        }
        if ttl_s > MAX_LEASE_TTL_S {
            return Err(Rejection::LeaseTtlTooLarge);
        }
        let ttl_s = if ttl_s < MIN_LEASE_TTL_S { MIN_LEASE_TTL_S } else { ttl_s };
        self.granted.insert(id, Lease { ttl_s, expires_at_ms: self.now_ms + 1000 * ttl_s as u64 });
        Ok(ttl_s)
    }

    /// Renews a lease and returns its TTL in seconds, or 0 if the lease does not exist.
    pub(super) fn renew(&mut self, id: LeaseId) -> i64 {
        match self.granted.get_mut(&id) {
            Some(lease) => {
                lease.expires_at_ms = self.now_ms + 1000 * lease.ttl_s as u64;
                lease.ttl_s
            }
            None => 0,
        }
    }

    pub(super) fn is_expired(&self, id: LeaseId) -> bool {
        self.granted.get(&id).is_some_and(|lease| self.now_ms >= lease.expires_at_ms)
    }

    pub(super) fn remove(&mut self, id: LeaseId) {
        self.granted.remove(&id);
    }
}
