//! Exposes a read-only view of a replica's consensus state and log, for invariant checkers.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::Batch;
use kv_types::codec::CodecError;
use openraft::async_runtime::WatchReceiver;
use raft_storage::Wal;

use super::handle::RaftHandle;
use crate::types::EntryPayload;
use crate::types::payload::{decode_batch, decode_entry};

/// A consistent view of a replica's Raft state at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inspection {
    /// This member's id.
    pub member_id: u64,
    /// The term of its vote.
    pub term: u64,
    /// The member that it voted for, or that it knows to be elected.
    pub voted_for: u64,
    /// True if `voted_for` won the election.
    pub elected: bool,
    /// True if this member was elected in `term` and has not stepped down.
    pub leads: bool,
    /// The member that it believes to be the leader.
    pub leader: Option<u64>,
    /// Index of the last entry it knows to be committed.
    pub committed: Option<u64>,
    /// Index of the newest checkpoint.
    pub checkpoint: Option<u64>,
    /// Index of the newest peer checkpoint that was passed to openraft. The log, the state and the commit index then
    /// advance to it one after another, not atomically.
    pub offered: Option<u64>,
    /// True if openraft stopped on an error, such as a disk failure. The other fields may then be ahead of the disk.
    pub ended: bool,
    /// The voters of the effective membership; two sets during joint consensus.
    pub voters: Vec<BTreeSet<u64>>,
}

/// A log entry as the state machine sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoggedEntry {
    /// A batch of commands.
    Batch(Batch),
    /// An entry without commands: a leader's blank first entry, or a membership.
    Skipped,
}

impl LoggedEntry {
    /// Decodes the payload of an entry.
    pub fn read(payload: Bytes) -> Result<Self, CodecError> {
        match decode_entry(0, 0, payload)?.payload {
            EntryPayload::Normal(proposal) => decode_batch(&proposal.0).map(Self::Batch),
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Self::Skipped),
        }
    }
}

impl RaftHandle {
    /// Returns the write-ahead log, for reading only.
    pub fn log(&self) -> &Arc<Wal> {
        &self.inner.wal
    }

    /// Returns the last entry that this leader counts as stored on `member`. Only the simulator may use it.
    pub fn matched_index(&self, member: u64) -> Option<u64> {
        self.inner.raft.metrics().borrow_watched().replication.as_ref()?.get(&member)?.map(|id| id.index)
    }

    /// Captures the current Raft state for invariant checks.
    pub fn inspect(&self) -> Inspection {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let vote = &metrics.vote;
        Inspection {
            member_id: metrics.id,
            term: vote.leader_id.term,
            voted_for: vote.leader_id.voted_for,
            elected: vote.committed,
            leads: metrics.state.is_leader() && vote.committed,
            leader: metrics.current_leader,
            committed: metrics.local_committed.as_ref().map(|id| id.index),
            checkpoint: self.inner.checkpoints.newest().map(|newest| newest.position.index),
            offered: self.inner.checkpoints.offered(),
            ended: metrics.running_state.is_err(),
            voters: metrics.membership_config.membership().get_joint_config().clone(),
        }
    }
}
