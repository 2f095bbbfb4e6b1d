//! Applies membership changes on the leader.
//!
//! A change is planned on the current membership and appended only if that is still current. Otherwise it is
//! planned again.
//!
//! The plan uses the newest membership in the leader's log, which may be uncommitted or, on a deposed leader, outdated.
//! A response that appends nothing is therefore confirmed like a linearizable read.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::{Instant, WatchReceiver};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::type_config::TypeConfigExt;
use openraft::{ChangeMembers, RaftMetrics};
use retry_policy::Policy;
use tokio::time::timeout_at;

use super::plan::{self, Claim, ReplicationStatus, Step};
use crate::adapter::Raft;
use crate::leader::handler::{LeaderHandler, successor};
use crate::state::State;
use crate::transport::message::{Admission, MembershipRequest, MembershipResponse, NotLeader};
use crate::types::member::{ChangeRejection, MemberChange};
use crate::types::member_record::MemberV1;
use crate::types::{EntryPayload, LogId, Membership, TypeConfig};

/// How long a change is replanned before the caller is told to retry.
const REPLAN_TIMEOUT: Duration = Duration::from_secs(5);

/// Plans and appends membership changes on the leader.
#[derive(Clone)]
pub(crate) struct MembershipHandler {
    pub(crate) member_id: u64,
    pub(crate) raft: Raft,
    pub(crate) leader: LeaderHandler,
    pub(crate) state: Arc<State>,
    /// A member that has not responded for this long counts as unreachable.
    pub(crate) unreachable_after: Duration,
    /// Maximum number of learners that await promotion by an operator.
    pub(crate) max_learners: usize,
}

impl MembershipHandler {
    /// Handles a membership change or a slot claim.
    pub(crate) async fn handle(&self, request: &MembershipRequest) -> MembershipResponse {
        match request {
            MembershipRequest::Change(change) => self.change(change).await,
            MembershipRequest::Claim { nonce, advertised } => self.admit(*nonce, advertised).await,
        }
    }

    /// Applies a change, once the cluster is formed.
    pub(crate) async fn change(&self, change: &MemberChange) -> MembershipResponse {
        if self.state.feature_level() == 0 {
            return self.retry_later().await;
        }
        self.until_done(|now, replication| plan::step(now, change, replication)).await
    }

    /// Records a member's name and addresses.
    pub(crate) async fn announce(&self, id: u64, advertised: &MemberV1) -> MembershipResponse {
        self.until_done(|now, _| plan::announce(now, id, advertised)).await
    }

    /// Assigns a member slot to a replica with an empty data directory, if one exists for its address.
    async fn admit(&self, nonce: u64, advertised: &MemberV1) -> MembershipResponse {
        let mut admission = Admission::NoSlot;
        let changed = self
            .until_done(|now, _| {
                let (response, step) = match plan::claim(now, nonce, advertised) {
                    Claim::Taken(id) => (Admission::Member(id), Step::Nothing),
                    Claim::Free(id, member) => (Admission::Member(id), Step::Details(id, member)),
                    Claim::NoSlot => (Admission::NoSlot, Step::Nothing),
                    Claim::Rejected(reason) => (Admission::Rejected(reason), Step::Nothing),
                };
                admission = response;
                Ok(step)
            })
            .await;
        if changed == MembershipResponse::Done { MembershipResponse::Claim(admission) } else { changed }
    }

    async fn until_done(
        &self,
        mut plan: impl FnMut(&Membership, &ReplicationStatus) -> Result<Step, ChangeRejection>,
    ) -> MembershipResponse {
        let started = tokio::time::Instant::now();
        let deadline = started + REPLAN_TIMEOUT;
        let mut backoff = Policy::LEADER_CHANGE.start_seeded(self.member_id);
        while tokio::time::Instant::now() < deadline {
            let metrics = self.raft.metrics().borrow_watched().clone();
            if !metrics.state.is_leader() {
                return MembershipResponse::NotLeader(NotLeader { leader: metrics.current_leader });
            }
            let now = metrics.membership_config.membership();
            let planned_on = *metrics.membership_config.log_id();
            let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: planned_on }];
            let response = match plan(now, &self.replication(&metrics)) {
                // A new leader has not heard from the other members yet.
                Err(ChangeRejection::LosesMajority) if started.elapsed() < self.unreachable_after => None,
                // Not confirmed, because there may be no quorum to confirm it.
                Err(rejection @ ChangeRejection::LosesMajority) => {
                    Some(MembershipResponse::Rejected(rejection))
                }
                Err(rejection) => {
                    self.confirm(MembershipResponse::Rejected(rejection), planned_on, deadline).await
                }
                Ok(Step::Nothing) => self.confirm(MembershipResponse::Done, planned_on, deadline).await,
                Ok(Step::HandOver) => Some(self.hand_over().await),
                Ok(Step::Members(next)) => {
                    outcome(self.raft.append_membership(next, EntryPayload::Blank, unchanged).await)
                }
                Ok(Step::Details(id, member)) => {
                    let nodes = ChangeMembers::SetNodes([(id, member)].into());
                    outcome(self.raft.change_membership_if(nodes, true, unchanged).await)
                }
            };
            match response {
                Some(response) => return response,
                None => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
        MembershipResponse::NotLeader(NotLeader { leader: None })
    }

    /// Returns `response` if the membership at `planned_on` is the cluster's newest committed one. Returns `None` if the
    /// change should be replanned.
    async fn confirm(
        &self,
        response: MembershipResponse,
        planned_on: Option<LogId>,
        deadline: tokio::time::Instant,
    ) -> Option<MembershipResponse> {
        let index = match self.leader.read_index().await.unwrap_or(Err(NotLeader { leader: None })) {
            Ok(index) => index,
            Err(not_leader) => return Some(MembershipResponse::NotLeader(not_leader)),
        };
        let mut applied = self.state.applied();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= Some(index))).await.ok()?.ok()?;
        (*self.state.membership.lock().log_id() == planned_on).then_some(response)
    }

    /// Transfers leadership because the leader itself is being removed. The caller then retries at the new leader.
    async fn hand_over(&self) -> MembershipResponse {
        if let Some(to) = successor(&self.raft) {
            // Fails only if the replica has stopped.
            self.leader.transfer(to.id).await;
        }
        self.retry_later().await
    }

    /// Tells the caller to retry, after a short delay. Nothing was changed.
    async fn retry_later(&self) -> MembershipResponse {
        tokio::time::sleep(Policy::LEADER_CHANGE.cap()).await;
        MembershipResponse::NotLeader(NotLeader { leader: None })
    }

    pub(crate) fn replication(&self, metrics: &RaftMetrics<TypeConfig>) -> ReplicationStatus {
        let now = TypeConfig::now();
        let index = |matched: &Option<LogId>| matched.as_ref().map_or(0, |id| id.index);
        let matched = metrics.replication.iter().flatten().map(|(id, matched)| (*id, index(matched)));
        let heard = metrics.heartbeat.iter().flatten();
        let recent = heard.filter(|(_, at)| {
            at.is_some_and(|at| now.saturating_duration_since(*at) < self.unreachable_after)
        });
        ReplicationStatus {
            me: metrics.id,
            last_log: metrics.last_log_index.unwrap_or(0),
            matched: matched.collect(),
            reachable: recent.map(|(id, _)| *id).chain([metrics.id]).collect(),
            max_learners: self.max_learners,
        }
    }
}

/// Maps the result of an append to a response. Returns `None` if the change should be replanned.
fn outcome<T>(
    written: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
) -> Option<MembershipResponse> {
    let error = match written {
        Ok(_) => return Some(MembershipResponse::Done),
        Err(RaftError::Fatal(_)) => return Some(MembershipResponse::OutcomeUnknown),
        Err(RaftError::APIError(error)) => error,
    };
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            Some(MembershipResponse::NotLeader(NotLeader { leader: forward.leader_id }))
        }
        ClientWriteError::LogEntryDiscarded(_) => Some(MembershipResponse::OutcomeUnknown),
        // Another change is in flight, or was appended after this one was planned.
        ClientWriteError::PreconditionFailed(_) => None,
        ClientWriteError::ChangeMembershipError(error) => {
            match error {
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {}
                ChangeMembershipError::EmptyMembership(_)
                | ChangeMembershipError::LearnerNotFound(_)
                | ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::UnprovenReadWriteIntersection(_)
                | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
                | ChangeMembershipError::UserDefined(_)
                | ChangeMembershipError::NodeMetadataChanged(_) => {
                    tracing::error!(%error, "openraft rejected a planned membership change as invalid");
                }
            }
            None
        }
    }
}
