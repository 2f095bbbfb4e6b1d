//! Copies of packages: not before the bytes are there, and again when nodes are gone.

use records::Class;
use records::keys::UnitKey;
use records::packages::{self, Progress, Reserve, Targets, substitutes};
use records::record::{Policy, UnitState};

use crate::world::{Proc, World, content, report, reserve, unit};

fn who(world: &World, id: &str) -> Vec<String> {
    let (view, unit) = (world.view(), unit(id));
    let found = view.get(&UnitKey::new(&unit)).unwrap().unwrap();
    substitutes(&view, &unit, &found).unwrap()
}

fn hold(world: &World, intent: &Reserve, node: &Proc) {
    world.must(|view| packages::present(view, &report(&intent.unit, &intent.op, node), 3));
}

/// A package whose files are listed first: nobody fetches, nothing is READY, nobody takes it over until they are there.
#[test]
fn what_is_being_uploaded_is_nobodys_to_fetch() {
    let world = World::default();
    let (a, b) = (world.server("a"), world.server("b"));
    let intent = Reserve { uploading: true, targets: Targets::Live, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    for node in [&a, &b] {
        let report = report(&intent.unit, &intent.op, node);
        assert_eq!(world.refused(|view| packages::present(view, &report, 3)).class, Class::NotYet);
        assert_eq!(world.refused(|view| packages::fetching(view, &report, 0)).class, Class::NotYet);
    }
    assert_eq!(world.refused(|view| packages::ready(view, &intent.unit, "op-x", 1)).class, Class::WrongState);

    let (digest, manifest) = content("x");
    let announce = |view: &_| packages::announce(view, &intent.unit, "op-x", 1, &digest, &manifest);
    let (other, list) = content("y");
    let changed = world.refused(|view| packages::announce(view, &intent.unit, "op-x", 1, &other, &list));
    assert_eq!(changed.class, Class::Fenced, "what was listed is what comes");
    world.must(announce);
    world.must(announce);
    hold(&world, &intent, &a);
    hold(&world, &intent, &b);
    world.must(|view| packages::ready(view, &intent.unit, "op-x", 1));
    assert_eq!(world.view().get(&UnitKey::new(&intent.unit)).unwrap().unwrap().state, UnitState::Ready);
}

#[test]
fn a_lost_copy_is_made_good_by_as_many_nodes_as_lack() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d"].iter().map(|name| world.server(name)).collect();
    let intent = Reserve {
        targets: Targets::Named(vec!["a".into(), "b".into()]),
        policy: Policy::Copies(2),
        ..reserve("p:1", "x", &nodes[0])
    };
    world.must(|view| packages::reserve_package(view, &intent));
    assert!(who(&world, "p:1").is_empty(), "targets see to a create");
    hold(&world, &intent, &nodes[0]);
    hold(&world, &intent, &nodes[1]);
    world.must(|view| packages::ready(view, &intent.unit, &intent.op, 1));
    assert!(who(&world, "p:1").is_empty());

    // A node that is away counts until its row goes.
    world.kill(&nodes[1]);
    assert!(who(&world, "p:1").is_empty());
    world.must(|view| packages::dead_copy(view, &intent.unit, "b"));
    let first = who(&world, "p:1");
    assert!(first == ["c"] || first == ["d"], "{first:?}");
    // One that cannot is passed over, one that does is enough.
    let (chosen, other) = if first == ["c"] { (&nodes[2], &nodes[3]) } else { (&nodes[3], &nodes[2]) };
    world.must(|view| packages::failed(view, &report(&intent.unit, &intent.op, chosen), "disk full"));
    assert_eq!(who(&world, "p:1"), std::slice::from_ref(&other.me.node));
    world.must(|view| packages::fetching(view, &report(&intent.unit, &intent.op, other), 0));
    assert!(who(&world, "p:1").is_empty());

    // When nobody has it there is nobody to ask; a package that is removed is not spread.
    world.must(|view| packages::failed(view, &report(&intent.unit, &intent.op, other), "no source"));
    world.kill(&nodes[0]);
    world.must(|view| packages::dead_copy(view, &intent.unit, "a"));
    assert!(who(&world, "p:1").is_empty());
}

/// Two of four are asked for, and it does not matter which: a full disk fails no create.
#[test]
fn another_node_takes_the_place_of_a_target_that_failed() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d"].iter().map(|name| world.server(name)).collect();
    let intent =
        Reserve { targets: Targets::Some(2), policy: Policy::Copies(2), ..reserve("p:1", "x", &nodes[0]) };
    world.must(|view| packages::reserve_package(view, &intent));
    hold(&world, &intent, &nodes[0]);
    let (unit, op) = (&intent.unit, intent.op.as_str());
    let last = || {
        let targets = world.view().get(&UnitKey::new(unit)).unwrap().unwrap().targets.clone();
        nodes.iter().find(|node| node.me.node == *targets.last().unwrap()).unwrap()
    };
    for _ in 0..2 {
        world.must(|view| packages::disk_full(view, &report(unit, op, last()), "no space left"));
        assert!(matches!(packages::progress(&world.view(), unit, op), Ok(Progress::Failed { .. })));
        assert!(world.must(|view| packages::stand_in(view, unit, op, 1)));
        let waits = Progress::Waiting { on: vec![last().me.node.clone()] };
        assert_eq!(packages::progress(&world.view(), unit, op).unwrap(), waits);
    }
    hold(&world, &intent, last());
    world.must(|view| packages::ready(view, unit, op, 1));

    // Named nodes, or all: nobody stands in for them.
    let intent = reserve("q:1", "y", &nodes[0]);
    world.must(|view| packages::reserve_package(view, &intent));
    assert!(!world.must(|view| packages::stand_in(view, &intent.unit, &intent.op, 1)));
}

#[test]
fn different_packages_go_to_different_nodes() {
    let world = World::default();
    let nodes: Vec<Proc> = ["a", "b", "c", "d", "e"].iter().map(|name| world.server(name)).collect();
    let mut chosen = std::collections::BTreeSet::new();
    for number in 0..20 {
        let intent = Reserve {
            targets: Targets::Named(vec!["a".into(), "b".into()]),
            policy: Policy::Copies(2),
            ..reserve(&format!("p:{number}"), &format!("x{number}"), &nodes[0])
        };
        world.must(|view| packages::reserve_package(view, &intent));
        let targets = world.view().get(&UnitKey::new(&intent.unit)).unwrap().unwrap().targets.clone();
        for node in nodes.iter().filter(|node| targets.contains(&node.me.node)) {
            hold(&world, &intent, node);
        }
        world.must(|view| packages::ready(view, &intent.unit, &intent.op, 1));
    }
    world.kill(&nodes[1]);
    for number in 0..20 {
        world.must(|view| packages::dead_copy(view, &unit(&format!("p:{number}")), "b"));
        chosen.extend(who(&world, &format!("p:{number}")));
    }
    assert_eq!(chosen.into_iter().collect::<Vec<_>>(), ["c", "d", "e"]);
}

/// READY is decided from a view. A node whose registration ended since holds nothing that anybody could count on.
#[test]
fn a_holder_that_died_before_the_decision_is_written_does_not_count() {
    let world = World::default();
    let (a, b) = (world.server("a"), world.server("b"));
    let intent = Reserve { targets: Targets::Live, policy: Policy::Majority, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    hold(&world, &intent, &a);
    hold(&world, &intent, &b);
    let decided = packages::ready(&world.view(), &intent.unit, &intent.op, 1).unwrap();
    world.kill(&b);
    assert!(world.commit(decided).is_none(), "it was decided with a holder that is gone");
    world.must(|view| packages::ready(view, &intent.unit, &intent.op, 1));
}

#[test]
fn a_removal_reaches_a_node_that_starts_a_fetch_while_it_is_planned() {
    let world = World::default();
    let (a, b) = (world.server("a"), world.server("b"));
    let intent = Reserve { targets: Targets::Named(vec!["a".into()]), ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    hold(&world, &intent, &a);
    world.must(|view| packages::ready(view, &intent.unit, &intent.op, 1));
    assert!(world.view().get(&packages::notice_key("b")).unwrap().is_none());

    let removal = packages::Remove { unit: intent.unit.clone(), op: None, reason: "test".into() };
    let early = packages::remove(&world.view(), &removal).unwrap();
    hold(&world, &intent, &b);
    assert!(world.commit(early).is_none());
    world.must(|view| packages::remove(view, &removal));
    assert_eq!(world.view().get(&packages::notice_key("b")).unwrap().unwrap().unit, intent.unit);
}

#[test]
fn a_package_on_many_nodes_has_one_notice_for_all() {
    let world = World::default();
    let nodes: Vec<Proc> = (0..40).map(|number| world.server(&format!("n{number}"))).collect();
    let intent = Reserve { targets: Targets::Live, ..reserve("p:1", "x", &nodes[0]) };
    world.must(|view| packages::reserve_package(view, &intent));
    nodes.iter().for_each(|node| hold(&world, &intent, node));
    world.must(|view| packages::ready(view, &intent.unit, &intent.op, 1));
    let notices = world.view().all::<records::keys::ReqKey>().unwrap();
    assert!(matches!(&notices[..], [(key, _)] if *key == packages::shared_notice_key()));
}

#[test]
fn a_notice_is_hidden_from_a_limited_audience_also_when_its_package_is_gone() {
    let world = World::default();
    let intent = reserve("p:1", "x", &world.server("a"));
    world.must(|view| packages::reserve_package(view, &intent));
    world.must(|view| packages::abort(view, &intent.unit, &intent.op, 1, "test"));
    world.must(|view| packages::finish(view, &intent.unit, &intent.op));
    let (view, notice) = (world.view(), packages::notice_key("a"));
    assert!(view.get(&notice).unwrap().is_some());
    let outsider = records::audience::Audience::except(["vault".to_owned()].into());
    assert!(outsider.restrict(view.clone(), &view).get(&notice).unwrap().is_none());
}
