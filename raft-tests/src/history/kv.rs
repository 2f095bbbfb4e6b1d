//! Defines an operation on the store: its request, its call and return times, and its outcome.

use std::time::Duration;

use kv_client::KvError;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest, Revision,
    Txn, TxnReply,
};

use super::Timestamp;

/// One invocation and its completion.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation {
    /// The client's id, which checkers only print. Unlike a Jepsen process, a client may have concurrent operations.
    pub client: u64,
    /// When the call was made.
    pub invoked_at: Timestamp,
    /// When it returned; `None` if it never did.
    pub returned_at: Option<Timestamp>,
    /// The request.
    pub input: Input,
    /// The result, as the client saw it.
    pub outcome: Outcome,
}

/// A request to the store.
#[derive(Debug, Clone, PartialEq)]
pub enum Input {
    /// A read.
    Range(RangeRequest),
    /// A put.
    Put(PutRequest),
    /// A delete.
    DeleteRange(DeleteRangeRequest),
    /// A transaction, which may be read-only.
    Txn(Txn),
    /// A compaction.
    Compact(Revision),
    /// A new lease; id 0 lets the store choose.
    LeaseGrant {
        /// The requested id.
        id: LeaseId,
        /// The requested TTL.
        ttl: Duration,
    },
    /// A renewal.
    LeaseKeepAlive(LeaseId),
    /// A revocation.
    LeaseRevoke(LeaseId),
    /// A query of a lease's remaining TTL.
    LeaseTimeToLive(LeaseId),
}

/// How an operation completed. The variants are Jepsen's `ok`, `fail` and `info`.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The operation succeeded.
    Ok {
        /// The revision in the response header; `None` for leases and compactions: the client library omits it.
        revision: Option<Revision>,
        /// The response body.
        reply: Reply,
    },
    /// The operation did not take effect, and never will.
    Failed(Failure),
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

/// Why an operation definitely did not take effect.
#[derive(Debug, Clone, PartialEq)]
pub enum Failure {
    /// The request was never sent, or the store did not process it (no leader, overload).
    NotSent,
    /// The store rejected the request as invalid. The reference model must reject it too.
    Rejected {
        /// gRPC code.
        code: i32,
        /// The error message.
        message: String,
    },
    /// The requested revision is compacted.
    Compacted {
        /// The compact revision.
        compact_revision: Revision,
    },
}

/// The body of a successful response.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The response to a range.
    Range(RangeReply),
    /// The response to a put.
    Put(PutReply),
    /// The response to a delete.
    DeleteRange(DeleteRangeReply),
    /// The response to a transaction.
    Txn(TxnReply),
    /// The empty response to a compaction or a revocation.
    Done,
    /// The response to a grant.
    LeaseGrant {
        /// The granted id.
        id: LeaseId,
        /// The granted TTL.
        ttl: Duration,
    },
    /// The TTL after a renewal; `None` if the lease does not exist.
    LeaseKeepAlive(Option<Duration>),
    /// The remaining TTL; `None` if the lease does not exist.
    LeaseTimeToLive(Option<Duration>),
}

impl Input {
    /// True if the call cannot change anything.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Range(_) | Self::LeaseTimeToLive(_) => true,
            Self::Txn(txn) => txn.is_read_only(),
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Compact(_)
            | Self::LeaseGrant { .. }
            | Self::LeaseKeepAlive(_)
            | Self::LeaseRevoke(_) => false,
        }
    }
}

impl Outcome {
    /// Classifies a client error as a definite failure or an unknown outcome.
    pub(crate) fn from_error(error: &KvError) -> Self {
        match error {
            KvError::Rejected { code, message } => {
                Self::Failed(Failure::Rejected { code: *code, message: message.clone() })
            }
            KvError::Compacted { compact_revision } => {
                Self::Failed(Failure::Compacted { compact_revision: *compact_revision })
            }
            KvError::NotSent(_) => Self::Failed(Failure::NotSent),
            KvError::Unknown(_) => Self::Unknown,
        }
    }
}

impl Operation {
    /// True if the operation succeeded.
    pub fn is_ok(&self) -> bool {
        matches!(self.outcome, Outcome::Ok { .. })
    }

    /// True if the operation may or may not have taken effect.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown)
    }

    /// The revision in the response header.
    pub fn revision(&self) -> Option<Revision> {
        match &self.outcome {
            Outcome::Ok { revision, .. } => *revision,
            Outcome::Failed(_) | Outcome::Unknown => None,
        }
    }
}
