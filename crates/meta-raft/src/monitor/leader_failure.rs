//! Starts an election as soon as the leader's process exits, without waiting for the election timeout.
//!
//! ```text
//!  a connection from the leader closes  -> connect to its peer port
//!      accepted, or timed out           -> do nothing: the election timeout applies
//!      refused                          -> the process is gone: end the leader's lease here, start a pre-vote
//! ```
//!
//! A voter grants the pre-vote only if it has ended the lease too, so a quorum must observe the failure
//! independently. One replica that a firewall cuts off cannot depose a healthy leader. Voters campaign in turn,
//! ordered by id, to avoid a split vote. If the whole machine fails, no connection is refused and the election
//! timeout applies.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::{Notify, watch};

use crate::adapter::Raft;
use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Number of connection attempts. A dying process may keep its port open briefly after its connections close.
const PROBES: usize = 3;
/// Interval between those attempts.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Delay between the campaigns of two voters: enough for a vote and its sync on a typical disk.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(40);
/// Number of campaigns per voter before it falls back to the election timeout.
const ROUNDS: usize = 3;

/// The task that starts an election when the leader's process has exited.
pub(crate) struct LeaderFailureMonitor {
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// Notified whenever a connection from the leader closes.
    pub(crate) left: Arc<Notify>,
}

impl LeaderFailureMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        loop {
            self.left.notified().await;
            let status = self.status.borrow().clone();
            let Some(leader) = status.leader.filter(|_| !status.is_leader()) else { continue };
            let Some(address) = status.member(leader).map(|it| it.member.peer_addr.clone()) else { continue };
            if self.is_gone(&address).await && self.replace(leader, &status).await.is_err() {
                return;
            }
        }
    }

    /// Returns true if the leader's peer port refuses connections.
    async fn is_gone(&self, address: &str) -> bool {
        for _ in 0..PROBES {
            let connected = tokio::time::timeout(self.peers.connect_timeout, self.peers.net.connect(address));
            match connected.await {
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
                Ok(_) => tokio::time::sleep(PROBE_INTERVAL).await,
                Err(_) => return false,
            }
        }
        false
    }

    /// Campaigns until there is a new leader, at most [`ROUNDS`] times. Fails if this replica has stopped.
    async fn replace(&self, dead: u64, seen: &RaftStatus) -> Result<(), Stopped> {
        tracing::info!(
            leader = dead,
            term = seen.term,
            "the leader's peer port refuses connections; starting an early election"
        );
        let vote = self.raft.metrics().borrow_watched().vote;
        // A transfer to the dead leader itself only ends its lease here. It has no effect if the vote has changed.
        let ended = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, dead, None));
        if ended.await.map_err(|_| Stopped)?.is_err() {
            return Ok(());
        }
        let others = seen.members.iter().filter(|member| member.voter && member.id != dead);
        let mut ids: Vec<u64> = others.map(|member| member.id).collect();
        ids.sort_unstable();
        let Some(turn) = ids.iter().position(|id| *id == seen.member_id) else { return Ok(()) };
        let mut pause = CAMPAIGN_STAGGER * turn as u32;
        let mut status = self.status.clone();
        for _ in 0..ROUNDS {
            let replaced = status.wait_for(|now| now.leader.is_some_and(|leader| leader != dead));
            // Drop the `watch::Ref` immediately: it must not be held across an await.
            let replaced = tokio::time::timeout(pause, replaced).await.map(|seen| seen.map(drop));
            match replaced {
                Ok(seen) => return seen.map_err(|_| Stopped),
                Err(_) => self.raft.trigger().elect(true).await.map_err(|_| Stopped)?,
            }
            pause = CAMPAIGN_STAGGER * ids.len() as u32;
        }
        Ok(())
    }
}

/// This replica has stopped.
struct Stopped;
