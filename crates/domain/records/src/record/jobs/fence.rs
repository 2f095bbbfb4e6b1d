//! Defines the part of a job's owner key that says when the owner's attempt is certain to be dead.

use kv_types::LeaseId;
use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// The terms on which an attempt runs. [`crate::fencing`] describes the protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The lease of the owner's node.
    pub lease: LeaseId,
    /// The lease's TTL, which is also the duration of a promise.
    pub ttl_ms: u64,
    /// How long before the end of a renewal or a promise the attempt is killed.
    pub margin_ms: u64,
    /// How long after the last renewal promises can keep the attempt running.
    pub outage_ms: u64,
    /// The dispatchers whose promises do that. Without any, the owner key is attached to the lease.
    pub witnesses: Vec<Witness>,
    /// When the job will move, in Unix milliseconds, if its lease has ended and no witness is left. It is only for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_at_ms: Option<u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Fence {
    /// Returns the terms of an attempt that runs only while `lease` is renewed.
    pub fn leased(lease: LeaseId, ttl_ms: u64, margin_ms: u64) -> Self {
        Self { lease, ttl_ms, margin_ms, ..Self::default() }
    }

    /// Returns how long an attempt may run after the request for a renewal or a promise was sent.
    pub fn valid_ms(&self) -> u64 {
        self.ttl_ms.saturating_sub(self.margin_ms)
    }
}

/// A dispatcher that may evict a job, and so must promise not to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Witness {
    /// The value of [`crate::record::Node::witness_id`].
    pub id: String,
    /// The base URL of its REST API.
    pub url: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}
