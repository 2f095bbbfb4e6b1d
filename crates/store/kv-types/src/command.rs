//! Defines the commands that Raft replicates, and their responses. One log entry carries one [`Batch`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::alarm::Alarm;
use crate::auth::{AuthChange, Identity};
use crate::kv::{DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, Revision};
use crate::rejection::Rejection;
use crate::txn::{Op, Txn, TxnReply};

/// One boot of one member, which assigns sequence numbers to its commands. A later boot retires the earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Origin {
    /// The member's id.
    pub member: u64,
    /// The boot id, chosen at random at startup. Never 0.
    pub boot: u64,
}

/// The leader's lease time, attached to a batch when it is proposed. The state machine uses it only if the entry was
/// appended in `term`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStamp {
    /// The term in which the leader proposed the batch.
    pub term: u64,
    /// Lease time, in milliseconds; the state keeps the largest it has seen.
    pub lease_time_ms: u64,
}

/// A command with its sequence number, which is unique within the batch's origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequenced {
    /// The sequence number. It starts at 1 and is never reused. A retried proposal keeps its number.
    pub seq: u64,
    /// The command to execute.
    pub command: Command,
}

/// The payload of one Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The origin that assigned the sequence numbers.
    pub origin: Origin,
    /// The origin has completed every command with a lower sequence number. The state machine rejects those.
    pub low_water: u64,
    /// Lease time, set by the leader that proposes the batch.
    pub stamp: Option<LeaseStamp>,
    /// The commands, in execution order.
    pub commands: Vec<Sequenced>,
}

/// An operation of the state machine. Add variants only at the end: the encoding is positional.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Registers the batch's origin and retires the member's earlier boots. First command of each boot.
    RegisterOrigin,
    /// Writes one key.
    Put(PutRequest),
    /// Deletes a range of keys.
    DeleteRange(DeleteRangeRequest),
    /// Executes a transaction that may write.
    Txn(Txn),
    /// Discards the history below a revision.
    Compact(Revision),
    /// Creates a lease.
    LeaseGrant {
        /// The lease id, chosen before the proposal. Never 0.
        id: LeaseId,
        /// The TTL in seconds, already raised to the minimum.
        ttl: i64,
    },
    /// Revokes a lease and deletes its keys.
    LeaseRevoke {
        /// The lease to revoke.
        id: LeaseId,
    },
    /// Renews leases for their full TTL, counted from this entry's lease time.
    LeaseKeepAlive {
        /// The leases to renew.
        ids: Vec<LeaseId>,
    },
    /// Revokes expired leases. A lease is revoked only if it has expired at this entry's lease time and the entry was
    /// appended in `term`.
    LeaseExpire {
        /// The term of the leader that detected the expiry.
        term: u64,
        /// The leases to revoke.
        ids: Vec<LeaseId>,
    },
    /// Does nothing. The batch's stamp advances lease time.
    LeaseTick,
    /// Sets the cluster's identity when the cluster is formed, and later raises its feature level.
    SetCluster {
        /// The cluster's id.
        cluster_id: u64,
        /// The cluster's name.
        name: Bytes,
        /// The feature level that every member must support.
        feature_level: u32,
    },
    /// Raises or clears an alarm. Requires feature level 2.
    SetAlarm {
        /// The member and the kind of alarm.
        alarm: Alarm,
        /// True to raise the alarm, false to clear it.
        raised: bool,
    },
    /// Changes users and roles. Requires feature level 3.
    Auth(AuthChange),
    /// Executes a client's command if the user has permission. Used while authentication is enabled. Requires feature
    /// level 3.
    AsUser {
        /// The authenticated user.
        who: Identity,
        /// The client's command.
        command: Box<Command>,
    },
}

impl Command {
    /// Returns the lowest [feature level](crate::limits::FEATURE_LEVEL) at which every replica can decode this command.
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Auth(_) => 3,
            Self::AsUser { command, .. } => command.feature_level().max(3),
            Self::SetAlarm { .. } => 2,
            Self::Txn(txn) if txn.ops().any(|op| matches!(op, Op::Txn(_))) => 2,
            Self::RegisterOrigin
            | Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compact(_)
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseKeepAlive { .. }
            | Self::LeaseExpire { .. }
            | Self::LeaseTick
            | Self::SetCluster { .. } => 1,
        }
    }
}

/// The response to a successful command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The command returns no data (register, tick, expire, compact, revoke, set cluster, set alarm, auth).
    Done,
    /// The response to a put.
    Put(PutReply),
    /// The response to a delete.
    DeleteRange(DeleteRangeReply),
    /// The response to a transaction.
    Txn(TxnReply),
    /// The response to a lease grant.
    LeaseGrant {
        /// The id of the new lease.
        id: LeaseId,
        /// The granted TTL in seconds.
        ttl: i64,
    },
    /// The response to a keep-alive.
    LeaseKeepAlive {
        /// The TTL of each lease in seconds, in request order; 0 for an unknown lease.
        ttls: Vec<i64>,
    },
}

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The store's revision after the command.
    pub revision: Revision,
    /// The response, or the reason for the rejection. A rejected command changes nothing.
    pub result: Result<Response, Rejection>,
}
