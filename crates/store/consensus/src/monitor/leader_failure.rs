//! Starts an election as soon as the leader's process exits, without waiting for the election timeout.
//!
//! ```text
//!  a connection from the leader closes  -> connect to its peer port
//!      accepted, or timed out           -> do nothing: the process may be alive
//!      refused                          -> the process is gone: end the leader's lease here, start a pre-vote
//! ```
//!
//! One replica that a firewall cuts off cannot depose a healthy leader: see `early_election`. If the whole machine
//! fails, no connection is refused, and `leader_silence` detects the failure.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};

use super::early_election::replace_leader;
use crate::adapter::Raft;
use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Number of connection attempts. A dying process may keep its port open briefly after its connections close.
const PROBES: usize = 3;
/// Interval between those attempts.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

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
            if !self.is_gone(&address).await {
                continue;
            }
            tracing::info!(
                leader,
                term = status.term,
                "the leader's peer port refuses connections; starting an early election"
            );
            if replace_leader(&self.raft, self.status.clone(), &status).await.is_err() {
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
}
