//! Takes a comparison of clocks to the leader, which keeps the tally. `cluster_clock` has the protocol.

use std::sync::Arc;
use std::time::Duration;

use cluster_clock::{Query, Tally, Verdict};
use kv_types::seams::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::ReadError;
use crate::state::lease_clock::LeaseClock;
use crate::transport::link::Link;
use crate::transport::message::{Reply, Request};
use crate::transport::peers::{Peers, Route};
use crate::types::status::RaftStatus;

/// Below the time after which a client tries another replica.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Responds to queries for the cluster's time, or forwards them.
pub(crate) struct ClockService {
    pub(crate) tally: Mutex<Tally>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl ClockService {
    /// Returns the leader's verdict.
    pub(crate) async fn compare(&self, query: Query) -> Result<Verdict, ReadError> {
        let status = self.status.borrow().clone();
        match self.peers.route(status.leader, &status).ok_or(ReadError::Timeout)? {
            Route::Local => self.respond(query).ok_or(ReadError::Timeout),
            Route::Remote(links) => {
                let forwarded = timeout(FORWARD_TIMEOUT, forward(&links.probes, &query)).await;
                forwarded.unwrap_or(Err(ReadError::Timeout))
            }
        }
    }

    /// Handles a query that a follower has forwarded.
    pub(crate) fn respond_to_peer(&self, query: &str) -> Reply {
        let verdict = serde_json::from_str(query).ok().and_then(|query| self.respond(query));
        Reply::Clock(verdict.and_then(|verdict| serde_json::to_string(&verdict).ok()))
    }

    /// Returns `None` unless this replica is the leader.
    fn respond(&self, query: Query) -> Option<Verdict> {
        let term = Some(self.status.borrow()).filter(|status| status.is_leader())?.term;
        let steady_ms = self.lease_clock.stamp(term)?.lease_time_ms;
        let mut tally = self.tally.lock();
        Some(tally.respond(query, term, self.clock.now().as_millis() as u64, steady_ms))
    }
}

async fn forward(link: &Link, query: &Query) -> Result<Verdict, ReadError> {
    let query = serde_json::to_string(query).expect("a query is plain data");
    match link.call(Request::Clock(query), vec![], 2 * FORWARD_TIMEOUT).await {
        Ok(Reply::Clock(Some(verdict))) => serde_json::from_str(&verdict).map_err(|_| ReadError::Timeout),
        _ => Err(ReadError::Timeout),
    }
}
