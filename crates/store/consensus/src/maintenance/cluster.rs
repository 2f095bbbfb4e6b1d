//! Keeps the cluster's metadata up to date.
//!
//! After a start, a member announces its own addresses if they differ from the membership. It does not revert an
//! operator's later `member update`. The leader also records the cluster's id and name in the state, raises the
//! feature level to the highest that all members support, and promotes new members once they have caught up.
//!
//! The task wakes when the status shows pending work, and polls until that is done. In a healthy cluster it is idle.

use std::time::Duration;

use kv_types::Command;
use kv_types::limits::{FEATURE_LEVEL, MIN_FEATURE_LEVEL};
use openraft::async_runtime::WatchReceiver;

use std::sync::Arc;

use crate::bootstrap::discovery::Discovery;
use crate::membership::admission;
use crate::membership::forwarder::ChangeForwarder;
use crate::propose::proposer::Proposer;
use crate::transport::message::{MembershipResponse, Purpose, Reply, Request};
use crate::types::member::MemberChange;
use crate::types::member_record::MemberV1;
use crate::types::status::{MemberStatus, RaftStatus};

/// Timeout of one proposal or announcement.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks while work remains.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of polls between two queries of the members' feature levels. Upgrades are slow, so queries can be rare.
const LEVEL_QUERY_POLLS: u32 = 25;

/// The task that announces addresses, raises the feature level and promotes learners.
pub(crate) struct ClusterMaintenance {
    pub(crate) cluster_name: String,
    pub(crate) mine: MemberV1,
    /// Announce only the name and the client address, and leave the listed peer address as it is.
    pub(crate) keep_peer_addr: bool,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) members: ChangeForwarder,
    pub(crate) proposer: Arc<Proposer>,
}

impl ClusterMaintenance {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut status = self.members.status.clone();
        let mut level = 0;
        let mut announced = false;
        for poll in 0u32.. {
            let due = status.wait_for(|status| {
                announced |= status.serving && !self.has_moved(status);
                self.is_due(status, level, announced)
            });
            let Ok(now) = due.await.map(|now| now.clone()) else { return };
            level = self.members.handler.state.feature_level();
            if !announced {
                self.announce(&now).await;
            }
            if now.is_leader() {
                if level == 0 || (level < FEATURE_LEVEL && poll.is_multiple_of(LEVEL_QUERY_POLLS)) {
                    self.record_metadata(&now, level, poll < LEVEL_QUERY_POLLS).await;
                }
                for member in now.members.iter().filter(|member| awaits_promotion(member)) {
                    self.promote(member).await;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_due(&self, status: &RaftStatus, level: u32, announced: bool) -> bool {
        let leads = status.serving && status.is_leader();
        let leaders = leads && (level < FEATURE_LEVEL || status.members.iter().any(awaits_promotion));
        leaders || (status.serving && status.leader.is_some() && !announced)
    }

    /// Compares with the applied membership, because an announcement that is only in the log can still be lost.
    fn has_moved(&self, status: &RaftStatus) -> bool {
        let applied = self.members.handler.state.membership.lock();
        let listed = applied.membership().get_node(&status.member_id);
        listed.is_some_and(|listed| MemberV1::from(listed) != self.announced(status))
    }

    /// The name and addresses that the membership should have for this replica.
    fn announced(&self, status: &RaftStatus) -> MemberV1 {
        match status.member(status.member_id).filter(|_| self.keep_peer_addr) {
            Some(listed) => MemberV1 { peer_addr: listed.member.peer_addr.clone(), ..self.mine.clone() },
            None => self.mine.clone(),
        }
    }

    /// Records the cluster's metadata in the state, or raises the feature level above `known`. All members must respond,
    /// except in a new cluster once `early` is no longer set.
    async fn record_metadata(&self, status: &RaftStatus, known: u32, early: bool) {
        let feature_level = match self.common_level(status, known == 0).await {
            Some(level) => level,
            None if early || known > 0 => return,
            // A new cluster does not wait indefinitely for a member that is down.
            None => MIN_FEATURE_LEVEL,
        };
        if feature_level <= known {
            return;
        }
        let name = self.cluster_name.clone().into();
        let command = Command::SetCluster { cluster_id: status.cluster_id, name, feature_level };
        match self.proposer.propose(None, &command, ATTEMPT_TIMEOUT).await {
            Ok(_) if known > 0 => {
                tracing::info!(from = known, to = feature_level, "raised the cluster's feature level")
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "failed to record the cluster's metadata; retrying"),
        }
    }

    /// Returns the highest feature level that all members support, or `None` if one does not respond. In a new cluster
    /// (`is_new`), a founder that is down counts with the level that it reported at the formation.
    async fn common_level(&self, status: &RaftStatus, is_new: bool) -> Option<u32> {
        let others =
            status.members.iter().filter(|other| other.id != status.member_id && !other.member.is_vacant());
        let peers = &self.members.peers;
        let requests = others.map(|other| async move {
            let hello = peers.me.hello(Purpose::Discovery, other.id);
            let addr = &other.member.peer_addr;
            let level = admission::level_of(peers.net.as_ref(), hello, addr, peers.connect_timeout).await;
            if let Ok(level @ ..MIN_FEATURE_LEVEL) = level {
                tracing::error!(
                    name = other.member.name,
                    level,
                    required = MIN_FEATURE_LEVEL,
                    "a member runs an unsupported version of metastored; stop it and upgrade it"
                );
            }
            level.or_else(|error| self.discovery.founder_level(other.id).filter(|_| is_new).ok_or(error))
        });
        let levels = futures_util::future::try_join_all(requests).await.ok()?;
        Some(levels.into_iter().fold(FEATURE_LEVEL, u32::min))
    }

    /// Promotes a new member to a voter once it has caught up.
    async fn promote(&self, member: &MemberStatus) {
        let handler = &self.members.handler;
        let replication = handler.replication(&handler.raft.metrics().borrow_watched());
        if !replication.keeps_up(member.id) {
            return;
        }
        match handler.change(&MemberChange::Promote { id: member.id }).await {
            MembershipResponse::Done => {
                tracing::info!(name = member.member.name, "promoted a new member to voter")
            }
            other => {
                tracing::debug!(?other, name = member.member.name, "failed to promote a new member; retrying")
            }
        }
    }

    async fn announce(&self, status: &RaftStatus) {
        let Some(leader) = status.leader.and_then(|leader| status.member(leader)) else { return };
        let reason = if status.is_leader() {
            let announced = self.members.handler.announce(status.member_id, &self.announced(status)).await;
            (announced != MembershipResponse::Done).then(|| format!("{announced:?}"))
        } else {
            let links = self.members.peers.links(leader.id, &leader.member.peer_addr);
            let request = Request::Announce { id: status.member_id, member: self.announced(status) };
            match links.control.call(request, vec![], ATTEMPT_TIMEOUT).await {
                Ok(Reply::Announce(reason)) => reason,
                Ok(other) => Some(format!("{other:?}")),
                Err(error) => Some(error.to_string()),
            }
        };
        if let Some(reason) = reason {
            tracing::warn!(reason, "failed to update this replica's addresses in the membership; retrying");
        }
    }
}

/// Returns true for a started member that awaits automatic promotion.
fn awaits_promotion(member: &MemberStatus) -> bool {
    !member.voter && !member.member.is_vacant() && !member.member.stays_learner
}
