//! Tests the planning of membership changes on a cluster of three, including retried requests. Adding a member creates
//! a vacant *slot*, which a new replica then *claims* with the id of its data directory.

use super::*;

fn member(name: &str) -> Member {
    Member {
        name: name.into(),
        peer_addr: format!("{name}:1"),
        client_addr: format!("{name}:2"),
        ..Member::default()
    }
}

fn three() -> Membership {
    let nodes = BTreeMap::from([(1, member("a")), (2, member("b")), (3, member("c"))]);
    Membership::new(vec![[1, 2, 3].into()], nodes).unwrap()
}

/// The view of leader 1 when every member is reachable and has the whole log.
fn all_reachable() -> ReplicationStatus {
    let matched = (1..=9).map(|id| (id, 100)).collect();
    ReplicationStatus { me: 1, last_log: 100, matched, reachable: (1..=9).collect(), max_learners: 1 }
}

/// Returns the membership after `change`. Panics if the change is rejected.
fn after(now: &Membership, change: &MemberChange) -> Membership {
    match step(now, change, &all_reachable()) {
        Ok(Step::Members(next)) => next,
        Ok(Step::Details(id, member)) => {
            let mut nodes = nodes(now);
            nodes.insert(id, member);
            Membership::new(vec![voters(now)], nodes).unwrap()
        }
        other => panic!("{change:?}: {other:?}"),
    }
}

fn add(id: u64, learner: bool) -> MemberChange {
    MemberChange::Add { id, peer_addr: format!("new{id}:1"), learner }
}

#[test]
fn a_new_member_claims_its_slot_and_is_promoted_to_voter() {
    let added = after(&three(), &add(4, false));
    assert_eq!(voters(&added), [1, 2, 3].into());
    assert_eq!(step(&added, &add(4, false), &all_reachable()), Ok(Step::Nothing), "a retry changes nothing");
    assert_eq!(
        step(
            &added,
            &MemberChange::Add { id: 5, peer_addr: "new4:1".into(), learner: false },
            &all_reachable()
        ),
        Err(ChangeRejection::AddressTaken)
    );

    let advertised = MemberV1 { name: "d".into(), peer_addr: "new4:1".into(), client_addr: "d:2".into() };
    let Claim::Free(4, details) = claim(&added, 77, &advertised) else { panic!("the slot must be vacant") };
    let mut nodes = nodes(&added);
    nodes.insert(4, details);
    let taken = Membership::new(vec![voters(&added)], nodes).unwrap();
    assert_eq!(claim(&taken, 77, &advertised), Claim::Taken(4), "the same directory may retry its claim");
    assert!(
        matches!(claim(&taken, 78, &advertised), Claim::Rejected(why) if why.contains("another data directory"))
    );
    let elsewhere = MemberV1 { peer_addr: "x:1".into(), ..advertised };
    assert_eq!(claim(&taken, 79, &elsewhere), Claim::NoSlot);

    let promoted = after(&taken, &MemberChange::Promote { id: 4 });
    assert_eq!(voters(&promoted), [1, 2, 3, 4].into());
    assert_eq!(promoted.get_node(&4).unwrap().name, "d");
    assert_eq!(
        step(&promoted, &MemberChange::Promote { id: 4 }, &all_reachable()),
        Err(ChangeRejection::NotLearner)
    );
}

#[test]
fn a_claim_with_another_members_name_is_rejected() {
    let added = after(&three(), &add(4, false));
    let advertised = MemberV1 { name: "b".into(), peer_addr: "new4:1".into(), client_addr: "d:2".into() };
    assert!(matches!(claim(&added, 77, &advertised), Claim::Rejected(why) if why.contains("node.name")));
}

#[test]
fn learners_are_limited_in_number_and_promoted_only_on_request_when_in_sync() {
    let one = after(&three(), &add(4, true));
    assert_eq!(step(&one, &add(5, true), &all_reachable()), Err(ChangeRejection::TooManyLearners));
    let behind = ReplicationStatus {
        matched: [(4, 100)].into(),
        last_log: 100 + IN_SYNC_ENTRIES + 1,
        ..all_reachable()
    };
    assert_eq!(step(&one, &MemberChange::Promote { id: 4 }, &behind), Err(ChangeRejection::NotInSync));
    // An address update does not promote the learner.
    let moved = after(&one, &MemberChange::Update { id: 4, peer_addr: "moved:1".into() });
    assert_eq!(voters(&moved), [1, 2, 3].into());
    assert!(moved.get_node(&4).unwrap().stays_learner);
    // After the promotion, another learner can be added.
    after(&after(&moved, &MemberChange::Promote { id: 4 }), &add(5, true));
}

#[test]
fn a_removal_that_would_lose_the_quorum_is_rejected() {
    let remove = |id| MemberChange::Remove { id };
    assert_eq!(voters(&after(&three(), &remove(3))), [1, 2].into());
    assert_eq!(step(&three(), &remove(9), &all_reachable()), Err(ChangeRejection::NotFound));
    let without_two = ReplicationStatus { reachable: [1, 3].into(), ..all_reachable() };
    assert_eq!(step(&three(), &remove(3), &without_two), Err(ChangeRejection::LosesMajority));
    assert!(
        matches!(step(&three(), &remove(2), &without_two), Ok(Step::Members(_))),
        "the unreachable member can be removed"
    );
    assert_eq!(
        step(&three(), &remove(1), &all_reachable()),
        Ok(Step::HandOver),
        "the leader first transfers its leadership"
    );
    let single_voter = Membership::new(vec![[1].into()], BTreeMap::from([(1, member("a"))])).unwrap();
    assert_eq!(step(&single_voter, &remove(1), &all_reachable()), Err(ChangeRejection::LosesMajority));
}

#[test]
fn an_addition_beyond_max_members_is_rejected() {
    let full = (4..=MAX_MEMBERS as u64).fold(three(), |now, id| after(&now, &add(id, false)));
    assert_eq!(step(&full, &add(99, false), &all_reachable()), Err(ChangeRejection::TooManyMembers));
}

#[test]
fn a_member_cannot_announce_the_address_of_another() {
    let advertised = MemberV1 { peer_addr: "b:1".into(), ..MemberV1::from(&member("a")) };
    assert_eq!(announce(&three(), 1, &advertised), Err(ChangeRejection::AddressTaken));
}
