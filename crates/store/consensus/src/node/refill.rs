//! Finds out when a log that may have lost acknowledged entries is whole again, and keeps the watermark durable.
//!
//! Until then the replica neither votes nor campaigns, and is not ready. It does accept entries: an acknowledgement
//! covers only what its log really has. Either of two proofs ends the refill:
//!
//! * It has applied a command that it proposed after this start. The leader put that after every entry that this
//!   replica can have acknowledged before.
//! * Its log is as far as that of every other voter, and as far as its watermark says that it was. This needs no
//!   leader, so a cluster recovers even if the voters with a whole log are no quorum, as after a power failure.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_types::Command;
use openraft::raft::{VoteRequest, VoteResponse};
use raft_storage::{Wal, WalError};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::adapter::Raft;
use crate::adapter::log_store::{LogStore, log_id_at};
use crate::checkpoint::store::Checkpoints;
use crate::propose::proposer::Proposer;
use crate::seams::workers::{Workers, blocking};
use crate::state::State;
use crate::state::vote_gate::Candidates;
use crate::transport::message::{Reply, Request};
use crate::transport::peers::Peers;
use crate::types::status::{MemberStatus, RaftStatus};
use crate::types::{LogId, TypeConfig, Vote};

/// The time between two attempts at a proof.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Timeout of the command of the first proof. It exceeds any commit, because a new command would take as long.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A replica that still waits says why after this many attempts.
const ATTEMPTS_PER_WARNING: u32 = 5;
/// Bounds how far a power failure can set the watermark back.
const SYNC_WATERMARK_EVERY: Duration = Duration::from_secs(1);

/// The task that ends a pending refill, and then syncs the watermark.
pub(crate) struct Refill {
    pub(crate) raft: Raft,
    pub(crate) wal: Arc<Wal>,
    pub(crate) log: LogStore,
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl Refill {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        if let Err(error) = tokio::try_join!(self.refill(), self.sync_watermark()) {
            self.state.mark_failed(error.to_string());
        }
    }

    async fn sync_watermark(&self) -> std::io::Result<()> {
        let mut synced = None;
        loop {
            tokio::time::sleep(SYNC_WATERMARK_EVERY).await;
            let last = self.wal.durable();
            if std::mem::replace(&mut synced, last) != last {
                self.on_disk(Wal::sync_watermark).await?;
            }
        }
    }

    async fn refill(&self) -> std::io::Result<()> {
        let Some(refill) = self.wal.refill() else { return Ok(()) };
        tracing::warn!("this replica does not vote until its Raft log has been refilled");
        self.checkpoints.storage.damage.count(1, 0);
        tokio::select! {
            biased;
            () = self.apply_own_command() => {}
            () = self.reach_other_logs(refill.reached.map(log_id_at)) => {}
        }
        self.log.sync().await?;
        self.on_disk(Wal::end_refill).await?;
        self.checkpoints.storage.damage.count(0, 1);
        self.state.votes.set(Candidates::All);
        self.raft.runtime_config().elect(true);
        tracing::info!("the Raft log has been refilled; this replica votes again");
        if let Err(error) = self.on_disk(Wal::remove_damaged).await {
            tracing::warn!(%error, "failed to delete the damaged log segments");
        }
        Ok(())
    }

    /// The first proof.
    async fn apply_own_command(&self) {
        while self.proposer.propose(None, &Command::LeaseTick, PROPOSE_TIMEOUT).await.is_err() {
            tokio::time::sleep(ATTEMPT).await;
        }
    }

    /// The second proof. `reached` is the watermark's last entry.
    async fn reach_other_logs(&self, reached: Option<LogId>) {
        let mut next = Instant::now() + ATTEMPT;
        for attempt in 1u32.. {
            tokio::time::sleep_until(next).await;
            next = Instant::now() + ATTEMPT;
            let bound = self.furthest_log().await.map(|furthest| furthest.max(reached));
            if let Ok(bound) = bound {
                if self.wal.last().map(log_id_at) >= bound {
                    return;
                }
                self.state.votes.set(Candidates::Reaching(bound));
            }
            if attempt.is_multiple_of(ATTEMPTS_PER_WARNING) && self.status.borrow().leader.is_none() {
                tracing::warn!(
                    unreachable = bound.err(),
                    reached = reached.map(|at| at.index),
                    "waiting for a leader to refill the Raft log: start the other members. If a majority has lost \
                     entries for good, start the member with the longest log with force-new-cluster"
                );
            }
        }
    }

    /// Returns the last entry of the furthest log among the other voters, or the name of one that did not respond.
    async fn furthest_log(&self) -> Result<Option<LogId>, String> {
        let RaftStatus { member_id, members, .. } = self.status.borrow().clone();
        let others: Vec<_> = members.iter().filter(|other| other.voter && other.id != member_id).collect();
        if others.is_empty() {
            return Err("no other voter is known".into());
        }
        let ends = join_all(others.into_iter().map(|other| self.last_entry_of(other, member_id))).await;
        ends.into_iter().try_fold(None, |furthest, last| Ok(last?.max(furthest)))
    }

    /// A pre-vote changes nothing, and every release responds to it with the end of its log.
    async fn last_entry_of(&self, other: &MemberStatus, me: u64) -> Result<Option<LogId>, String> {
        let probe = Request::PreVote(VoteRequest::new(Vote::new(0, me), None).into());
        match self.peers.links(other.id, &other.member.peer_addr).control.call(probe, vec![], ATTEMPT).await {
            Ok(Reply::Vote(response)) => Ok(VoteResponse::<TypeConfig>::from(response).last_log_id),
            _ => Err(other.member.name.clone()),
        }
    }

    async fn on_disk(&self, work: fn(&Wal) -> Result<(), WalError>) -> std::io::Result<()> {
        let wal = self.wal.clone();
        blocking(&*self.workers, move || work(&wal)).await?.map_err(std::io::Error::other)
    }
}
