//! Tests resuming a package operation whose coordinator is lost. The node that resumes it becomes the new coordinator.

use records::Class;
use records::keys::{CopyKey, PackageKey};
use records::ownership::Actor;
use records::packages::{self, Progress, Reserve, Targets};
use records::record::PackageOrigin;

use crate::world::{
    FIRST_EPOCH, NO_BYTES_YET, NO_LEASE, PACKAGE_BYTES, World, content, remove_request, report, reserve,
};

#[test]
fn a_resumed_create_fences_its_old_coordinator_and_clears_failed_fetches() {
    let world = World::default();
    let (a, b, c) = (world.node("a"), world.node("b"), world.node("c"));
    let request = Reserve { targets: Targets::Live, ..reserve("p:1", "x", &a) };
    let package = &request.package;
    world.must(|view| packages::reserve_package(view, &request));
    world.must(|view| packages::present(view, &report(package, "op-x", &a), PACKAGE_BYTES));
    world.must(|view| packages::failed(view, &report(package, "op-x", &c), "no source"));
    // The create cannot be resumed while its coordinator, node a, is alive.
    assert_eq!(
        world.rejection_of(|view| packages::resume(view, package, "op-x", &b.me)).class,
        Class::WrongState
    );

    world.kill(&a);
    // Two nodes race to resume the create. Resuming is idempotent, and raises the epoch.
    let new_epoch = FIRST_EPOCH + 1;
    let rival = packages::resume(&world.view(), package, "op-x", &c.me).unwrap();
    for _ in 0..2 {
        assert_eq!(world.must(|view| packages::resume(view, package, "op-x", &b.me)), new_epoch);
    }
    assert!(world.commit(rival).is_none());
    // Resuming has deleted the record of c's failed fetch.
    assert!(world.view().get(&CopyKey::new(package, &c.me.node)).unwrap().is_none());
    assert!(matches!(packages::progress(&world.view(), package, "op-x"), Ok(Progress::Waiting { .. })));
    assert_eq!(
        world.rejection_of(|view| packages::abort(view, package, "op-x", FIRST_EPOCH, "late")).class,
        Class::Fenced
    );
    // Nothing is fetched or READY until the new coordinator has the files.
    assert_eq!(
        world.rejection_of(|view| packages::ready(view, package, "op-x", new_epoch)).class,
        Class::WrongState
    );
    assert_eq!(
        world.rejection_of(|view| packages::fetching(view, &report(package, "op-x", &c), NO_BYTES_YET)).class,
        Class::NotYet
    );

    // The new coordinator receives the files, and is lost too after c has fetched them.
    let (digest, manifest) = content("x");
    world.must(|view| packages::announce(view, package, "op-x", new_epoch, &digest, &manifest));
    world.must(|view| packages::present(view, &report(package, "op-x", &c), PACKAGE_BYTES));
    world.kill(&b);
    assert!(packages::stalled(&world.view(), package).unwrap().is_none(), "c can finish without the client");
    assert_eq!(
        world.rejection_of(|view| packages::resume(view, package, "op-x", &c.me)).class,
        Class::WrongState
    );
}

/// The files of a create from a form are unknown until they have arrived, so a file list cannot be compared with them.
#[test]
fn a_file_list_does_not_join_a_form_upload_with_the_same_request_id() {
    let world = World::default();
    let list = Reserve { request: Some(("r".into(), NO_LEASE)), ..reserve("p:1", "x", &world.node("a")) };
    let form = Reserve { op: "op-form".into(), manifest: None, ..list.clone() };
    world.must(|view| packages::reserve_package(view, &form));
    assert_eq!(world.rejection_of(|view| packages::reserve_package(view, &list)).class, Class::InProgress);
}

#[test]
fn a_request_that_succeeded_is_not_reported_ready_while_its_package_is_created_again() {
    let world = World::default();
    let a = world.node("a");
    let first = Reserve { request: Some(("r".into(), NO_LEASE)), ..reserve("p:1", "x", &a) };
    let package = &first.package;
    world.must(|view| packages::reserve_package(view, &first));
    world.must(|view| packages::present(view, &report(package, "op-x", &a), PACKAGE_BYTES));
    world.must(|view| packages::ready(view, package, "op-x", FIRST_EPOCH));
    world.must(|view| packages::force_remove_as(view, &remove_request("p:1"), &Actor::ANONYMOUS));
    world.must(|view| packages::dropped(view, &report(package, "op-x", &a)));
    world.must(|view| packages::finish(view, package, "op-x"));
    world.must(|view| packages::reserve_package(view, &reserve("p:1", "y", &a)));

    let repeated = Reserve { op: "op-repeated".into(), ..first.clone() };
    assert_eq!(
        world.rejection_of(|view| packages::reserve_package(view, &repeated)).class,
        Class::InProgress
    );
}

#[test]
fn only_an_identical_request_counts_as_a_retry() {
    let world = World::default();
    let (a, _b) = (world.node("a"), world.node("b"));
    let create = Reserve { request: Some(("r".into(), NO_LEASE)), ..reserve("p:1", "x", &a) };
    let on_all = Reserve { targets: Targets::Live, ..reserve("q:1", "y", &a) };
    let register = Reserve { origin: PackageOrigin::Register, manifest: None, ..on_all };
    // Returns true if `second`, sent with this request id, is a retry of `first`. A create is recognized by its request
    // id and content, and a register by its directory and nodes.
    let is_retry = |first: &Reserve, second: Reserve, request_id| {
        world.must(|view| packages::reserve_package(view, first));
        let view = world.view();
        packages::is_repeated(
            &view,
            &view.get(&PackageKey::new(&first.package)).unwrap().unwrap(),
            &second,
            request_id,
        )
        .unwrap()
    };
    assert!(is_retry(&create, create.clone(), Some("r")));
    assert!(!is_retry(&create, create.clone(), Some("other")));
    assert!(!is_retry(&create, create.clone(), None));
    assert!(!is_retry(&create, reserve("p:1", "other content", &a), Some("r")));
    assert!(!is_retry(&create, register.clone(), Some("r")));
    assert!(is_retry(&register, register.clone(), None));
    assert!(!is_retry(&register, Reserve { from: Some("/opt".into()), ..register.clone() }, None));
    assert!(!is_retry(
        &register,
        Reserve { targets: Targets::Named(vec!["b".into()]), ..register.clone() },
        None
    ));
}
