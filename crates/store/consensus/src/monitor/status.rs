//! Publishes openraft's metrics as the replica's status, and marks the replica as serving.
//!
//! After a restart the state may be older than what this replica served before. It serves nothing until a leader
//! has confirmed one read index and the local state has reached it.
//!
//! Leader and membership changes are published at once. Log positions change with every write, so they are
//! published at most once per [`POSITION_INTERVAL`].

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::adapter::Raft;
use crate::bootstrap::discovery::Discovery;
use crate::leader::read_index::ReadQueue;
use crate::propose::proposer::Proposer;
use crate::retry;
use crate::state::State;
use crate::transport::peers::Peers;
use crate::types::status::{MemberStatus, RaftStatus};
use crate::types::{LogId, TypeConfig, Vote};

/// Timeout of one attempt to confirm a read index at startup.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum staleness of the published log positions.
const POSITION_INTERVAL: Duration = Duration::from_millis(15);

/// Clears `serving` when dropped, however the task ends.
struct Closing(watch::Sender<RaftStatus>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.send_modify(|status| status.serving = false);
    }
}

/// The part of openraft's server metrics that is published at once. They also have the time of the leader's last message,
/// which changes with every append.
#[derive(PartialEq)]
struct Leadership {
    vote: Vote,
    leader: Option<u64>,
    state: ServerState,
    memberships: [Option<LogId>; 2],
}

impl Leadership {
    fn of(metrics: &RaftServerMetrics<TypeConfig>) -> Self {
        let memberships =
            [*metrics.membership_config.log_id(), *metrics.committed_membership_config.log_id()];
        Self { vote: metrics.vote, leader: metrics.current_leader, state: metrics.state, memberships }
    }

    /// Waits for a change and records it. Also returns if openraft has stopped.
    async fn changed(&mut self, metrics: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>) {
        while metrics.changed().await.is_ok() {
            let current = Self::of(&metrics.borrow_watched());
            if current != *self {
                *self = current;
                return;
            }
        }
    }
}

/// Waits until the status should be published again. Returns false if openraft has stopped.
async fn changed(
    metrics: &mut WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    leadership_changed: impl Future<Output = ()>,
    published_at: Instant,
) -> bool {
    // The full metrics include the server metrics, and are sent after them.
    if metrics.changed().await.is_err() {
        return false;
    }
    // If openraft stops meanwhile, the final metrics contain the reason.
    let _ = tokio::time::timeout_at(published_at + POSITION_INTERVAL, leadership_changed).await;
    true
}

/// The task that turns openraft's metrics into a [`RaftStatus`].
pub(crate) struct StatusPublisher {
    pub(crate) cluster_id: u64,
    pub(crate) raft: Raft,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) state: Arc<State>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) to: watch::Sender<RaftStatus>,
}

impl StatusPublisher {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let _closing = Closing(self.to.clone());
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        let mut leadership = Leadership::of(&server.borrow_watched());
        let mut serving = false;
        let mut confirmed = std::pin::pin!(self.confirm());
        let mut failure = std::pin::pin!(self.state.failure());
        let mut verdict = None;
        let mut memberships = None;
        loop {
            let mut status = self.observe(&metrics.borrow_and_update(), &mut memberships, serving);
            status.failed = status.failed.or(verdict.take());
            let failed = status.failed.is_some();
            self.publish(status);
            let published_at = Instant::now();
            if failed {
                break;
            }
            tokio::select! {
                running = changed(&mut metrics, leadership.changed(&mut server), published_at) => if !running { break },
                () = &mut confirmed, if !serving => serving = true,
                reason = &mut failure => verdict = Some(reason),
            }
        }
        self.proposer.close();
        self.reads.close();
    }

    /// Waits until a leader has confirmed a read index and this replica has applied it. Retries without limit.
    async fn confirm(&self) {
        // A rolling restart must not go on while this replica cannot vote.
        self.state.votes.opened().await;
        let mut backoff = retry::READ_INDEX.start_seeded(self.to.borrow().member_id);
        while self.reads.read(self.state.applied(), CONFIRM_TIMEOUT).await.is_err() {
            // A closed queue fails immediately, so avoid a busy loop.
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Passes a changed membership on to the peer connections, and returns the status. `seen` holds the log ids of the
    /// newest and the committed membership that were passed on last.
    fn observe(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        seen: &mut Option<[Option<LogId>; 2]>,
        serving: bool,
    ) -> RaftStatus {
        let (newest, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
        let ids = [*newest.log_id(), *committed.log_id()];
        if seen.replace(ids) != Some(ids) {
            self.peers.set_members(newest.membership(), committed.membership());
        }
        self.status(metrics, serving)
    }

    fn status(&self, metrics: &RaftMetrics<TypeConfig>, serving: bool) -> RaftStatus {
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
        let failed = metrics.running_state.as_ref().err().map(ToString::to_string);
        RaftStatus {
            member_id: metrics.id,
            cluster_id: self.cluster_id,
            leader: metrics.current_leader,
            term: metrics.current_term,
            committed: index(&metrics.local_committed),
            applied: index(&metrics.last_applied),
            last_log: metrics.last_log_index.unwrap_or(0),
            purged: metrics.purged.as_ref().map(|id| id.index),
            checkpoint: metrics.snapshot.as_ref().map(|id| id.index),
            members: MemberStatus::all(metrics.membership_config.membership()),
            serving: serving && failed.is_none(),
            failed,
        }
    }

    fn publish(&self, status: RaftStatus) {
        let changed_members = self.to.borrow().members != status.members;
        if changed_members {
            let members = status.members.iter().map(|m| (m.id, m.member.clone())).collect();
            self.discovery.set_cluster(self.cluster_id, members);
        }
        if let Some(reason) = &status.failed {
            tracing::error!(reason, "Raft has stopped; this replica no longer serves requests");
        }
        self.to.send_if_modified(|known| {
            let changed = *known != status;
            *known = status;
            changed
        });
    }
}
