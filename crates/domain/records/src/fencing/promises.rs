//! Keeps a dispatcher's promises, and decides when it may evict a job. Times are milliseconds since the dispatcher has
//! locked its directory.

use std::collections::{HashMap, HashSet};

use kv_types::LeaseId;

use super::MAX_TTL_MS;
use crate::record::Fence;

/// The most leases for which promises are remembered. Requests for further ones are rejected.
const MAX_LEASES: usize = 100_000;

/// One dispatcher's side of the protocol.
#[derive(Debug)]
pub struct Promises {
    id: String,
    promised_ms: HashMap<LeaseId, u64>,
    /// When the store first said that a lease no longer exists.
    ended_ms: HashMap<LeaseId, u64>,
    /// The leases of registrations and fences, once the records have been read.
    known: Option<HashSet<LeaseId>>,
}

impl Promises {
    /// Creates the state of the dispatcher with this witness id.
    pub fn new(id: String) -> Self {
        Self { id, promised_ms: HashMap::new(), ended_ms: HashMap::new(), known: None }
    }

    /// Returns the dispatcher's witness id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Promises not to evict the jobs of `lease` for its TTL. Returns false if the lease is known to have ended, which
    /// shows that the store works and that the node is cut off.
    pub fn promise(&mut self, lease: LeaseId, now_ms: u64) -> bool {
        let is_known = self.known.as_ref().is_none_or(|known| known.contains(&lease));
        let fits = self.promised_ms.len() < MAX_LEASES || self.promised_ms.contains_key(&lease);
        let is_granted = is_known && fits && !self.has_ended(lease);
        if is_granted {
            self.promised_ms.insert(lease, now_ms);
        }
        is_granted
    }

    /// Sets the leases that the records name, and forgets what can no longer matter.
    pub fn set_known(&mut self, leases: HashSet<LeaseId>, now_ms: u64) {
        self.ended_ms.retain(|lease, _| leases.contains(lease));
        self.promised_ms.retain(|_, at_ms| now_ms < *at_ms + MAX_TTL_MS);
        self.known = Some(leases);
    }

    /// Notes that a linearizable read has not found the lease.
    pub fn note_ended(&mut self, lease: LeaseId, now_ms: u64) {
        self.ended_ms.entry(lease).or_insert(now_ms);
    }

    /// True after [`Self::note_ended`].
    pub fn has_ended(&self, lease: LeaseId) -> bool {
        self.ended_ms.contains_key(&lease)
    }

    /// True if the attempt under `fence` is certain to be dead.
    pub fn may_evict(&self, fence: &Fence, now_ms: u64) -> bool {
        self.evicts_at_ms(fence).is_some_and(|at_ms| now_ms >= at_ms)
    }

    /// Returns when that will be, or `None` while the lease may exist.
    pub fn evicts_at_ms(&self, fence: &Fence) -> Option<u64> {
        let ended_ms = self.ended_ms.get(&fence.lease)?;
        if fence.witnesses.iter().all(|witness| witness.id != self.id) {
            return Some(ended_ms.saturating_add(fence.outage_ms));
        }
        // The previous process of this dispatcher may have promised until this one started.
        let promised_ms = self.promised_ms.get(&fence.lease).copied().unwrap_or(0);
        Some(promised_ms.saturating_add(fence.ttl_ms))
    }
}
