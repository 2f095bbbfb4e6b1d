//! Decides what a replica without a cluster does after one round of probes. The decision is a pure function.

use std::collections::BTreeMap;
use std::io;

use kv_types::limits::FEATURE_LEVEL;

use crate::bootstrap::acceptor::AcceptorState;
use crate::bootstrap::discovery::{Candidate, DiscoveryResponse, PeerView};
use crate::bootstrap::paxos::{Formation, Founder, quorum};
use crate::config::InitialMember;

/// Each peer of `cluster.initial` with its response.
pub(super) type Views<'a> = [(&'a InitialMember, io::Result<PeerView>)];

/// The next action.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Round<'a> {
    /// Initialize the log with this formation, which a peer has started.
    Found(Formation),
    /// Form a cluster of all initial members.
    FoundWithAll(BTreeMap<u64, Founder>),
    /// Join this cluster, which lists this replica.
    Join(u64),
    /// Claim a slot through one of these peers.
    Claim(Vec<&'a InitialMember>),
    /// Propose a formation.
    Propose(Majority<'a>),
    /// Too few members form by majority for that to succeed, so wait for all members as they do.
    RequireAll,
    /// Wait, for this reason.
    Wait(String),
    /// Fail, for this reason.
    Rejected(String),
}

/// A majority that can form a cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Majority<'a> {
    /// All members that are present, including this replica.
    pub(super) founders: BTreeMap<u64, Founder>,
    /// The peers among them that vote on formations, by id.
    pub(super) acceptors: BTreeMap<u64, &'a InitialMember>,
    pub(super) absent: Vec<&'a InitialMember>,
    /// The number of acceptors whose names sort before this replica's.
    pub(super) rank: u32,
    /// Why each absent member does not count, for the log. Each reason starts with a separator.
    pub(super) missing: String,
}

pub(super) fn conclude<'a>(me: &Candidate, local: &AcceptorState, views: &Views<'a>) -> Round<'a> {
    join_existing(me, local, views).unwrap_or_else(|| form(me, local, views))
}

/// The action if any peer has a cluster. No second cluster is formed while such a peer is reachable.
fn join_existing<'a>(me: &Candidate, local: &AcceptorState, views: &Views<'a>) -> Option<Round<'a>> {
    let accepted = local.ledger.accepted.as_ref().map(|(_, formation)| formation);
    let accepted = accepted.filter(|formation| formation.founders.contains_key(&me.id));
    let (mut member, mut unknown, mut other_id, mut starting) = (None, Vec::new(), None, None);
    for (peer, view) in views {
        let Ok(view) = view else { continue };
        let is_welcome =
            matches!(view.response, DiscoveryResponse::Member { .. } | DiscoveryResponse::Starting);
        // Initializing, rather than joining, lets a quorum elect a leader even if the proposer never returns.
        if let Some(formation) = accepted.filter(|it| is_welcome && it.cluster_id == view.cluster_id) {
            return Some(Round::Found(formation.clone()));
        }
        match view.response {
            DiscoveryResponse::Member { cluster_id } => member = Some(cluster_id),
            DiscoveryResponse::Unknown => unknown.push(*peer),
            DiscoveryResponse::OtherId => other_id = Some(&peer.name),
            DiscoveryResponse::Starting => starting = Some(&peer.name),
            DiscoveryResponse::Empty(_) => {}
        }
    }
    let wiped = |peer| {
        Round::Rejected(format!(
            "{} is already a member of the cluster under another id, but this data directory is empty, so its votes \
             and acknowledged entries are lost. Remove it from the cluster and re-add it (reported by {peer})",
            me.member.name
        ))
    };
    // A lagging peer may still list a replaced member, so a claim goes first: the leader decides it.
    member
        .map(Round::Join)
        .or_else(|| (!unknown.is_empty()).then_some(Round::Claim(unknown)))
        .or_else(|| other_id.map(wiped))
        .or_else(|| starting.map(|peer| Round::Wait(format!("{peer} is starting"))))
}

/// The action if every reachable peer is empty.
fn form<'a>(me: &Candidate, local: &AcceptorState, views: &Views<'a>) -> Round<'a> {
    let mut founders = BTreeMap::from([(me.id, Founder { member: me.member.clone(), level: FEATURE_LEVEL })]);
    let (mut acceptors, mut absent, mut missing) = (BTreeMap::new(), Vec::new(), String::new());
    for (peer, view) in views {
        let reason = match view {
            Ok(PeerView { response: DiscoveryResponse::Empty(other), by_majority, level, .. })
                if other.has_same_initial(me) =>
            {
                if founders
                    .insert(other.id, Founder { member: other.member.clone(), level: *level })
                    .is_some()
                {
                    return Round::Rejected(
                        "two replicas in cluster.initial have the same member id: do not copy data directories"
                            .into(),
                    );
                }
                let name = &other.member.name;
                if founders.values().filter(|founder| founder.member.name == *name).count() > 1 {
                    return Round::Rejected(format!(
                        "two initial members are named {name:?}: give each replica its own node.name"
                    ));
                }
                if *by_majority {
                    acceptors.insert(other.id, *peer);
                }
                continue;
            }
            Ok(_) => format!("; {} has a different cluster.initial", peer.name),
            Err(error) => format!("; {} at {}: {error}", peer.name, peer.peer_addr),
        };
        missing.push_str(&reason);
        absent.push(*peer);
    }
    let (name, needed) = (&me.member.name, quorum(me.initial.len()));
    if local.by_majority {
        let votes = acceptors.len() + 1;
        let rank = acceptors.keys().filter(|id| founders[*id].member.name < *name).count() as u32;
        return if votes >= needed {
            Round::Propose(Majority { founders, acceptors, absent, rank, missing })
        } else if votes + absent.len() < needed {
            Round::RequireAll
        } else {
            Round::Wait(format!("waiting for {needed} of {} members{missing}", me.initial.len()))
        };
    }
    // The names come from the responses, because the list may have only addresses.
    let first = founders.values().map(|founder| founder.member.name.clone()).min();
    match (acceptors.values().next(), first) {
        _ if !absent.is_empty() => Round::Wait(format!("waiting for all members{missing}")),
        // That peer may form a cluster with others at any moment.
        (Some(peer), _) => Round::Wait(format!("waiting for {}, which forms by majority", peer.name)),
        (None, Some(first)) if first != *name => {
            Round::Wait(format!("waiting for {first} to initialize the cluster"))
        }
        (None, _) => Round::FoundWithAll(founders),
    }
}

#[cfg(test)]
mod tests;
