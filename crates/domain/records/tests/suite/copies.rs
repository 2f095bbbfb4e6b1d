//! Tests the copies of a package: no node fetches one before the upload is complete, other nodes (*substitutes*) replace
//! lost copies, and nodes are notified of changes. A *notice* is a key that wakes a node when one of its packages changes.

use records::Class;
use records::keys::PackageKey;
use records::packages::{self, Progress, Reserve, Sites, Targets};
use records::record::{PackageState, Policy};

use crate::world::{
    FIRST_EPOCH, NO_BYTES_YET, PACKAGE_BYTES, Proc, World, content, package_id, report, reserve,
};

/// Returns the nodes that should fetch the package to replace its lost copies.
fn substitutes_of(world: &World, id: &str) -> Vec<String> {
    let (view, package) = (world.view(), package_id(id));
    let found = view.get(&PackageKey::new(&package)).unwrap().unwrap();
    Sites::of(&view).unwrap().substitutes(&view, &package, &found).unwrap()
}

/// Reports that `node` has a complete copy.
fn report_present(world: &World, intent: &Reserve, node: &Proc) {
    world.must(|view| packages::present(view, &report(&intent.package, &intent.op, node), PACKAGE_BYTES));
}

/// The client sends the manifest before the files. Until the upload is complete, no node may fetch the package, and it
/// cannot become READY.
#[test]
fn a_package_cannot_be_fetched_during_its_upload() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let intent = Reserve { uploading: true, targets: Targets::Live, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    for node in [&a, &b] {
        let report = report(&intent.package, &intent.op, node);
        assert_eq!(
            world.rejection_of(|view| packages::present(view, &report, PACKAGE_BYTES)).class,
            Class::NotYet
        );
        assert_eq!(
            world.rejection_of(|view| packages::fetching(view, &report, NO_BYTES_YET)).class,
            Class::NotYet
        );
    }
    assert_eq!(
        world.rejection_of(|view| packages::ready(view, &intent.package, "op-x", FIRST_EPOCH)).class,
        Class::WrongState
    );

    // The coordinator announces that the upload is complete.
    let (digest, manifest) = content("x");
    let announce =
        |view: &_| packages::announce(view, &intent.package, "op-x", FIRST_EPOCH, &digest, &manifest);
    let (other_digest, other_manifest) = content("y");
    let changed = world.rejection_of(|view| {
        packages::announce(view, &intent.package, "op-x", FIRST_EPOCH, &other_digest, &other_manifest)
    });
    assert_eq!(changed.class, Class::Fenced, "the upload must match the reserved manifest");
    // Announcing is idempotent.
    world.must(announce);
    world.must(announce);
    report_present(&world, &intent, &a);
    report_present(&world, &intent, &b);
    world.must(|view| packages::ready(view, &intent.package, "op-x", FIRST_EPOCH));
    assert_eq!(
        world.view().get(&PackageKey::new(&intent.package)).unwrap().unwrap().state,
        PackageState::Ready
    );
}

#[test]
fn one_substitute_is_chosen_for_each_lost_copy() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d"].iter().map(|name| world.node(name)).collect();
    let intent = Reserve {
        targets: Targets::Named(vec!["a".into(), "b".into()]),
        policy: Policy::Copies(2),
        ..reserve("p:1", "x", &nodes[0])
    };
    world.must(|view| packages::reserve_package(view, &intent));
    assert!(substitutes_of(&world, "p:1").is_empty(), "only the targets fetch during a create");
    report_present(&world, &intent, &nodes[0]);
    report_present(&world, &intent, &nodes[1]);
    world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
    assert!(substitutes_of(&world, "p:1").is_empty());

    // A dead node's copy counts until its copy record is deleted.
    world.kill(&nodes[1]);
    assert!(substitutes_of(&world, "p:1").is_empty());
    world.must(|view| packages::dead_copy(view, &intent.package, "b"));
    let first = substitutes_of(&world, "p:1");
    assert!(first == ["c"] || first == ["d"], "{first:?}");
    // A substitute whose fetch failed is skipped. One fetch in progress is enough.
    let (chosen, other) = if first == ["c"] { (&nodes[2], &nodes[3]) } else { (&nodes[3], &nodes[2]) };
    world.must(|view| packages::failed(view, &report(&intent.package, &intent.op, chosen), "disk full"));
    assert_eq!(substitutes_of(&world, "p:1"), std::slice::from_ref(&other.me.node));
    world.must(|view| packages::fetching(view, &report(&intent.package, &intent.op, other), NO_BYTES_YET));
    assert!(substitutes_of(&world, "p:1").is_empty());

    // If no node has a copy, there is no source, so no substitute is chosen.
    world.must(|view| packages::failed(view, &report(&intent.package, &intent.op, other), "no source"));
    world.kill(&nodes[0]);
    world.must(|view| packages::dead_copy(view, &intent.package, "a"));
    assert!(substitutes_of(&world, "p:1").is_empty());
}

/// The create needs any two of four nodes, so a full disk on one of them does not fail it.
#[test]
fn another_node_replaces_a_failed_target() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d"].iter().map(|name| world.node(name)).collect();
    let intent =
        Reserve { targets: Targets::Some(2), policy: Policy::Copies(2), ..reserve("p:1", "x", &nodes[0]) };
    world.must(|view| packages::reserve_package(view, &intent));
    report_present(&world, &intent, &nodes[0]);
    let (package, op) = (&intent.package, intent.op.as_str());
    let newest_target = || {
        let targets = world.view().get(&PackageKey::new(package)).unwrap().unwrap().targets.clone();
        nodes.iter().find(|node| node.me.node == *targets.last().unwrap()).unwrap()
    };
    // Twice, the newest target fails and another node stands in for it.
    for _ in 0..2 {
        world.must(|view| packages::disk_full(view, &report(package, op, newest_target()), "no space left"));
        assert!(matches!(packages::progress(&world.view(), package, op), Ok(Progress::Failed { .. })));
        assert!(world.must(|view| packages::stand_in(view, package, op, FIRST_EPOCH)));
        let waits = Progress::Waiting { on: vec![newest_target().me.node.clone()] };
        assert_eq!(packages::progress(&world.view(), package, op).unwrap(), waits);
    }
    report_present(&world, &intent, newest_target());
    world.must(|view| packages::ready(view, package, op, FIRST_EPOCH));

    // With `Policy::All`, no node replaces a target.
    let intent = reserve("q:1", "y", &nodes[0]);
    world.must(|view| packages::reserve_package(view, &intent));
    assert!(!world.must(|view| packages::stand_in(view, &intent.package, &intent.op, FIRST_EPOCH)));
}

#[test]
fn substitutes_for_different_packages_are_spread_over_the_nodes() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d", "e"].iter().map(|name| world.node(name)).collect();
    let mut chosen = std::collections::BTreeSet::new();
    for number in 0..20 {
        let intent = Reserve {
            targets: Targets::Named(vec!["a".into(), "b".into()]),
            policy: Policy::Copies(2),
            ..reserve(&format!("p:{number}"), &format!("x{number}"), &nodes[0])
        };
        world.must(|view| packages::reserve_package(view, &intent));
        let targets = world.view().get(&PackageKey::new(&intent.package)).unwrap().unwrap().targets.clone();
        for node in nodes.iter().filter(|node| targets.contains(&node.me.node)) {
            report_present(&world, &intent, node);
        }
        world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
    }
    world.kill(&nodes[1]);
    for number in 0..20 {
        world.must(|view| packages::dead_copy(view, &package_id(&format!("p:{number}")), "b"));
        chosen.extend(substitutes_of(&world, &format!("p:{number}")));
    }
    assert_eq!(chosen.into_iter().collect::<Vec<_>>(), ["c", "d", "e"]);
}

/// The coordinator decides on READY from a view. If a node that it counted dies before the commit, the commit must
/// fail.
#[test]
fn ready_does_not_commit_if_a_counted_node_has_died() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let intent = Reserve { targets: Targets::Live, policy: Policy::Majority, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    report_present(&world, &intent, &a);
    report_present(&world, &intent, &b);
    let decided = packages::ready(&world.view(), &intent.package, &intent.op, FIRST_EPOCH).unwrap();
    world.kill(&b);
    assert!(world.commit(decided).is_none(), "the plan counted a node that has since died");
    // A new plan succeeds, because the majority is taken over the live targets only.
    world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
}

#[test]
fn a_removal_notifies_a_node_that_got_a_copy_after_the_removal_was_planned() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let intent = Reserve { targets: Targets::Named(vec!["a".into()]), ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    report_present(&world, &intent, &a);
    world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
    assert!(world.view().get(&packages::notice_key("b")).unwrap().is_none());

    let removal = packages::Remove { package: intent.package.clone(), op: None, reason: "test".into() };
    // This plan has no notice for b, so it must fail once b has a copy.
    let early = packages::remove(&world.view(), &removal).unwrap();
    report_present(&world, &intent, &b);
    assert!(world.commit(early).is_none());
    world.must(|view| packages::remove(view, &removal));
    assert_eq!(world.view().get(&packages::notice_key("b")).unwrap().unwrap().package, intent.package);
}

/// For more than 32 nodes, a transaction writes one shared notice instead of one for each node.
#[test]
fn a_package_on_many_nodes_has_one_notice_for_all() {
    let world = World::default();
    let nodes: Vec<Proc> = (0..40).map(|number| world.node(&format!("n{number}"))).collect();
    let intent = Reserve { targets: Targets::Live, ..reserve("p:1", "x", &nodes[0]) };
    world.must(|view| packages::reserve_package(view, &intent));
    nodes.iter().for_each(|node| report_present(&world, &intent, node));
    world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
    let notices = world.view().all::<records::keys::ReqKey>().unwrap();
    assert!(matches!(&notices[..], [(key, _)] if *key == packages::shared_notice_key()));
}

/// A notice outlives its package. Without the package's record its team is unknown, so the notice is hidden from a user
/// who is outside any one private team (here `vault`).
#[test]
fn a_notice_stays_hidden_from_a_limited_audience_after_its_package_is_deleted() {
    let world = World::default();
    let intent = reserve("p:1", "x", &world.node("a"));
    world.must(|view| packages::reserve_package(view, &intent));
    world.must(|view| packages::abort(view, &intent.package, &intent.op, FIRST_EPOCH, "test"));
    world.must(|view| packages::finish(view, &intent.package, &intent.op));
    let (view, notice) = (world.view(), packages::notice_key("a"));
    assert!(view.get(&notice).unwrap().is_some());
    let outsider = records::audience::Audience::except(["vault".to_owned()].into());
    assert!(outsider.restrict(view.clone(), &view).get(&notice).unwrap().is_none());
}
