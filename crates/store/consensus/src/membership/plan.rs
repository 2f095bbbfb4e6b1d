//! Computes the membership that results from a change, or the reason to reject it.
//!
//! These functions are pure; replication progress is an argument. A change that is already applied yields no step,
//! so a caller that missed the response can retry.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::Membership;
use crate::types::member::{ChangeRejection, MAX_MEMBERS, Member, MemberChange, without_scheme};
use crate::types::member_record::MemberV1;

/// Maximum lag, in entries, at which a learner counts as in sync.
const IN_SYNC_ENTRIES: u64 = 1024;

/// The leader's current view of replication progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReplicationStatus {
    /// The leader's id.
    pub(crate) me: u64,
    /// Index of the last entry in the leader's log.
    pub(crate) last_log: u64,
    /// Index of the last matching entry of each other member.
    pub(crate) matched: BTreeMap<u64, u64>,
    /// The members that responded recently, including the leader.
    pub(crate) reachable: BTreeSet<u64>,
    /// Maximum number of learners that await promotion by an operator.
    pub(crate) max_learners: usize,
}

impl ReplicationStatus {
    /// Returns true if the member is reachable and in sync, so that it would not delay commits as a voter.
    pub(crate) fn keeps_up(&self, id: u64) -> bool {
        let behind = |matched: &u64| self.last_log.saturating_sub(*matched) <= IN_SYNC_ENTRIES;
        self.reachable.contains(&id) && self.matched.get(&id).is_some_and(behind)
    }

    fn is_majority(&self, voters: &BTreeSet<u64>) -> bool {
        voters.intersection(&self.reachable).count() > voters.len() / 2
    }
}

/// The next step of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// The membership already has the requested form.
    Nothing,
    /// Append this membership.
    Members(Membership),
    /// Replace the name and addresses of one member.
    Details(u64, Member),
    /// Transfer leadership first, because the change removes the leader.
    HandOver,
}

/// Plans the next step of `change` against the membership `now`.
pub(crate) fn step(
    now: &Membership,
    change: &MemberChange,
    replication: &ReplicationStatus,
) -> Result<Step, ChangeRejection> {
    match change {
        MemberChange::Add { id, peer_addr, learner } => add(now, *id, peer_addr, *learner, replication),
        MemberChange::Remove { id } => remove(now, *id, replication),
        MemberChange::Update { id, peer_addr } => {
            let member = now.get_node(id).ok_or(ChangeRejection::NotFound)?;
            if at(now, peer_addr).is_some_and(|(other, _)| other != *id) {
                return Err(ChangeRejection::AddressTaken);
            }
            Ok(details(*id, member, Member { peer_addr: peer_addr.clone(), ..member.clone() }))
        }
        MemberChange::Promote { id } => promote(now, *id, replication),
    }
}

/// Plans the update of a member to the name and addresses that it advertises.
pub(crate) fn announce(now: &Membership, id: u64, advertised: &MemberV1) -> Result<Step, ChangeRejection> {
    let member = now.get_node(&id).ok_or(ChangeRejection::NotFound)?;
    if advertised.peer_addr != member.peer_addr
        && at(now, &advertised.peer_addr).is_some_and(|(other, _)| other != id)
    {
        return Err(ChangeRejection::AddressTaken);
    }
    let (claim, stays_learner) = (member.claim, member.stays_learner);
    Ok(details(id, member, Member { claim, stays_learner, ..Member::from(advertised.clone()) }))
}

fn details(id: u64, known: &Member, wanted: Member) -> Step {
    if *known == wanted { Step::Nothing } else { Step::Details(id, wanted) }
}

fn add(
    now: &Membership,
    id: u64,
    peer_addr: &str,
    stays_learner: bool,
    replication: &ReplicationStatus,
) -> Result<Step, ChangeRejection> {
    if now.get_node(&id).is_some() {
        return Ok(Step::Nothing);
    }
    if at(now, peer_addr).is_some() {
        return Err(ChangeRejection::AddressTaken);
    }
    let voters = voters(now);
    let waiting = now.nodes().filter(|(id, member)| member.stays_learner && !voters.contains(id));
    if stays_learner && waiting.count() >= replication.max_learners {
        return Err(ChangeRejection::TooManyLearners);
    }
    let mut nodes = nodes(now);
    if nodes.len() >= MAX_MEMBERS {
        return Err(ChangeRejection::TooManyMembers);
    }
    nodes.insert(id, Member { peer_addr: peer_addr.to_owned(), stays_learner, ..Member::default() });
    members(voters, nodes)
}

fn remove(now: &Membership, id: u64, replication: &ReplicationStatus) -> Result<Step, ChangeRejection> {
    if now.get_node(&id).is_none() {
        return Err(ChangeRejection::NotFound);
    }
    let mut voters = voters(now);
    if voters.remove(&id) && !replication.is_majority(&voters) {
        return Err(ChangeRejection::LosesMajority);
    }
    if id == replication.me {
        return Ok(Step::HandOver);
    }
    let mut nodes = nodes(now);
    nodes.remove(&id);
    members(voters, nodes)
}

fn promote(now: &Membership, id: u64, replication: &ReplicationStatus) -> Result<Step, ChangeRejection> {
    if now.get_node(&id).is_none() {
        return Err(ChangeRejection::NotFound);
    }
    let mut voters = voters(now);
    if !voters.insert(id) {
        return Err(ChangeRejection::NotLearner);
    }
    if !replication.keeps_up(id) {
        return Err(ChangeRejection::NotInSync);
    }
    if !replication.is_majority(&voters) {
        return Err(ChangeRejection::LosesMajority);
    }
    members(voters, nodes(now))
}

/// The result of planning a slot claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The replica has already claimed the slot with this id.
    Taken(u64),
    /// The replica gets the slot with this id, once the member record is committed.
    Free(u64, Member),
    /// No slot has been added for the replica's address yet.
    NoSlot,
    /// The claim is rejected permanently, for this reason.
    Rejected(String),
}

/// Plans the slot claim of a replica with an empty data directory and the temporary id `nonce`.
pub(crate) fn claim(now: &Membership, nonce: u64, advertised: &MemberV1) -> Claim {
    let MemberV1 { name, peer_addr, .. } = advertised;
    let Some((id, member)) = at(now, peer_addr) else { return Claim::NoSlot };
    if !member.is_vacant() {
        return match member.claim == nonce {
            true => Claim::Taken(id),
            false => Claim::Rejected(format!(
                "another data directory has already joined at {peer_addr} as member {id:x}: use that directory, or \
                 remove the member and add it again"
            )),
        };
    }
    if now.nodes().any(|(_, other)| other.name == *name) {
        return Claim::Rejected(format!("a member named {name} already exists: set a different node.name"));
    }
    Claim::Free(id, Member { claim: nonce, stays_learner: member.stays_learner, ..advertised.clone().into() })
}

fn at<'a>(now: &'a Membership, peer_addr: &str) -> Option<(u64, &'a Member)> {
    let wanted = without_scheme(peer_addr);
    now.nodes()
        .find(|(_, member)| without_scheme(&member.peer_addr) == wanted)
        .map(|(id, member)| (*id, member))
}

fn voters(now: &Membership) -> BTreeSet<u64> {
    now.voter_ids().collect()
}

fn nodes(now: &Membership) -> BTreeMap<u64, Member> {
    now.nodes().map(|(id, member)| (*id, member.clone())).collect()
}

fn members(voters: BTreeSet<u64>, nodes: BTreeMap<u64, Member>) -> Result<Step, ChangeRejection> {
    // Fails only if a voter has no member record or no voter remains, which the callers have ruled out.
    Membership::new(vec![voters], nodes).map(Step::Members).map_err(|_| ChangeRejection::LosesMajority)
}

#[cfg(test)]
mod tests;
