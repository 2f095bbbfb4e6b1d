//! Takes a change of the membership from whichever replica was asked to the leader, and again to the next one, until
//! there is an answer or the time is up. Harmless to repeat, see the parent module.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::handler::MemberDesk;
use crate::transport::link::LinkError;
use crate::transport::message::{Admission, Asked, Changed, NotLeader, Reply, Request};
use crate::transport::peers::{Peers, Place};
use crate::types::member::{ChangeError, ChangeRefusal, MemberChange};
use crate::types::member_record::MemberV1;
use crate::types::status::RaftStatus;

/// Pause before the next leader is asked.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// See the module.
#[derive(Clone)]
pub(crate) struct ChangeCourier {
    pub(crate) desk: MemberDesk,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

/// What a leader answered in time.
enum Carried {
    /// It is done; for an empty directory, with its answer.
    Done(Option<Admission>),
    /// It was refused. Perhaps only because an attempt before had been made.
    Refused(ChangeRefusal, Doubt),
    /// Nobody took it, as far as is known.
    Nobody(Doubt),
}

/// Whether an attempt before may have been carried out.
type Doubt = bool;

impl ChangeCourier {
    /// Makes a change.
    pub(crate) async fn change(&self, change: &MemberChange, timeout: Duration) -> Result<(), ChangeError> {
        match self.carry(&Asked::Change(change.clone()), timeout).await {
            Carried::Done(_) => Ok(()),
            Carried::Refused(refusal, true) if was_made(change, &refusal) => Ok(()),
            Carried::Refused(refusal, _) => Err(refusal.into()),
            Carried::Nobody(true) => Err(ChangeError::Unknown),
            Carried::Nobody(false) => Err(ChangeError::NoLeader),
        }
    }

    /// Asks the leader for an empty directory's place.
    pub(crate) async fn admit(&self, nonce: u64, says: &MemberV1, timeout: Duration) -> Admission {
        match self.carry(&Asked::Place { nonce, says: says.clone() }, timeout).await {
            Carried::Done(Some(admission)) => admission,
            Carried::Done(None) | Carried::Refused(..) | Carried::Nobody(_) => Admission::NoPlace,
        }
    }

    async fn carry(&self, asked: &Asked, timeout: Duration) -> Carried {
        let deadline = Instant::now() + timeout;
        let mut doubt = false;
        loop {
            match timeout_at(deadline, self.ask_leader(asked, timeout)).await {
                Ok(Changed::Done) => return Carried::Done(None),
                Ok(Changed::Place(admission)) => return Carried::Done(Some(admission)),
                Ok(Changed::Refused(refusal)) => return Carried::Refused(refusal, doubt),
                Ok(Changed::NotLeader(_)) => {}
                Ok(Changed::Doubtful) => doubt = true,
                Err(_) => return Carried::Nobody(true),
            }
            if timeout_at(deadline, tokio::time::sleep(RETRY_AFTER)).await.is_err() {
                return Carried::Nobody(doubt);
            }
        }
    }

    async fn ask_leader(&self, asked: &Asked, timeout: Duration) -> Changed {
        let status = self.status.borrow().clone();
        match self.peers.place(status.leader, &status) {
            None => Changed::NotLeader(NotLeader { leader: None }),
            Some(Place::Here) => self.desk.answer(asked).await,
            Some(Place::There(links)) => {
                match links.control.call(Request::Members(asked.clone()), vec![], timeout).await {
                    Ok(Reply::Members(changed)) => changed,
                    Err(LinkError::Unreachable { .. }) => Changed::NotLeader(NotLeader { leader: None }),
                    Ok(_) | Err(LinkError::NoAnswer(_)) => Changed::Doubtful,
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
