//! Tests which package a run with an attached JAR may share with earlier runs.

use records::ownership::Actor;
use records::packages::{self, Remove, Reserve, shared_jar};
use records::record::{PackageOrigin, PackageRef};

use crate::world::{FIRST_EPOCH, PACKAGE_BYTES, World, admit_request, job, report, reserve};

#[test]
fn only_a_pinned_and_replicated_package_of_the_same_owner_is_shared() {
    let world = World::default();
    let (a, dispatcher) = (world.node("a"), world.dispatcher("d"));
    // Only private packages whose name starts with `jar-` are shared.
    let request = Reserve { origin: PackageOrigin::Private, ..reserve("jar-x:1", "x", &a) };
    let package = PackageRef::new(request.package.clone(), request.op.clone());
    world.must(|view| packages::reserve_package(view, &request));
    world.must(|view| packages::present(view, &report(&package.id, &package.op, &a), PACKAGE_BYTES));
    world.must(|view| packages::ready(view, &package.id, &package.op, FIRST_EPOCH));
    // The number of copies is capped by the number of nodes, so one copy is enough until node b joins.
    let needed_copies = 2;
    let shared = |actor: &Actor| shared_jar(&world.view(), "digest-x", actor, needed_copies).unwrap();
    assert_eq!(shared(&Actor::ANONYMOUS), None, "no run has pinned it");

    // Admitting a run pins its package.
    world.admit(&admit_request("t", job(1), &package, &dispatcher));
    assert_eq!(shared(&Actor::ANONYMOUS).as_ref(), Some(&package));
    assert_eq!(shared(&Actor::restricted("bob")), None, "it has another owner");

    let b = world.node("b");
    assert_eq!(shared(&Actor::ANONYMOUS), None, "a new package would have two copies");
    world.must(|view| packages::present(view, &report(&package.id, &package.op, &b), PACKAGE_BYTES));
    assert_eq!(shared(&Actor::ANONYMOUS).as_ref(), Some(&package));

    let removal = Remove { package: package.id, op: None, reason: String::new() };
    world.must(|view| packages::remove(view, &removal));
    assert_eq!(shared(&Actor::ANONYMOUS), None, "it is being removed");
}
