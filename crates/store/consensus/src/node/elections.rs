//! Responds to election requests, as far as the [`VoteGate`] and the election hold allow, and detects a leader that
//! lacks committed entries.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use raft_storage::Wal;

use crate::adapter::Raft;
use crate::adapter::log_store::log_id_at;
use crate::leader::handler::LeaderHandler;
use crate::state::State;
use crate::state::vote_gate::VoteGate;
use crate::transport::message::Reply;
use crate::transport::wire::WireVoteRequest;
use crate::types::{LogId, TypeConfig, term_of};

/// How long the target of a transfer waits for the leader's last entries.
const TRANSFER_CATCH_UP: Duration = Duration::from_millis(500);

pub(super) async fn vote(handler: &LeaderHandler, gate: &VoteGate, rpc: WireVoteRequest) -> Reply {
    let raft = &handler.raft;
    let rpc = rpc.for_voter(raft.metrics().borrow_watched().vote);
    if !gate.admits(rpc.last_log_id) {
        return pre_vote(handler, gate, rpc).await;
    }
    raft.vote(rpc).await.map_or(Reply::Stopped, |response| Reply::Vote(response.into()))
}

pub(super) async fn pre_vote(
    handler: &LeaderHandler,
    gate: &VoteGate,
    rpc: VoteRequest<TypeConfig>,
) -> Reply {
    let their_log = rpc.last_log_id;
    let is_admitted = gate.admits(their_log);
    let has_crossed = handler.hold.precedes(rpc.vote.leader_id.voted_for);
    let Ok(response) = handler.raft.pre_vote(rpc).await else { return Reply::Stopped };
    // The rival would reject a candidate whose log is shorter.
    let goes_first = has_crossed && response.last_log_id >= their_log;
    // The request may have waited for the sync of a vote, which starts a hold.
    let vote_granted = response.vote_granted && is_admitted && !goes_first && !handler.hold.is_held();
    Reply::Vote(VoteResponse { vote_granted, ..response }.into())
}

pub(super) async fn transfer(
    handler: &LeaderHandler,
    state: &State,
    mut rpc: TransferLeaderRequest<TypeConfig>,
) -> Reply {
    if let Some(reason) = state.why_not_leader() {
        return Reply::TransferLeader(Some(reason.into()));
    }
    let (raft, to) = (&handler.raft, *rpc.to_node_id());
    handler.expect_transfer();
    let is_target = raft.metrics().borrow_watched().id == to;
    if is_target && has_received(raft, rpc.last_log_id().copied()).await {
        // openraft would wait until these entries are durable, and give up sooner than a slow disk syncs. The sync of this
        // replica's vote covers them.
        rpc = TransferLeaderRequest::new(*rpc.from_leader(), to, None);
    }
    match raft.handle_transfer_leader(rpc).await {
        Ok(done) => Reply::TransferLeader(done.err().map(|e| e.to_string())),
        Err(_) => Reply::Stopped,
    }
}

/// Waits briefly until the log reaches `last`.
async fn has_received(raft: &Raft, last: Option<LogId>) -> bool {
    let mut metrics = raft.data_metrics();
    let received = async {
        while metrics.borrow_watched().last_log < last {
            metrics.changed().await.ok()?;
        }
        Some(())
    };
    matches!(tokio::time::timeout(TRANSFER_CATCH_UP, received).await, Ok(Some(())))
}

/// Rejects an append that contradicts an entry which this replica knows to be committed. openraft assumes that this
/// cannot happen, and would go on with a diverged state. It takes a loss that a member cannot detect: its whole data
/// directory was replaced by an older copy, or its disk acknowledged syncs that it did not perform.
pub(super) fn check_committed(wal: &Wal, rpc: &AppendEntriesRequest<TypeConfig>) -> Result<(), String> {
    // While a peer's checkpoint is installed, the committed position can be the checkpoint's and not the log's.
    let in_log = wal.committed().filter(|committed| wal.position(committed.index) == Some(*committed));
    let Some(committed) = in_log.or_else(|| wal.purged()) else { return Ok(()) };
    let ids = rpc.prev_log_id.iter().chain(rpc.entries.iter().map(|entry| &entry.log_id));
    let Some(theirs) = ids.take_while(|id| id.index <= committed.index).last() else { return Ok(()) };
    let agrees = match wal.position(theirs.index) {
        Some(mine) => log_id_at(mine) == *theirs,
        None => term_of(theirs) <= committed.term,
    };
    // A deposed leader may have entries that were overwritten, and openraft rejects it.
    if agrees || wal.vote().is_some_and(|vote| vote.term > rpc.vote.leader_id.term) {
        return Ok(());
    }
    Err(format!(
        "the leader's entry {} differs from the one that this replica has committed: the cluster has lost \
         acknowledged writes, which only this data directory may still have. To read them, start a copy of it with \
         force-new-cluster on other ports. Then remove this member, and re-add it with an empty directory",
        theirs.index
    ))
}
