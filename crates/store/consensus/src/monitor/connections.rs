//! Keeps the connections between voters open, also those that only an election or a new leader uses.
//!
//! Opening one takes a DNS lookup and up to three round trips, which would otherwise be part of every failover.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Interval between two checks of the connections.
const INTERVAL: Duration = Duration::from_secs(1);

/// The task that opens the connections to the other voters.
pub(crate) struct ConnectionMonitor {
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl ConnectionMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let RaftStatus { member_id, members, .. } = self.status.borrow().clone();
            let others = members.iter().filter(|other| other.voter && other.id != member_id);
            let links: Vec<_> =
                others.map(|other| self.peers.links(other.id, &other.member.peer_addr)).collect();
            join_all(links.iter().map(|links| links.open())).await;
        }
    }
}
