//! Tests *register*, which creates a package from files that a user has already put on the nodes. The package becomes
//! READY only if every live target has the same files, and nodes may delete the user's files only if it was READY.
//!
//! Each target node *inspects* its files and reports their digest. The coordinator then *announces* the manifest, and
//! each target *adopts* its files as its copy of the package.

use records::packages::{self, Progress, Remove, Reserve, Targets, was_ready};
use records::record::{CopyState, Package, PackageOrigin, PackageState};
use records::{Class, PackageId};

use crate::world::{FIRST_EPOCH, PACKAGE_BYTES, Proc, World, content, package_id, report, reserve};

/// Starts to register `p:1` on all live nodes. Returns the package and the operation id.
fn begin_register(world: &World, coordinator: &Proc) -> (PackageId, String) {
    let intent = Reserve {
        origin: PackageOrigin::Register,
        manifest: None,
        targets: Targets::Live,
        from: Some("/opt/libs".into()),
        ..reserve("p:1", "x", coordinator)
    };
    world.must(|view| packages::reserve_package(view, &intent));
    assert_eq!(
        stored(world, &intent.package).from.as_deref(),
        Some("/opt/libs"),
        "the targets read the source directory from the record"
    );
    (intent.package, intent.op)
}

fn stored(world: &World, package: &PackageId) -> Package {
    world.view().get(&records::keys::PackageKey::new(package)).unwrap().unwrap().value
}

/// Announces the manifest whose digest is `digest-x`, and returns that digest.
fn announce(world: &World, package: &PackageId, op: &str) -> String {
    let (digest, manifest) = content("x");
    world.must(|view| packages::announce(view, package, op, FIRST_EPOCH, &digest, &manifest));
    digest
}

#[test]
fn a_register_is_ready_once_every_live_target_has_adopted_the_announced_files() {
    let world = World::default();
    let nodes = [world.node("a"), world.node("b"), world.node("c")];
    let (package, op) = begin_register(&world, &nodes[0]);
    for node in &nodes[..2] {
        world.must(|view| packages::inspected(view, &report(&package, &op, node), "digest-x", PACKAGE_BYTES));
    }
    let inspections = packages::inspections(&world.view(), &package, &op).unwrap();
    assert_eq!(inspections.waiting, ["c"]);
    assert_eq!(inspections.found, [("a".into(), "digest-x".into()), ("b".into(), "digest-x".into())]);
    // Inspected files do not count as a copy until they are adopted.
    let status = packages::package_status(&world.view(), &package).unwrap();
    assert!(status.nodes[..2].iter().all(|copy| copy.status == "FETCHING"));
    let early = world.rejection_of(|view| {
        packages::adopted(view, &report(&package, &op, &nodes[0]), "digest-x", PACKAGE_BYTES)
    });
    assert_eq!(early.class, Class::WrongState, "the manifest has not been announced yet");

    // A dead target is ignored. When it returns, the report of its previous incarnation does not count.
    world
        .must(|view| packages::inspected(view, &report(&package, &op, &nodes[2]), "digest-y", PACKAGE_BYTES));
    world.kill(&nodes[2]);
    assert_eq!(packages::inspections(&world.view(), &package, &op).unwrap().found.len(), 2);
    let restarted = world.node("c");
    assert_eq!(packages::inspections(&world.view(), &package, &op).unwrap().waiting, ["c"]);
    world.must(|view| packages::failed(view, &report(&package, &op, &restarted), "it is empty"));
    let inspections = packages::inspections(&world.view(), &package, &op).unwrap();
    assert_eq!(inspections.failed, [("c".into(), "it is empty".into())]);
    world.kill(&restarted);

    let digest = announce(&world, &package, &op);
    world.must(|view| packages::adopted(view, &report(&package, &op, &nodes[0]), &digest, PACKAGE_BYTES));
    let rejection = world.rejection_of(|view| packages::ready(view, &package, &op, FIRST_EPOCH));
    assert_eq!(rejection.class, Class::NotYet, "both live targets must adopt the files");
    world.must(|view| packages::adopted(view, &report(&package, &op, &nodes[1]), &digest, PACKAGE_BYTES));
    assert_eq!(packages::progress(&world.view(), &package, &op).unwrap(), Progress::Enough);
    world.must(|view| packages::ready(view, &package, &op, FIRST_EPOCH));
}

#[test]
fn a_target_with_different_files_fails_the_register() {
    let world = World::default();
    let nodes = [world.node("a"), world.node("b"), world.node("c")];
    let (package, op) = begin_register(&world, &nodes[0]);
    let digest = announce(&world, &package, &op);
    for node in &nodes[..2] {
        world.must(|view| packages::adopted(view, &report(&package, &op, node), &digest, PACKAGE_BYTES));
    }
    let other = world.rejection_of(|view| {
        packages::adopted(view, &report(&package, &op, &nodes[2]), "digest-y", PACKAGE_BYTES)
    });
    assert_eq!(other.class, Class::WrongState);
    // A copy that is reported without a digest fails the register, however many other copies match.
    world.must(|view| packages::present(view, &report(&package, &op, &nodes[2]), PACKAGE_BYTES));
    let progress = packages::progress(&world.view(), &package, &op).unwrap();
    assert_eq!(
        progress,
        Progress::Failed {
            reason: "node c failed: its files differ from the manifest".into(),
            disk_full: false
        }
    );
    assert_eq!(
        world.rejection_of(|view| packages::ready(view, &package, &op, FIRST_EPOCH)).class,
        Class::NotYet
    );
}

#[test]
fn only_a_target_of_a_register_in_progress_may_report_an_inspection() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let created = reserve("q:1", "y", &a);
    world.must(|view| packages::reserve_package(view, &created));
    let rejection = world.rejection_of(|view| {
        packages::inspected(view, &report(&created.package, &created.op, &a), "d", PACKAGE_BYTES)
    });
    assert_eq!(rejection.class, Class::PackageNotReady, "the operation is a create, not a register");

    let (package, op) = begin_register(&world, &a);
    world.must(|view| packages::inspected(view, &report(&package, &op, &b), "digest-x", PACKAGE_BYTES));
    let non_target = world.node("late");
    let rejection = world.rejection_of(|view| {
        packages::inspected(view, &report(&package, &op, &non_target), "d", PACKAGE_BYTES)
    });
    assert_eq!(rejection.class, Class::PackageNotReady, "the node is not a target");
    world.must(|view| packages::abort(view, &package, &op, FIRST_EPOCH, "they differ"));
    let late = world.rejection_of(|view| {
        packages::inspected(view, &report(&package, &op, &a), "digest-x", PACKAGE_BYTES)
    });
    assert_eq!(late.class, Class::PackageNotReady);
    assert_eq!(packages::inspections(&world.view(), &package, &op).unwrap_err().class, Class::Fenced);
    // The aborted register can be cleaned up once b has dropped the copy record that its inspection wrote.
    world.must(|view| packages::dropped(view, &report(&package, &op, &b)));
    world.must(|view| packages::finish(view, &package, &op));
}

/// Nodes consult `was_ready` before they delete files that a user put there.
#[test]
fn only_a_package_that_was_ready_lets_nodes_delete_its_files() {
    let removal =
        |package: &PackageId| Remove { package: package.clone(), op: None, reason: "removed".into() };
    let world = World::default();
    let a = world.node("a");
    let (id, op) = begin_register(&world, &a);
    assert!(!was_ready(&stored(&world, &id)), "CREATING");
    // Force-removed while CREATING. The clone shares the store, so `finish` frees `p:1` for the next register.
    let forced = World::clone(&world);
    forced.must(|view| packages::force_remove_as(view, &removal(&id), &records::ownership::Actor::ANONYMOUS));
    assert_eq!(stored(&forced, &id).state, PackageState::Purging);
    assert!(!was_ready(&stored(&forced, &id)), "force-removed while CREATING");
    forced.must(|view| packages::finish(view, &id, &op));

    let (id, op) = begin_register(&world, &a);
    world.kill(&a);
    world.must(|view| packages::coordinator_lost(view, &id, &op));
    assert!(!was_ready(&stored(&world, &id)), "its coordinator was lost");
    world.must(|view| packages::finish(view, &id, &op));

    let a = world.node("a");
    let (id, op) = begin_register(&world, &a);
    let digest = announce(&world, &id, &op);
    world.must(|view| packages::adopted(view, &report(&id, &op, &a), &digest, PACKAGE_BYTES));
    world.must(|view| packages::ready(view, &id, &op, FIRST_EPOCH));
    assert!(was_ready(&stored(&world, &id)), "READY");
    world.must(|view| packages::remove(view, &removal(&id)));
    assert!(was_ready(&stored(&world, &id)), "REMOVING");
    world.must(|view| packages::force_remove_as(view, &removal(&id), &records::ownership::Actor::ANONYMOUS));
    assert!(was_ready(&stored(&world, &id)), "PURGING after READY");
}

#[test]
fn a_copy_record_without_a_digest_round_trips_unchanged() {
    let old = r#"{"v":1,"op":"o","state":"PRESENT","incarnation":5,"bytes_done":3,"uses":0}"#;
    let copy: records::record::Copy = serde_json::from_str(old).unwrap();
    assert_eq!(copy.state, CopyState::Present);
    assert_eq!(copy.digest.as_deref(), None);
    assert!(!serde_json::to_string(&copy).unwrap().contains("digest"));
    assert_eq!(package_id("p:1").to_string(), "p:1");
}
