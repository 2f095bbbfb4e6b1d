//! Tracks the current leader, and whether it still has a quorum.
//!
//! A partitioned replica keeps reporting its last known leader, so the leader's id proves nothing. The probe
//! periodically requests a read index, which only a leader with a quorum can provide.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus::RaftStatus;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::raft::Consensus;
use crate::metrics::counters::{Counters, count};

/// Election timeouts without a response after which the leader counts as lost, as in etcd.
const PROBE_ELECTION_TIMEOUTS: u32 = 3;

/// Keeps the term in response headers up to date, and logs and counts leader changes.
pub(crate) async fn follow(
    mut status: watch::Receiver<RaftStatus>,
    term: Arc<AtomicU64>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
) {
    let mut leader = None;
    loop {
        let now = status.borrow_and_update().clone();
        term.store(now.term, Ordering::Relaxed);
        if leader != now.leader {
            leader = now.leader;
            match now.leader {
                Some(leader) => {
                    count(&counters.leader_changes);
                    tracing::info!(term = now.term, leader, is_leader = now.is_leader(), "leader elected");
                }
                None => tracing::warn!(term = now.term, "lost the leader"),
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
        }
    }
}

/// Keeps `known` true while a leader with a quorum responds. `election` is the maximum election timeout.
pub(crate) async fn probe(
    consensus: Arc<dyn Consensus>,
    known: watch::Sender<bool>,
    election: Duration,
    shutdown: CancellationToken,
) {
    loop {
        let has_quorum = tokio::select! {
            () = shutdown.cancelled() => return,
            result = consensus.read_index(election * PROBE_ELECTION_TIMEOUTS) => result.is_ok(),
        };
        let changed = known.send_if_modified(|known| std::mem::replace(known, has_quorum) != has_quorum);
        match (changed, has_quorum) {
            (true, true) => tracing::info!("quorum is available"),
            (true, false) => tracing::warn!("quorum is unavailable; serving only serializable reads"),
            (false, _) => {}
        }
        // Without a quorum, keep a probe in flight almost all the time, so that recovery is noticed immediately.
        let pause = if has_quorum { election } else { election / 16 };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}
