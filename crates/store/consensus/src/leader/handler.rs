//! Handles requests on the leader: stamps and appends batches, and confirms read indexes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::vote::RaftLeaderId;
use openraft::{LinearizerOption, TryAsRef};

use crate::adapter::Raft;
use crate::adapter::flush_times::FlushTimes;
use crate::adapter::log_store::LogStore;
use crate::state::election_hold::ElectionHold;
use crate::state::lease_clock::LeaseClock;
use crate::transport::message::{Forwarded, NotLeader};
use crate::types::Proposal;
use crate::types::payload;

/// Handles proposals and read index requests. On a follower it responds with the leader's id.
#[derive(Clone)]
pub(crate) struct LeaderHandler {
    pub(crate) raft: Raft,
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) read_timeout: Duration,
    pub(crate) log: LogStore,
    pub(crate) flush_times: Arc<FlushTimes>,
    pub(crate) hold: Arc<ElectionHold>,
    pub(crate) stall: Arc<CommitStall>,
}

impl LeaderHandler {
    /// Stamps a batch with the lease time, proposes it in the term of the stamp, and waits until it is applied here.
    /// Returns `None` if this replica has stopped.
    pub(crate) async fn propose(&self, mut batch: BytesMut) -> Option<Forwarded> {
        self.log.wait_for_capacity().await;
        let leader = match self.raft.as_leader() {
            Ok(leader) => leader,
            Err(forward) => return Some(not_appended(forward.leader_id)),
        };
        let leadership = leader.leader_id().to_committed();
        if batch.len() > payload::MAX_BATCH_ENTRY_BYTES {
            tracing::error!(
                bytes = batch.len(),
                "rejected a batch that exceeds the size limit of a log entry"
            );
            return Some(not_appended(None));
        }
        if !payload::stamp(&mut batch, self.lease_clock.stamp(leadership.term)) {
            tracing::error!("rejected a batch with a malformed header");
            return Some(not_appended(None));
        }
        let (responder, done) = ProgressResponder::complete_only();
        let write = self.raft.write(Proposal(batch.freeze())).responder(responder).with_leader(leadership);
        if write.await.is_err() {
            return None;
        }
        Some(match done.await {
            Ok(Ok(_)) => Forwarded::Applied,
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => not_appended(forward.leader_id),
            // The entry was discarded, or the replica is stopping with the entry in its log.
            Ok(Err(_)) | Err(_) => Forwarded::Discarded,
        })
    }

    /// Like [`Self::propose`], for a batch that a peer forwarded. The batch is decoded first: a malformed entry,
    /// once committed, would stop every replica at every start.
    pub(crate) async fn propose_forwarded(&self, batch: BytesMut) -> Option<Forwarded> {
        if let Err(error) = payload::decode_batch(&batch) {
            tracing::error!(%error, "rejected a malformed batch forwarded by a peer");
            return Some(not_appended(None));
        }
        self.propose(batch).await
    }

    /// Confirms leadership with a quorum, starting after this call, and returns the index that a read must observe.
    pub(crate) async fn read_index(&self) -> Result<Result<u64, NotLeader>, ReplicaStopped> {
        let option = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(self.read_timeout);
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => match linearizer.read_log_id().index() {
                index if self.stall.is_at(index) => Ok(Err(NotLeader { leader: None })),
                index => Ok(Ok(index)),
            },
            Err(RaftError::APIError(error)) => Ok(Err(NotLeader { leader: leader_hint(&error) })),
            Err(RaftError::Fatal(_)) => Err(ReplicaStopped),
        }
    }

    /// Starts a leadership transfer to member `to`, if this replica is the leader.
    pub(crate) async fn transfer(&self, to: u64) {
        self.expect_transfer();
        // Fails only if the replica has stopped.
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    /// Delays this replica's own campaign, so that the target of a transfer has time to win.
    pub(crate) fn expect_transfer(&self) {
        self.hold.on_transfer(self.flush_times.last_sync());
    }
}

/// The best target for a leadership transfer: the most up-to-date other voter.
pub(crate) struct Successor {
    pub(crate) id: u64,
    /// The index of the last entry that it has synced.
    pub(crate) synced: u64,
}

/// Returns `None` on a follower.
pub(crate) fn successor(raft: &Raft) -> Option<Successor> {
    let metrics = raft.metrics().borrow_watched().clone();
    let matched = metrics.replication?;
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let others = matched.into_iter().filter(|(id, _)| *id != metrics.id && voters.contains(id));
    // In an idle cluster, a dead member's log is as long as any.
    let last_response = |id: &u64| metrics.heartbeat.as_ref()?.get(id)?.map(|instant| *instant);
    let (id, matched) = others.max_by_key(|(id, matched)| (*matched, last_response(id)))?;
    Some(Successor { id, synced: matched.map_or(0, |last| last.index) })
}

/// The commit index at which the leader has stalled. The next commit therefore ends the stall at once.
#[derive(Debug, Default)]
pub(crate) struct CommitStall(AtomicU64);

impl CommitStall {
    pub(crate) fn set(&self, committed: u64) {
        self.0.store(committed, Ordering::Relaxed);
    }

    /// Returns true if the entry after `index` has waited too long. No read index is 0.
    pub(crate) fn is_at(&self, index: u64) -> bool {
        self.0.load(Ordering::Relaxed) == index
    }
}

#[derive(Debug)]
pub(crate) struct ReplicaStopped;

fn not_appended(leader: Option<u64>) -> Forwarded {
    Forwarded::NotAppended(NotLeader { leader })
}

fn leader_hint(error: &LinearizableReadError<crate::types::TypeConfig>) -> Option<u64> {
    error.try_as_ref().and_then(|forward| forward.leader_id)
}
