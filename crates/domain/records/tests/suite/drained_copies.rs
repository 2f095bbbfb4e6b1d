//! Tests that packages gain copies when nodes are drained or join, and what a drain waits for. A *cordon* only
//! closes a node to new jobs. A *drain* also moves its jobs and its copies of packages to other nodes.

use records::keys::{NodeDrainKey, PackageKey};
use records::packages::{self, NeededCopies, Remove, Reserve, Sites, Targets, needed_copies_by_node};
use records::record::{PackageOrigin, PackageRef, Policy};
use records::{PackageId, nodes};

use crate::world::{
    FIRST_EPOCH, NOW_MS, PACKAGE_BYTES, Proc, World, admit_request, job, package_id, report, reserve,
};

const NO_NODES: [&str; 0] = [];

/// Makes the package READY on `holders`, the first of which coordinates.
fn create(world: &World, request: &Reserve, holders: &[&Proc]) -> PackageRef {
    world.must(|view| packages::reserve_package(view, request));
    holders.iter().for_each(|node| report_present(world, request, node));
    world.must(|view| packages::ready(view, &request.package, &request.op, FIRST_EPOCH));
    PackageRef::new(request.package.clone(), request.op.clone())
}

fn report_present(world: &World, request: &Reserve, node: &Proc) {
    world.must(|view| packages::present(view, &report(&request.package, &request.op, node), PACKAGE_BYTES));
}

/// Returns the nodes that should fetch another copy of the package.
fn assigned(world: &World, package: &PackageId) -> Vec<String> {
    let view = world.view();
    let mut nodes = Sites::of(&view)
        .unwrap()
        .substitutes(&view, package, &view.get(&PackageKey::new(package)).unwrap().unwrap())
        .unwrap();
    nodes.sort();
    nodes
}

/// Returns the packages for which a drain of this node waits (`awaited`), and those that no other node can take
/// (`stranded`).
fn needed(world: &World, node: &str) -> NeededCopies {
    needed_copies_by_node(&world.view()).unwrap().remove(node).unwrap_or_default()
}

fn drain(world: &World, node: &str) {
    world.must(|view| nodes::drain(view, node, NOW_MS, None));
}

fn only_on(node: &Proc) -> Reserve {
    Reserve { targets: Targets::Named(vec![node.me.node.clone()]), ..reserve("p:1", "x", node) }
}

#[test]
fn a_package_for_all_nodes_grows_to_four_copies_and_one_for_chosen_nodes_does_not() {
    let named = Targets::Named(vec!["a".into()]);
    // The package begins with one copy, so three are added.
    for (targets, policy, added) in
        [(Targets::Live, Policy::All, 3), (Targets::Live, Policy::Majority, 3), (named, Policy::All, 0)]
    {
        let world = World::default();
        let a = world.node("a");
        let package = create(&world, &Reserve { targets, policy, ..reserve("p:1", "x", &a) }, &[&a]);
        for name in ["b", "c", "d", "e", "f"] {
            world.node(name);
        }
        assert_eq!(assigned(&world, &package.id).len(), added, "{policy:?}");
    }
}

#[test]
fn a_drain_waits_until_another_node_has_the_copy_and_a_cordon_moves_none() {
    let world = World::default();
    let (a, b, _c) = (world.node("a"), world.node("b"), world.node("c"));
    let request = only_on(&a);
    create(&world, &request, &[&a]);
    world.must(|view| nodes::cordon(view, "a", NOW_MS));
    assert_eq!(assigned(&world, &request.package), NO_NODES);
    assert_eq!(needed(&world, "a"), NeededCopies::default());

    drain(&world, "a");
    drain(&world, "c");
    assert_eq!(assigned(&world, &request.package), ["b"]);
    // Node b starts to fetch, so no further node is needed.
    let has_new_source = false;
    world.must(|view| packages::assign_copies(view, &request.package, has_new_source));
    assert_eq!(assigned(&world, &request.package), NO_NODES);
    assert_eq!(
        needed(&world, "a").awaited,
        [package_id("p:1")],
        "a copy that is being fetched does not count yet"
    );
    report_present(&world, &request, &b);
    assert_eq!(needed(&world, "a"), NeededCopies::default());

    // Now every node is drained, so the copy has nowhere to go, and the drain does not wait for it.
    drain(&world, "b");
    assert_eq!(assigned(&world, &request.package), NO_NODES);
    let last = needed(&world, "b");
    assert!(last.awaited.is_empty());
    assert_eq!(last.stranded, [package_id("p:1")]);
}

#[test]
fn a_full_disk_on_another_node_blocks_a_drain_only_for_the_last_copy() {
    for has_other_copy in [false, true] {
        let world = World::default();
        let (a, b) = (world.node("a"), world.node("b"));
        let request = Reserve { targets: Targets::Live, policy: Policy::Majority, ..reserve("p:1", "x", &a) };
        create(&world, &request, &[&a, &b]);
        let full = world.node("c");
        world.must(|view| {
            packages::disk_full(view, &report(&request.package, &request.op, &full), "no space")
        });
        if !has_other_copy {
            world.kill(&b);
        }
        drain(&world, "a");
        assert_eq!(needed(&world, "a").awaited.is_empty(), has_other_copy);
    }
}

/// A private package was sent with one run. No new job can start on it, or on a package that is being removed, so only an
/// admitted job that pins the package still needs a copy.
#[test]
fn a_drain_waits_for_a_private_or_removed_package_only_while_it_is_pinned() {
    for (origin, is_removed) in [(PackageOrigin::Private, false), (PackageOrigin::Icp, true)] {
        for is_pinned in [false, true] {
            let world = World::default();
            let (a, _b) = (world.node("a"), world.node("b"));
            let package = create(&world, &Reserve { origin, ..only_on(&a) }, &[&a]);
            if is_pinned {
                world.admit(&admit_request("t", job(1), &package, &world.dispatcher("d")));
            }
            if is_removed {
                let request = Remove { package: package.id, op: None, reason: String::new() };
                world.must(|view| packages::remove(view, &request));
            }
            drain(&world, "a");
            assert_eq!(needed(&world, "a").awaited.len(), usize::from(is_pinned), "{origin:?}");
        }
    }
}

#[test]
fn forgetting_a_node_forgets_its_drain() {
    let world = World::default();
    let a = world.node("a");
    drain(&world, "a");
    world.kill(&a);
    assert!(world.must(|view| nodes::forget(view, "a")));
    assert_eq!(world.view().keys::<NodeDrainKey>().unwrap(), []);
}

#[test]
fn a_last_copy_is_awaited_while_the_other_nodes_are_only_down() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    create(&world, &only_on(&a), &[&a]);
    world.kill(&b);
    drain(&world, "a");
    assert_eq!(needed(&world, "a").awaited, [package_id("p:1")]);
    // Until now, b might have returned and taken a copy.
    world.must(|view| nodes::forget(view, "b"));
    assert_eq!(needed(&world, "a").stranded, [package_id("p:1")]);
}
