//! Starts an election when a quorum finds the leader silent: its process is frozen, or its host or network is gone.
//!
//! ```text
//!  listen to the leader's beacons                  transport::beacon
//!  no beacon and no append for the failure timeout suspicion
//!  ask the other voters whether they suspect it    until a quorum does, or the leader is heard again
//!  end its lease here, and campaign                early_election
//! ```
//!
//! The lease is ended only once a quorum agrees, because openraft does not restore it within a term: suspicions that
//! followers have at different times must not add up. If any step fails, the election timeout applies as usual.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::early_election::replace_leader;
use super::suspicion::Suspicion;
use crate::adapter::Raft;
use crate::retry;
use crate::transport::message::{Purpose, Reply, Request};
use crate::transport::peers::Peers;
use crate::types::status::{MemberStatus, RaftStatus};

/// The task that starts an election when the leader is silent.
pub(crate) struct LeaderSilenceMonitor {
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) suspicion: Arc<Suspicion>,
    /// The silence after which the leader is suspected.
    pub(crate) timeout: Duration,
}

impl LeaderSilenceMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut status = self.status.clone();
        while let Ok((Some(leader), term)) =
            status.wait_for(is_voting_follower).await.map(|now| now.leadership())
        {
            let changed =
                async { status.wait_for(|now| now.leadership() != (Some(leader), term)).await.is_ok() };
            let seen = tokio::select! {
                running = changed => if running { continue } else { return },
                never = self.listen(leader, term) => match never {},
                seen = self.confirmed(leader, term) => seen,
            };
            tracing::warn!(leader, term, "a quorum finds the leader silent; starting an early election");
            // The other voters still need this one's confirmation, so the suspicion outlasts the listener.
            if replace_leader(&self.raft, self.status.clone(), &seen).await.is_err() {
                return;
            }
            self.suspicion.clear();
        }
    }

    /// Keeps a beacon connection to the leader open, and the suspicion up to date.
    async fn listen(&self, leader: u64, term: u64) -> ! {
        let me = &self.peers.me;
        let hello = me.hello(Purpose::Beacons, leader);
        let mut backoff = retry::BEACONS.start_seeded(me.member_id);
        loop {
            let address = self.status.borrow().member(leader).map(|it| it.member.peer_addr.clone());
            if let Some(address) = address {
                match self.peers.open(&hello, &address).await {
                    Ok(beacons) => self.suspicion.listen(beacons, term, self.timeout).await,
                    Err(error) => {
                        tracing::debug!(%error, leader, "failed to subscribe to the leader's beacons")
                    }
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Waits until a quorum that includes this replica suspects the leader, and returns the status at that time.
    async fn confirmed(&self, leader: u64, term: u64) -> RaftStatus {
        loop {
            self.suspicion.raised(term).await;
            let seen = RaftStatus { leader: Some(leader), term, ..self.status.borrow().clone() };
            if self.quorum_agrees(&seen).await {
                return seen;
            }
            tokio::time::sleep(self.timeout / 10).await;
        }
    }

    async fn quorum_agrees(&self, seen: &RaftStatus) -> bool {
        let voters = || seen.members.iter().filter(|member| member.voter);
        let others = voters().filter(|voter| voter.id != seen.member_id && Some(voter.id) != seen.leader);
        let mut responses: FuturesUnordered<_> = others.map(|voter| self.agrees(voter, seen.term)).collect();
        for _ in 0..voters().count() / 2 {
            if responses.next().await != Some(true) {
                return false;
            }
        }
        self.suspicion.holds(seen.term)
    }

    /// Asks a voter until it suspects the leader too. Returns false if this replica no longer does.
    async fn agrees(&self, voter: &MemberStatus, term: u64) -> bool {
        let mut backoff = retry::SUSPECTS.start_seeded(self.peers.me.member_id ^ voter.id);
        while self.suspicion.holds(term) {
            let links = self.peers.links(voter.id, &voter.member.peer_addr);
            let reply =
                links.control.call(Request::Suspects { term }, vec![], self.peers.connect_timeout).await;
            if let Ok(Reply::Suspects(true)) = reply {
                return true;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        false
    }
}

fn is_voting_follower(status: &RaftStatus) -> bool {
    status.leader.is_some()
        && !status.is_leader()
        && status.member(status.member_id).is_some_and(|me| me.voter)
}
