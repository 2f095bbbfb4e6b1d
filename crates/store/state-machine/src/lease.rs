//! Tracks lease time, the expiry of each lease, and the keys attached to it.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use kv_types::{LeaseId, Rejection};

use crate::hash::{Sum, of_lease};
use crate::tree::{Key, Tree, Weigh};
use crate::version::Version;

/// A lease's TTL and deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Lease {
    /// The granted TTL in seconds.
    pub(crate) ttl_s: i64,
    /// The lease time at which the lease expires.
    pub(crate) expiry_ms: u64,
}

impl Weigh for Lease {
    fn weight(&self) -> u64 {
        1
    }
}

impl Key for LeaseId {}

/// A key that is attached to a lease, ordered by lease and key. It holds the key's current version, and so needs no copy
/// of the key.
#[derive(Clone)]
pub(crate) struct Attached {
    pub(crate) lease: LeaseId,
    version: Version,
}

impl Attached {
    /// Returns `None` if the version has no lease.
    pub(crate) fn of(version: &Version) -> Option<Self> {
        let lease = version.content().lease;
        (lease != 0).then(|| Self { lease, version: version.clone() })
    }

    fn key(&self) -> &[u8] {
        self.version.content().key
    }
}

impl Key for Attached {
    fn to_bound(&self) -> Self {
        Self { lease: self.lease, version: Version::of_key(self.key()) }
    }
}

impl Ord for Attached {
    fn cmp(&self, other: &Self) -> Ordering {
        self.lease.cmp(&other.lease).then_with(|| self.key().cmp(other.key()))
    }
}

impl PartialOrd for Attached {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Attached {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Attached {}

impl Weigh for () {
    fn weight(&self) -> u64 {
        1
    }
}

/// The current status of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease's id.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// Milliseconds of lease time until the lease expires; 0 if it has expired.
    pub remaining_ms: u64,
    /// The attached keys, sorted.
    pub keys: Vec<Bytes>,
}

/// The lease table, with indexes by expiry and by attached key.
#[derive(Clone)]
pub(crate) struct Leases {
    time_ms: u64,
    table: Tree<LeaseId, Lease>,
    due: BTreeSet<(u64, LeaseId)>,
    keys: Tree<Attached, ()>,
    hash: Sum,
}

impl Leases {
    pub(crate) fn new() -> Self {
        Self::restore(0, Vec::new(), Vec::new())
    }

    /// Builds the table from a checkpoint's leases, which must be sorted by id, and their keys in key order.
    pub(crate) fn restore(time_ms: u64, leases: Vec<(LeaseId, Lease)>, mut keys: Vec<Attached>) -> Self {
        let mut hash = Sum::default();
        leases.iter().for_each(|(id, lease)| hash.add(of_lease(*id, lease.ttl_s, lease.expiry_ms)));
        let due = leases.iter().map(|(id, lease)| (lease.expiry_ms, *id)).collect();
        keys.sort_by_key(|key| key.lease);
        let keys = Tree::from_sorted(keys.into_iter().map(|key| (key, ())));
        Self { time_ms, table: Tree::from_sorted(leases.into_iter()), due, keys, hash }
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Advances lease time to `time_ms`. It never decreases.
    pub(crate) fn advance(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
    }

    pub(crate) fn hash(&self) -> Sum {
        self.hash
    }

    /// Returns the table without its indexes. A checkpoint needs no more, because an import rebuilds them.
    pub(crate) fn table(&self) -> Tree<LeaseId, Lease> {
        self.table.clone()
    }

    pub(crate) fn exists(&self, id: LeaseId) -> bool {
        self.table.get(&id).is_some()
    }

    /// Creates a lease and returns the granted TTL in seconds.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl_s: i64) -> Result<i64, Rejection> {
        if id == 0 {
            return Err(Rejection::LeaseNotFound);
        }
        if ttl_s > MAX_LEASE_TTL_S {
            return Err(Rejection::LeaseTtlTooLarge);
        }
        if self.exists(id) {
            return Err(Rejection::LeaseExists);
        }
        let ttl_s = ttl_s.max(MIN_LEASE_TTL_S);
        self.set(id, ttl_s);
        Ok(ttl_s)
    }

    /// Renews a lease for its full TTL. Returns the TTL in seconds, or `None` if the lease does not exist.
    pub(crate) fn renew(&mut self, id: LeaseId) -> Option<i64> {
        let ttl_s = self.table.get(&id)?.ttl_s;
        self.set(id, ttl_s);
        Some(ttl_s)
    }

    fn set(&mut self, id: LeaseId, ttl_s: i64) {
        let expiry_ms = self.time_ms.saturating_add((ttl_s as u64).saturating_mul(1000));
        if let Some(old) = self.table.get(&id).copied() {
            self.forget(id, old);
        }
        self.table.alter(&id, |_, lease| *lease = Lease { ttl_s, expiry_ms });
        self.due.insert((expiry_ms, id));
        self.hash.add(of_lease(id, ttl_s, expiry_ms));
    }

    fn forget(&mut self, id: LeaseId, lease: Lease) {
        self.due.remove(&(lease.expiry_ms, id));
        self.hash.remove(of_lease(id, lease.ttl_s, lease.expiry_ms));
    }

    /// Removes a lease. Its keys stay attached until they are deleted.
    pub(crate) fn remove(&mut self, id: LeaseId) -> bool {
        match self.table.remove(&id) {
            Some(lease) => {
                self.forget(id, lease);
                true
            }
            None => false,
        }
    }

    pub(crate) fn is_due(&self, id: LeaseId) -> bool {
        self.table.get(&id).is_some_and(|lease| lease.expiry_ms <= self.time_ms)
    }

    /// Returns up to `max` expired leases, earliest expiry first.
    pub(crate) fn due(&self, max: usize) -> Vec<LeaseId> {
        let due = self.due.iter().take_while(|(expiry_ms, _)| *expiry_ms <= self.time_ms);
        due.take(max).map(|(_, id)| *id).collect()
    }

    /// Records a key's new version or tombstone, which moves the key from one lease to another. 0 is no lease.
    pub(crate) fn attach(&mut self, version: &Version, from: LeaseId, to: LeaseId) {
        let attached = |lease| Attached { lease, version: version.clone() };
        if from != 0 && from != to {
            self.keys.remove(&attached(from));
        }
        if to != 0 {
            self.keys.alter(&attached(to), |entry, ()| entry.version = version.clone());
        }
    }

    /// Replaces a version with `stored`, which lacks its value.
    pub(crate) fn evict(&mut self, stored: &Version) {
        let Some(attached) = Attached::of(stored) else { return };
        self.keys.modify(&attached, |entry, ()| {
            if entry.version.mod_revision() == stored.mod_revision() {
                entry.version = stored.clone();
            }
        });
    }

    /// The keys of a lease, sorted.
    pub(crate) fn keys(&self, id: LeaseId) -> Vec<Bytes> {
        let entries = self.keys.ascend(Some(&Attached { lease: id, version: Version::of_key(&[]) }));
        entries
            .take_while(|(entry, ())| entry.lease == id)
            .map(|(entry, ())| Bytes::copy_from_slice(entry.key()))
            .collect()
    }

    pub(crate) fn info(&self, id: LeaseId) -> Option<LeaseInfo> {
        let lease = self.table.get(&id)?;
        let remaining_ms = lease.expiry_ms.saturating_sub(self.time_ms);
        Some(LeaseInfo { id, ttl_s: lease.ttl_s, remaining_ms, keys: self.keys(id) })
    }

    pub(crate) fn ids(&self) -> Vec<LeaseId> {
        self.table.ascend(None).map(|(id, _)| *id).collect()
    }
}
