//! Responds to election requests, as far as the [`VoteGate`] allows, and detects a leader that lacks committed entries.

use meta_store::Wal;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::adapter::Raft;
use crate::adapter::log_store::log_id_at;
use crate::state::State;
use crate::state::vote_gate::VoteGate;
use crate::transport::message::Reply;
use crate::transport::wire::WireVoteRequest;
use crate::types::{TypeConfig, term_of};

pub(super) async fn vote(raft: &Raft, gate: &VoteGate, rpc: WireVoteRequest) -> Reply {
    let rpc = rpc.for_voter(raft.metrics().borrow_watched().vote);
    if !gate.admits(rpc.last_log_id) {
        return pre_vote(raft, gate, rpc).await;
    }
    raft.vote(rpc).await.map_or(Reply::Stopped, |response| Reply::Vote(response.into()))
}

pub(super) async fn pre_vote(raft: &Raft, gate: &VoteGate, rpc: VoteRequest<TypeConfig>) -> Reply {
    let is_admitted = gate.admits(rpc.last_log_id);
    let Ok(response) = raft.pre_vote(rpc).await else { return Reply::Stopped };
    Reply::Vote(VoteResponse { vote_granted: response.vote_granted && is_admitted, ..response }.into())
}

pub(super) async fn transfer(raft: &Raft, state: &State, rpc: TransferLeaderRequest<TypeConfig>) -> Reply {
    if let Some(reason) = state.why_not_leader() {
        return Reply::TransferLeader(Some(reason.into()));
    }
    match raft.handle_transfer_leader(rpc).await {
        Ok(done) => Reply::TransferLeader(done.err().map(|e| e.to_string())),
        Err(_) => Reply::Stopped,
    }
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
