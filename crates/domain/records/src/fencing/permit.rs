//! Computes the deadline of one attempt from its node's renewals and from promises. Times are the node's, in milliseconds.

use kv_types::LeaseId;
use serde::{Deserialize, Serialize};

use crate::record::{Fence, Witness};

/// The outage timeout is shortened by this fraction, for clocks whose rates differ by 1%.
const DRIFT_DIVISOR: u64 = 50;

/// An attempt's right to run. The next process of its node continues from the serialized form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// Every fence that the owner key has, or that a write in flight may give it.
    grants: Vec<Grant>,
    deadline_ms: u64,
}

/// What allows an attempt to run under one fence, by the times at which the requests were sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Grant {
    fence: Fence,
    renewed_ms: u64,
    /// Every witness has granted a request that was sent at this time or later.
    promised_ms: u64,
    /// The same for each witness. A successor starts from `promised_ms`.
    #[serde(skip)]
    by_witness: Vec<u64>,
}

impl Grant {
    fn new(fence: Fence, renewed_ms: u64) -> Self {
        Self { fence, renewed_ms, promised_ms: 0, by_witness: Vec::new() }
    }

    fn until_ms(&self) -> u64 {
        (self.renewed_ms.max(self.promised_ms) + self.fence.valid_ms()).min(self.limit_ms())
    }

    fn limit_ms(&self) -> u64 {
        let outage_ms = self.fence.outage_ms - self.fence.outage_ms / DRIFT_DIVISOR;
        self.renewed_ms.saturating_add(outage_ms.max(self.fence.valid_ms()))
    }
}

impl Permit {
    /// Creates the permit of an attempt whose owner key has `fence`. Its lease was last renewed at `renewed_ms`.
    pub fn new(fence: Fence, renewed_ms: u64) -> Self {
        let grant = Grant::new(fence, renewed_ms);
        Self { deadline_ms: grant.until_ms(), grants: vec![grant] }
    }

    /// Returns the time at which the guard must kill the attempt. It never decreases.
    pub fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    /// Returns the latest deadline that promises can reach without another renewal.
    pub fn limit_ms(&self) -> u64 {
        self.grants.iter().map(Grant::limit_ms).min().unwrap_or(0).max(self.deadline_ms)
    }

    /// Iterates over the fences that the owner key may have.
    pub fn fences(&self) -> impl Iterator<Item = &Fence> {
        self.grants.iter().map(|grant| &grant.fence)
    }

    /// Iterates over the fences that need promises, because half of their last renewal has run out.
    pub fn overdue(&self, now_ms: u64) -> impl Iterator<Item = &Fence> {
        let is_overdue = move |grant: &&Grant| now_ms > grant.renewed_ms + grant.fence.valid_ms() / 2;
        self.grants.iter().filter(is_overdue).map(|grant| &grant.fence).filter(|it| !it.witnesses.is_empty())
    }

    /// Notes that the store has acknowledged a renewal that was sent at `sent_ms`.
    pub fn renewed(&mut self, lease: LeaseId, sent_ms: u64) {
        for grant in self.grants.iter_mut().filter(|grant| grant.fence.lease == lease) {
            grant.renewed_ms = grant.renewed_ms.max(sent_ms);
        }
        self.extend();
    }

    /// Notes the responses to requests for promises, none of which was sent before `sent_ms`.
    pub fn promised(&mut self, sent_ms: u64, has_promised: impl Fn(&Witness, LeaseId) -> bool) {
        for Grant { fence, promised_ms, by_witness, .. } in &mut self.grants {
            by_witness.resize(fence.witnesses.len(), *promised_ms);
            for (witness, granted_ms) in fence.witnesses.iter().zip(by_witness.iter_mut()) {
                if has_promised(witness, fence.lease) {
                    *granted_ms = sent_ms.max(*granted_ms);
                }
            }
            *promised_ms = by_witness.iter().copied().min().unwrap_or(0);
        }
        self.extend();
    }

    /// Begins to obey `fence` too, whose lease was last renewed at `renewed_ms`. Returns true if it may be written to the
    /// owner key. Otherwise call this again after a renewal.
    pub fn propose(&mut self, fence: &Fence, renewed_ms: u64) -> bool {
        if self.fences().all(|known| known != fence) {
            self.grants.push(Grant::new(fence.clone(), renewed_ms));
        }
        self.grants.iter().any(|grant| grant.fence == *fence && grant.until_ms() >= self.deadline_ms)
    }

    /// Notes that the proposed `fence` has been written, after which no earlier write can be applied.
    pub fn confirm(&mut self, fence: &Fence) {
        self.grants.retain(|grant| grant.fence == *fence);
        self.extend();
    }

    fn extend(&mut self) {
        let allowed_ms = self.grants.iter().map(Grant::until_ms).min().unwrap_or(0);
        self.deadline_ms = self.deadline_ms.max(allowed_ms);
    }
}
