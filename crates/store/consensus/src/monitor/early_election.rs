//! Replaces a leader that is known to have failed, without waiting for its lease and the election timeout.
//!
//! A voter ends the leader's lease locally, and starts a pre-vote. Another voter grants it only if it has ended the
//! lease too, so a quorum must observe the failure independently. Voters campaign in turn, ordered by id, to avoid a
//! split vote. The turns double in length with each round, until they fit a slow disk or link.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;

use crate::adapter::Raft;
use crate::types::status::RaftStatus;

/// Length of a voter's turn in the first round: enough for a vote and its sync on a typical disk.
const FIRST_TURN: Duration = Duration::from_millis(40);
/// Number of campaigns per voter before only the election timeout applies.
const ROUNDS: u32 = 7;

/// This replica has stopped.
pub(super) struct Stopped;

/// Campaigns against the leader in `seen` until there is a new one, at most [`ROUNDS`] times.
pub(super) async fn replace_leader(
    raft: &Raft,
    mut status: watch::Receiver<RaftStatus>,
    seen: &RaftStatus,
) -> Result<(), Stopped> {
    let vote = raft.metrics().borrow_watched().vote;
    let Some(failed) = seen.leader.filter(|_| vote.leader_id.term == seen.term) else { return Ok(()) };
    // A transfer to the failed leader itself only ends its lease here, for the rest of its term. It has no effect if
    // the vote has changed.
    let ended = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, failed, None));
    if ended.await.map_err(|_| Stopped)?.is_err() {
        return Ok(());
    }
    let others = seen.members.iter().filter(|member| member.voter && member.id != failed);
    let mut ids: Vec<u64> = others.map(|member| member.id).collect();
    ids.sort_unstable();
    let Some(position) = ids.iter().position(|id| *id == seen.member_id) else { return Ok(()) };
    let mut pause = FIRST_TURN * position as u32;
    for round in 0..ROUNDS {
        let replaced = status.wait_for(|now| now.leader.is_some() && now.term != seen.term);
        // Drop the `watch::Ref` immediately: it must not be held across an await.
        let replaced = tokio::time::timeout(pause, replaced).await.map(|seen| seen.map(drop));
        match replaced {
            Ok(seen) => return seen.map_err(|_| Stopped),
            Err(_) => raft.trigger().elect(true).await.map_err(|_| Stopped)?,
        }
        // The rest of this round, then the turns before this voter's in the next, which are twice as long.
        pause = FIRST_TURN * (1 << round) * (ids.len() + position) as u32;
    }
    Ok(())
}
