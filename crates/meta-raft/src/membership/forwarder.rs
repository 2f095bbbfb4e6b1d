//! Forwards a membership change to the leader, and retries until it gets a response or times out.
//!
//! Retrying is safe because changes are idempotent.

use std::sync::Arc;
use std::time::Duration;

use retry_policy::Policy;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::handler::MembershipHandler;
use crate::transport::link::LinkError;
use crate::transport::message::{
    Admission, MembershipRequest, MembershipResponse, NotLeader, Reply, Request,
};
use crate::transport::peers::{Peers, Route};
use crate::types::member::{ChangeError, ChangeRefusal, MemberChange};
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
    /// It is done; for an empty directory, with its answer.
    Done(Option<Admission>),
    /// It was refused. Perhaps only because an attempt before had been made.
    Refused(ChangeRefusal, MaybeApplied),
    /// Nobody took it, as far as is known.
    NoResponse(MaybeApplied),
}

/// Whether an attempt before may have been carried out.
type MaybeApplied = bool;

impl ChangeForwarder {
    /// Makes a change.
    pub(crate) async fn change(&self, change: &MemberChange, timeout: Duration) -> Result<(), ChangeError> {
        match self.forward(&MembershipRequest::Change(change.clone()), timeout).await {
            ChangeOutcome::Done(_) => Ok(()),
            ChangeOutcome::Refused(refusal, true) if was_made(change, &refusal) => Ok(()),
            ChangeOutcome::Refused(refusal, _) => Err(refusal.into()),
            ChangeOutcome::NoResponse(true) => Err(ChangeError::Unknown),
            ChangeOutcome::NoResponse(false) => Err(ChangeError::NoLeader),
        }
    }

    /// Asks the leader for an empty directory's place.
    pub(crate) async fn admit(&self, nonce: u64, says: &MemberV1, timeout: Duration) -> Admission {
        match self.forward(&MembershipRequest::Place { nonce, says: says.clone() }, timeout).await {
            ChangeOutcome::Done(Some(admission)) => admission,
            ChangeOutcome::Done(None) | ChangeOutcome::Refused(..) | ChangeOutcome::NoResponse(_) => {
                Admission::NoPlace
            }
        }
    }

    async fn forward(&self, asked: &MembershipRequest, timeout: Duration) -> ChangeOutcome {
        let deadline = Instant::now() + timeout;
        let mut maybe_applied = false;
        let mut backoff = Policy::LEADER_CHANGE.start_seeded(self.peers.me.member_id);
        loop {
            match timeout_at(deadline, self.ask_leader(asked, timeout)).await {
                Ok(MembershipResponse::Done) => return ChangeOutcome::Done(None),
                Ok(MembershipResponse::Place(admission)) => return ChangeOutcome::Done(Some(admission)),
                Ok(MembershipResponse::Refused(refusal)) => {
                    return ChangeOutcome::Refused(refusal, maybe_applied);
                }
                Ok(MembershipResponse::NotLeader(_)) => {}
                Ok(MembershipResponse::Doubtful) => maybe_applied = true,
                Err(_) => return ChangeOutcome::NoResponse(true),
            }
            if timeout_at(deadline, tokio::time::sleep(backoff.next_delay())).await.is_err() {
                return ChangeOutcome::NoResponse(maybe_applied);
            }
        }
    }

    async fn ask_leader(&self, asked: &MembershipRequest, timeout: Duration) -> MembershipResponse {
        let status = self.status.borrow().clone();
        match self.peers.route(status.leader, &status) {
            None => MembershipResponse::NotLeader(NotLeader { leader: None }),
            Some(Route::Local) => self.handler.answer(asked).await,
            Some(Route::Remote(links)) => {
                match links.control.call(Request::Members(asked.clone()), vec![], timeout).await {
                    Ok(Reply::Members(changed)) => changed,
                    Err(LinkError::Unreachable { .. }) => {
                        MembershipResponse::NotLeader(NotLeader { leader: None })
                    }
                    Ok(_) | Err(LinkError::NoAnswer(_)) => MembershipResponse::Doubtful,
                }
            }
        }
    }
}

/// True if the refusal says that an attempt before was successful.
fn was_made(change: &MemberChange, refusal: &ChangeRefusal) -> bool {
    match change {
        MemberChange::Remove { .. } => *refusal == ChangeRefusal::NotFound,
        MemberChange::Promote { .. } => *refusal == ChangeRefusal::NotLearner,
        MemberChange::Add { .. } | MemberChange::Update { .. } => false,
    }
}
