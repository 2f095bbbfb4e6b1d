//! Chooses one [`Formation`] among the initial members with single-decree Paxos.
//!
//! Raft cannot make this choice, because its voters are identified by ids that the members generate at their first
//! start. Here the voters are the names in `cluster.initial`. The types are pure: the caller sends the messages, and
//! persists a [`Ledger`] before it sends the reply.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::types::member::Member;
use crate::types::member_record::MemberV1;

/// The first membership of a cluster. Stored and sent in this form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Formation {
    /// Random, so it also identifies the formation.
    pub(crate) cluster_id: u64,
    /// The members that were present, by id.
    pub(crate) founders: BTreeMap<u64, Founder>,
    /// The slot id and peer address of each absent member.
    pub(crate) slots: BTreeMap<u64, String>,
}

/// A member that was present at the formation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) member: MemberV1,
    /// The feature level of its binary; 0 if it did not report one.
    pub(crate) level: u32,
}

impl Formation {
    /// The voters. Slots count too, so that two formations of one list cannot both have a quorum.
    pub(crate) fn voters(&self) -> BTreeMap<u64, Member> {
        let founders = self.founders.iter().map(|(id, founder)| (*id, founder.member.clone().into()));
        let slot = |addr: &String| Member { peer_addr: addr.clone(), ..Member::default() };
        founders.chain(self.slots.iter().map(|(id, addr)| (*id, slot(addr)))).collect()
    }
}

/// Orders proposals. The proposer's id makes it unique.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    pub(crate) proposer: u64,
}

/// A proposer's message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    Prepare(Ballot),
    Accept(Ballot, Formation),
}

/// An acceptor's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// It rejects lower ballots from now on. Carries what it accepted last.
    Promised(Option<(Ballot, Formation)>),
    Accepted,
    /// It has promised this ballot.
    Rejected(Ballot),
}

/// An acceptor's durable state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<(Ballot, Formation)>,
}

impl Ledger {
    /// Applies a request.
    pub(crate) fn handle(&mut self, request: Request) -> Reply {
        match request {
            Request::Prepare(ballot) if ballot > self.promised => {
                self.promised = ballot;
                Reply::Promised(self.accepted.clone())
            }
            Request::Accept(ballot, formation) if ballot >= self.promised => {
                *self = Self { promised: ballot, accepted: Some((ballot, formation)) };
                Reply::Accepted
            }
            Request::Prepare(_) | Request::Accept(..) => Reply::Rejected(self.promised),
        }
    }
}

/// One attempt to get a formation chosen. The proposer's own ledger must promise the ballot before any peer sees it,
/// so that a restart never reuses a ballot.
#[derive(Debug)]
pub(crate) struct Proposal {
    ballot: Ballot,
    quorum: usize,
    formation: Formation,
    /// The ballot under which an acceptor had accepted `formation`, if it is an earlier proposer's.
    adopted: Option<Ballot>,
    promised: BTreeSet<u64>,
    accepted: BTreeSet<u64>,
}

impl Proposal {
    /// Proposes `formation` to a list of `members` acceptors, unless an earlier one may have been chosen.
    pub(crate) fn new(ballot: Ballot, members: usize, formation: Formation) -> Self {
        let (promised, accepted) = Default::default();
        Self { ballot, quorum: quorum(members), formation, adopted: None, promised, accepted }
    }

    /// The request of the second phase, once a quorum has promised.
    pub(crate) fn accept(&self) -> Option<Request> {
        (self.promised.len() >= self.quorum).then(|| Request::Accept(self.ballot, self.formation.clone()))
    }

    /// The formation, once a quorum has accepted it.
    pub(crate) fn chosen(&self) -> Option<&Formation> {
        (self.accepted.len() >= self.quorum).then_some(&self.formation)
    }

    /// Records an acceptor's reply to a request of this proposal.
    pub(crate) fn record(&mut self, acceptor: u64, reply: Reply) {
        match reply {
            // A late promise must not change a formation that may have been sent already.
            Reply::Promised(earlier) if self.promised.len() < self.quorum => {
                self.promised.insert(acceptor);
                if let Some((ballot, formation)) = earlier.filter(|(ballot, _)| Some(*ballot) > self.adopted)
                {
                    (self.adopted, self.formation) = (Some(ballot), formation);
                }
            }
            Reply::Accepted => {
                self.accepted.insert(acceptor);
            }
            Reply::Promised(_) | Reply::Rejected(_) => {}
        }
    }
}

/// The smallest majority of `members`.
pub(crate) fn quorum(members: usize) -> usize {
    members / 2 + 1
}

#[cfg(test)]
mod tests;
