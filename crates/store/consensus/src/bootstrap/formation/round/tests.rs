//! Tests what a replica without a cluster decides after it has probed its peers once. The initial members are a, b and
//! c. By default, bootstrap needs all of them. With `by_majority`, a majority agrees on a *formation* (the cluster id
//! and the founding members) through Paxos.

use std::sync::LazyLock;

use super::*;
use crate::bootstrap::discovery::tests::candidate;
use crate::bootstrap::paxos::Ballot;

const NAMES: [&str; 3] = ["a", "b", "c"];
static PEERS: LazyLock<[InitialMember; 3]> =
    LazyLock::new(|| NAMES.map(|name| InitialMember { name: name.into(), peer_addr: format!("{name}:1") }));

fn member(index: usize) -> Candidate {
    candidate(index as u64 + 1, NAMES[index], &NAMES)
}

/// The response of member `index` if its data directory is empty.
fn empty(index: usize, by_majority: bool) -> Option<PeerView> {
    Some(PeerView { by_majority, ..DiscoveryResponse::Empty(member(index)).into() })
}

/// The response of a peer that already belongs to cluster 9.
fn in_cluster(response: DiscoveryResponse) -> Option<PeerView> {
    Some(PeerView { cluster_id: 9, ..response.into() })
}

/// Returns the decision of member `me`, given the responses of the other two. `None` is a timeout.
fn decide_with(me: usize, local: &AcceptorState, others: [Option<PeerView>; 2]) -> Round<'static> {
    let peers = PEERS.iter().filter(|peer| peer.name != NAMES[me]);
    let views: Vec<_> = peers.zip(others.map(|view| view.ok_or(io::ErrorKind::TimedOut.into()))).collect();
    conclude(&member(me), local, &views)
}

/// Like [`decide_with`], for a member that has accepted no formation yet.
fn decide(me: usize, by_majority: bool, others: [Option<PeerView>; 2]) -> Round<'static> {
    decide_with(me, &AcceptorState { by_majority, ..AcceptorState::default() }, others)
}

#[test]
fn by_default_the_first_member_by_name_bootstraps_once_all_members_are_empty() {
    let all = decide(0, false, [empty(1, false), empty(2, false)]);
    assert!(matches!(all, Round::FoundWithAll(founders) if founders.len() == 3));
    assert!(matches!(decide(1, false, [empty(0, false), empty(2, false)]), Round::Wait(_)));
    assert!(matches!(decide(0, false, [empty(1, false), None]), Round::Wait(_)));
    let other_list = Some(DiscoveryResponse::Empty(candidate(3, "c", &["c"])).into());
    assert!(matches!(decide(0, false, [empty(1, false), other_list]), Round::Wait(_)));
    assert!(matches!(decide(0, false, [empty(1, false), empty(1, false)]), Round::Rejected(_)));
}

#[test]
fn with_by_majority_any_majority_proposes_a_formation() {
    let Round::Propose(majority) = decide(2, true, [None, empty(1, true)]) else { panic!() };
    assert_eq!((majority.founders.len(), majority.rank, majority.absent), (2, 1, vec![&PEERS[0]]));
    assert!(matches!(decide(0, true, [None, None]), Round::Wait(_)));
}

#[test]
fn members_with_mixed_by_majority_settings_agree_on_one_bootstrap_rule() {
    assert!(matches!(decide(0, false, [empty(1, true), empty(2, true)]), Round::Wait(_)));
    let Round::Propose(majority) = decide(1, true, [empty(0, false), empty(2, true)]) else { panic!() };
    assert_eq!((majority.founders.len(), majority.acceptors.len(), majority.rank), (3, 1, 0));
    assert!(matches!(decide(1, true, [empty(0, false), None]), Round::Wait(_)));
    assert_eq!(decide(1, true, [empty(0, false), empty(2, false)]), Round::RequireAll);
}

#[test]
fn a_peer_with_a_cluster_prevents_another_formation() {
    let round = |response| decide(0, true, [empty(1, true), in_cluster(response)]);
    assert_eq!(round(DiscoveryResponse::Member { cluster_id: 9 }), Round::Join(9));
    assert_eq!(round(DiscoveryResponse::Unknown), Round::Claim(vec![&PEERS[2]]));
    assert!(matches!(round(DiscoveryResponse::Starting), Round::Wait(_)));
    assert!(matches!(round(DiscoveryResponse::OtherId), Round::Rejected(why) if why.contains("re-add")));
}

#[test]
fn a_founder_completes_the_formation_that_a_peer_has_started() {
    let founders = [(1, Founder { member: member(0).member, level: 4 })].into();
    let formation = Formation { cluster_id: 9, founders, slots: BTreeMap::new() };
    let mut local = AcceptorState { by_majority: true, ..AcceptorState::default() };
    local.ledger.accepted = Some((Ballot::default(), formation.clone()));
    let others = || [None, in_cluster(DiscoveryResponse::Starting)];
    assert_eq!(decide_with(0, &local, others()), Round::Found(formation.clone()));
    assert!(matches!(decide_with(1, &local, others()), Round::Wait(_)), "b is not a founder");
    local.ledger.accepted = Some((Ballot::default(), Formation { cluster_id: 8, ..formation }));
    assert!(matches!(decide_with(0, &local, others()), Round::Wait(_)), "another formation was chosen");
}

/// Returns the decision of the first of `names`, if each member knows only the addresses of the others. `order` assigns
/// the host numbers.
fn decide_unnamed(names: [&str; 3], order: [usize; 3]) -> String {
    let addr = |index: usize| format!("host{}:1", order[index]);
    let discovered = |index: usize| {
        let mut me = candidate(index as u64 + 1, names[index], &[]);
        me.initial = (0..3).map(|i| (if i == index { names[i].into() } else { addr(i) }, addr(i))).collect();
        me
    };
    let peers = [1, 2].map(|index| (InitialMember::unnamed(addr(index)), discovered(index)));
    let views = peers
        .each_ref()
        .map(|(peer, found)| (peer, Ok(PeerView::from(DiscoveryResponse::Empty(found.clone())))));
    format!("{:?}", conclude(&discovered(0), &AcceptorState::default(), &views))
}

#[test]
fn members_that_know_only_addresses_agree_on_one_founder() {
    assert!(decide_unnamed(["x", "y", "z"], [2, 1, 0]).starts_with("FoundWithAll"));
    assert!(decide_unnamed(["b", "a", "c"], [0, 1, 2]).contains("waiting for a to initialize"));
    assert!(decide_unnamed(["a", "b", "b"], [0, 1, 2]).contains("two initial members are named"));
}

#[test]
fn initial_member_lists_differ_if_an_address_or_a_known_name_differs() {
    let with = |initial: [(&str, &str); 2]| Candidate {
        initial: initial.map(|(name, addr)| (name.into(), addr.into())).into(),
        ..member(0)
    };
    let named = with([("a", "a:1"), ("b", "b:1")]);
    assert!(named.has_same_initial(&with([("a:1", "a:1"), ("b", "b:1")])));
    assert!(!named.has_same_initial(&with([("c:1", "c:1"), ("b", "b:1")])));
    assert!(!named.has_same_initial(&with([("c", "a:1"), ("b", "b:1")])));
}
