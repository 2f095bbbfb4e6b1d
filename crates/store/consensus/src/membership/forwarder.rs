//! Forwards a membership change to the leader, and retries until it gets a response or times out.
//!
//! Retrying is safe because changes are idempotent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use retry_policy::Policy;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::handler::MembershipHandler;
use crate::transport::link::LinkError;
use crate::transport::message::{
    Admission, MembershipRequest, MembershipResponse, NotLeader, Reply, Request,
};
use crate::transport::peers::{Peers, Route};
use crate::types::member::{ChangeError, ChangeRejection, MemberChange};
use crate::types::member_record::MemberV1;
use crate::types::status::RaftStatus;

/// Sends membership requests to the current leader.
#[derive(Clone)]
pub(crate) struct ChangeForwarder {
    pub(crate) handler: MembershipHandler,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

/// The outcome of a request, after all retries.
enum ChangeOutcome {
    /// The request succeeded. A slot claim also has its result.
    Done(Option<Admission>),
    /// The request was rejected, possibly because an earlier attempt had already applied it.
    Rejected(ChangeRejection, MaybeApplied),
    /// No leader completed the request before the deadline.
    NoResponse(MaybeApplied),
}

/// Whether an earlier attempt may have been applied.
type MaybeApplied = bool;

impl ChangeForwarder {
    /// Applies a membership change through the leader.
    pub(crate) async fn change(&self, change: &MemberChange, timeout: Duration) -> Result<(), ChangeError> {
        result_of(change, self.forward(&MembershipRequest::Change(change.clone()), timeout).await)
    }

    /// Claims the member slot of a replica with an empty data directory, through the leader.
    pub(crate) async fn admit(&self, nonce: u64, advertised: &MemberV1, timeout: Duration) -> Admission {
        match self.forward(&MembershipRequest::Claim { nonce, advertised: advertised.clone() }, timeout).await
        {
            ChangeOutcome::Done(Some(admission)) => admission,
            ChangeOutcome::Done(None) | ChangeOutcome::Rejected(..) | ChangeOutcome::NoResponse(_) => {
                Admission::NoSlot
            }
        }
    }

    async fn forward(&self, request: &MembershipRequest, timeout: Duration) -> ChangeOutcome {
        let deadline = Instant::now() + timeout;
        let mut maybe_applied = false;
        let mut backoff = Policy::LEADER_CHANGE.start_seeded(self.peers.me.member_id);
        loop {
            match timeout_at(deadline, self.ask_leader(request, timeout)).await {
                Ok(MembershipResponse::Done) => return ChangeOutcome::Done(None),
                Ok(MembershipResponse::Claim(admission)) => return ChangeOutcome::Done(Some(admission)),
                Ok(MembershipResponse::Rejected(rejection)) => {
                    return ChangeOutcome::Rejected(rejection, maybe_applied);
                }
                Ok(MembershipResponse::NotLeader(_)) => {}
                Ok(MembershipResponse::OutcomeUnknown) => maybe_applied = true,
                Err(_) => return ChangeOutcome::NoResponse(true),
            }
            if timeout_at(deadline, tokio::time::sleep(backoff.next_delay())).await.is_err() {
                return ChangeOutcome::NoResponse(maybe_applied);
            }
        }
    }

    async fn ask_leader(&self, request: &MembershipRequest, timeout: Duration) -> MembershipResponse {
        let status = self.status.borrow().clone();
        match self.peers.route(status.leader, &status) {
            None => MembershipResponse::NotLeader(NotLeader { leader: None }),
            // openraft's futures are nested so deeply that, unboxed, a calling crate exceeds rustc's recursion limit.
            Some(Route::Local) => self.handler.handle(request).boxed().await,
            Some(Route::Remote(links)) => {
                match links.control.call(Request::Members(request.clone()), vec![], timeout).await {
                    Ok(Reply::Members(changed)) => changed,
                    Err(LinkError::Unreachable { .. }) => {
                        MembershipResponse::NotLeader(NotLeader { leader: None })
                    }
                    Ok(_) | Err(LinkError::NoResponse(_)) => MembershipResponse::OutcomeUnknown,
                }
            }
        }
    }
}

fn result_of(change: &MemberChange, outcome: ChangeOutcome) -> Result<(), ChangeError> {
    match outcome {
        ChangeOutcome::Done(_) => Ok(()),
        ChangeOutcome::Rejected(rejection, true) if already_applied(change, &rejection) => Ok(()),
        ChangeOutcome::Rejected(rejection, false) => Err(rejection.into()),
        // The earlier attempt may still commit.
        ChangeOutcome::Rejected(_, true) | ChangeOutcome::NoResponse(true) => Err(ChangeError::Unknown),
        ChangeOutcome::NoResponse(false) => Err(ChangeError::NoLeader),
    }
}

/// Returns true if the rejection implies that an earlier attempt succeeded.
fn already_applied(change: &MemberChange, rejection: &ChangeRejection) -> bool {
    match change {
        MemberChange::Remove { .. } => *rejection == ChangeRejection::NotFound,
        MemberChange::Promote { .. } => *rejection == ChangeRejection::NotLearner,
        MemberChange::Add { .. } | MemberChange::Update { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_retry_is_no_failure_while_an_earlier_attempt_may_apply() {
        let remove = |rejection, maybe_applied| {
            result_of(&MemberChange::Remove { id: 1 }, ChangeOutcome::Rejected(rejection, maybe_applied))
        };
        assert_eq!(remove(ChangeRejection::LosesMajority, true), Err(ChangeError::Unknown));
        assert_eq!(remove(ChangeRejection::NotFound, true), Ok(()));
        for rejection in [ChangeRejection::LosesMajority, ChangeRejection::NotFound] {
            assert_eq!(remove(rejection.clone(), false), Err(rejection.into()));
        }
    }
}
