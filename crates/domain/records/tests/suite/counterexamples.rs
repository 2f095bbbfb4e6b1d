//! Replays the shortest races that break a naive check-then-write protocol (see `sim_literal`): races in creating and
//! removing a package, and two dispatchers that admit the same trigger id.
//!
//! Most tests plan a transaction, let a conflicting one commit first, and check that a precondition rejects the stale
//! one. The others cover related rules for packages, such as their names and their derived status.
//!
//! A *pin* lets an admitted job start on a package even while the package is being removed. A *use* records that a job
//! runs on one node's copy. `reserve(id, "x", ..)` begins a create with the content `x` and the operation id `op-x`.

use records::keys::PackageKey;
use records::packages::{self, Remove, Reserved};
use records::record::{CopyState, PackageState, Usage};
use records::runs::{self, differing_fields};
use records::{Class, jobs, testing};

use crate::world::{
    FIRST_EPOCH, NO_BYTES_YET, NO_USES, NOW_MS, PACKAGE_BYTES, Proc, World, admit_request, begin, content,
    drive_request, job, package_id, remove_request, report, reserve, stated, trigger,
};

/// Both coordinators see no package, and A commits first. The package must not end up with A's record and B's content.
#[test]
fn only_one_of_two_concurrent_creates_commits() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let (intent_a, intent_b) = (reserve("p:1", "x", &a), reserve("p:1", "y", &b));
    let empty_view = world.view();
    let plan_a = packages::reserve_package(&empty_view, &intent_a).unwrap();
    let plan_b = packages::reserve_package(&empty_view, &intent_b).unwrap();

    assert!(matches!(world.commit(plan_a), Some(Reserved::Started { .. })));
    assert!(world.commit(plan_b).is_none(), "the package record exists now");
    assert_eq!(
        world.rejection_of(|view| packages::reserve_package(view, &intent_b)).class,
        Class::InProgress
    );
    world.must(|view| packages::present(view, &report(&intent_a.package, "op-x", &a), PACKAGE_BYTES));
    let fenced = world
        .rejection_of(|view| packages::present(view, &report(&intent_a.package, "op-y", &b), PACKAGE_BYTES));
    assert_eq!(fenced.class, Class::Fenced);
    world.must(|view| packages::ready(view, &intent_a.package, "op-x", FIRST_EPOCH));
    assert_eq!(packages::ready_package(&world.view(), &package_id("p:1")).unwrap().op, "op-x");
}

/// The response to the reservation was lost, so the coordinator is not running the create. It must find and abort the
/// create itself, because no other process may do so while it is alive.
#[test]
fn a_coordinator_finds_and_aborts_its_stranded_create() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    for (id, name) in [("p:1", "x"), ("p:2", "y")] {
        world.must(|view| packages::reserve_package(view, &reserve(id, name, &a)));
    }
    let rejection = world.rejection_of(|view| packages::coordinator_lost(view, &package_id("p:1"), "op-x"));
    assert_eq!(rejection.class, Class::WrongState, "only a live coordinator itself may abort its create");
    let is_stranded = |id: &str, node: &Proc| {
        let found = world.view().get(&PackageKey::new(&package_id(id))).unwrap().unwrap();
        packages::is_stranded(&found, &node.me, |running| running == "op-y")
    };
    assert!(is_stranded("p:1", &a) && !is_stranded("p:2", &a) && !is_stranded("p:1", &b));
    world.must(|view| packages::abort(view, &package_id("p:1"), "op-x", FIRST_EPOCH, "stranded"));
    world.must(|view| packages::finish(view, &package_id("p:1"), "op-x"));
}

/// The coordinator dies after another node has verified its copy. That node finishes the create, and the dead
/// coordinator's in-flight transactions fail.
#[test]
fn a_live_node_takes_a_create_over() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let intent = packages::Reserve { targets: packages::Targets::Live, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    let rejection = world.rejection_of(|view| packages::take_over(view, &intent.package, "op-x", &b.me));
    assert_eq!(rejection.class, Class::WrongState, "the coordinator is still alive");
    for node in [&a, &b] {
        world.must(|view| packages::present(view, &report(&intent.package, "op-x", node), PACKAGE_BYTES));
    }
    let late_ready = packages::ready(&world.view(), &intent.package, "op-x", FIRST_EPOCH).unwrap();
    let late_abort =
        packages::abort(&world.view(), &intent.package, "op-x", FIRST_EPOCH, "time is up").unwrap();
    world.kill(&a);
    let lost = packages::coordinator_lost(&world.view(), &intent.package, "op-x").unwrap();
    let new_epoch = world.must(|view| packages::take_over(view, &intent.package, "op-x", &b.me));
    assert_eq!(new_epoch, FIRST_EPOCH + 1);
    for late in [late_ready, late_abort, lost] {
        assert!(world.commit(late).is_none());
    }
    let fenced =
        world.rejection_of(|view| packages::abort(view, &intent.package, "op-x", FIRST_EPOCH, "time is up"));
    assert_eq!(fenced.class, Class::Fenced);
    world.must(|view| packages::ready(view, &intent.package, "op-x", new_epoch));
}

/// Two clients that create one package with different content must not both succeed.
#[test]
fn creating_an_existing_package_succeeds_only_with_the_same_content() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    world.package("p:1", &a, "x");
    assert_eq!(
        world.rejection_of(|view| packages::reserve_package(view, &reserve("p:1", "y", &b))).class,
        Class::Exists
    );
    let same = packages::Reserve { op: "op-z".into(), ..reserve("p:1", "x", &b) };
    let response = world.must(|view| packages::reserve_package(view, &same));
    let (digest, _) = content("x");
    assert_eq!(response, Reserved::Ready { op: "op-x".into(), digest: Some(digest) });
}

/// B believes that coordinator A is dead and plans to abort its create, but A completes the create first.
#[test]
fn a_stale_abort_does_not_remove_a_package_that_became_ready() {
    let world = World::default();
    let (a, _b) = (world.node("a"), world.node("b"));
    let intent = reserve("p:1", "x", &a);
    world.must(|view| packages::reserve_package(view, &intent));
    world.must(|view| packages::present(view, &report(&intent.package, "op-x", &a), PACKAGE_BYTES));
    // B plans on a view that lacks A's registration.
    let view_without_a = {
        let without_a = world.kv.snapshot();
        let kept = without_a.iter().filter(|kv| kv.key.as_ref() != b"/node/a").cloned();
        let covers = vec![kv_types::KeyRange::prefix("")];
        records::View::from(kv_client::Snapshot::new(without_a.revision(), covers, kept))
    };
    let plan_b = packages::coordinator_lost(&view_without_a, &intent.package, "op-x").unwrap();
    world.must(|view| packages::ready(view, &intent.package, "op-x", FIRST_EPOCH));
    // Now A really is dead, so only the change of the package's record can fail B's plan.
    world.kill(&a);
    assert!(world.commit(plan_b).is_none(), "the package has become READY since B planned");
    assert!(packages::ready_package(&world.view(), &intent.package).is_ok());
}

/// A start sees the package READY, and the node then deletes its copy. The job must not start on deleted files.
#[test]
fn a_removal_between_the_check_and_the_start_prevents_the_start() {
    let world = World::default();
    let a = world.node("a");
    let package = world.package("p:1", &a, "x");
    let late_start = packages::begin_use(&world.view(), &begin(&package, &job(1), &a)).unwrap();
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    world.must(|view| packages::draining(view, &report(&package.id, &package.op, &a), NO_USES));
    world.must(|view| packages::dropped(view, &report(&package.id, &package.op, &a)));
    assert!(world.commit(late_start).is_none(), "the copy it checked is gone");
    let rejection = world.rejection_of(|view| packages::begin_use(view, &begin(&package, &job(1), &a)));
    assert_eq!(rejection.class, Class::PackageNotReady);

    // The other order: the node plans to drop its copy first. No use can begin after that, so the drop commits.
    world.must(|view| packages::finish(view, &package.id, &package.op));
    let package = world.package("p:1", &a, "y");
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    let late_drop = packages::dropped(&world.view(), &report(&package.id, &package.op, &a)).unwrap();
    let rejection = world.rejection_of(|view| packages::begin_use(view, &begin(&package, &job(1), &a)));
    assert_eq!(rejection.class, Class::PackageNotReady, "the package is REMOVING, and the job has no pin");
    assert!(world.commit(late_drop).is_some());
}

/// The node releases a job while its `begin_use` is in flight. If that committed, the use would last as long as the
/// node and block every removal.
#[test]
fn a_use_cannot_begin_after_the_job_was_released() {
    let world = World::default();
    let (a, d) = (world.node("a"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    let epoch = world.must(|view| testing::claim(view, &job(1), &a.me, a.lease));
    let intent = packages::BeginUse { epoch: Some(epoch), ..begin(&package, &job(1), &a) };
    let late = packages::begin_use(&world.view(), &intent).unwrap();
    world.must(|view| jobs::release_job(view, jobs::Release::new(&job(1), epoch, "the node stops", NOW_MS)));
    assert!(world.commit(late).is_none(), "the use would never be deleted");
    assert_eq!(world.rejection_of(|view| packages::begin_use(view, &intent)).class, Class::Fenced);
}

/// A node sees the package READY and plans an on-demand fetch, and the package is then removed. If the node could still
/// write its copy record, that record could outlive the package.
#[test]
fn a_removal_waits_for_a_recorded_fetch_and_rejects_a_later_one() {
    let world = World::default();
    let (a, b, c) = (world.node("a"), world.node("b"), world.node("c"));
    let package = world.package("p:1", &a, "x");
    let fetch = |proc| {
        packages::fetching(&world.view(), &report(&package.id, &package.op, proc), NO_BYTES_YET).unwrap()
    };
    let (early_fetch, late_fetch) = (fetch(&b), fetch(&c));
    assert!(world.commit(early_fetch).is_some());
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    assert!(world.commit(late_fetch).is_none(), "the package is no longer READY");
    world.must(|view| packages::dropped(view, &report(&package.id, &package.op, &a)));
    let rejection = world.rejection_of(|view| packages::finish(view, &package.id, &package.op));
    assert_eq!(rejection.class, Class::NotYet, "b still has a copy record");
    world.must(|view| packages::dropped(view, &report(&package.id, &package.op, &b)));
    world.must(|view| packages::finish(view, &package.id, &package.op));
    assert!(packages::packages(&world.view()).unwrap().is_empty());
}

/// A copy is found damaged between the check and the start.
#[test]
fn a_job_does_not_start_on_a_copy_that_was_marked_corrupt() {
    let world = World::default();
    let a = world.node("a");
    let package = world.package("p:1", &a, "x");
    let late_start = packages::begin_use(&world.view(), &begin(&package, &job(1), &a)).unwrap();
    world.must(|view| packages::corrupt(view, &report(&package.id, &package.op, &a), "app.jar differs"));
    assert!(world.commit(late_start).is_none());
    let rejection = world.rejection_of(|view| packages::begin_use(view, &begin(&package, &job(1), &a)));
    assert_eq!(
        rejection.class,
        Class::NotYet,
        "the package is READY, so the job moves to another node instead of failing"
    );
}

/// The job was admitted while the package was READY. It can therefore start and fail over while the package is
/// REMOVING, and the removal finishes after the job.
#[test]
fn an_admitted_job_runs_and_fails_over_while_its_package_is_being_removed() {
    let world = World::default();
    let (a, b, d) = (world.node("a"), world.node("b"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    let late_admission = runs::admit_run(&world.view(), &admit_request("u", job(2), &package, &d)).unwrap();
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    assert!(world.commit(late_admission).is_none(), "a new job cannot pin a REMOVING package");
    let rejection =
        world.rejection_of(|view| runs::admit_run(view, &admit_request("u", job(2), &package, &d)));
    assert_eq!(rejection.class, Class::PackageNotReady);
    let rejection = world.rejection_of(|view| packages::dropped(view, &report(&package.id, &package.op, &a)));
    assert_eq!(rejection.class, Class::NotYet, "a job may still start here");
    world.must(|view| packages::draining(view, &report(&package.id, &package.op, &a), NO_USES));

    // The job starts on the node where it is placed. That node dies, and the other one fetches the package to run the
    // job. `give_up_on` steers the first placement away from b, which has no copy yet.
    let avoiding_b = jobs::Drive { give_up_on: Some(b.me.clone()), ..drive_request(&job(1)) };
    world.must(|view| jobs::drive(view, &avoiding_b));
    let placed = world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    let (first, second) = if placed == jobs::Driven::Placed(a.me.clone()) { (&a, &b) } else { (&b, &a) };
    let fetch =
        |proc| packages::CopyReport { for_job: Some(job(1)), ..report(&package.id, &package.op, proc) };
    if first.me == b.me {
        world.must(|view| packages::present(view, &fetch(&b), PACKAGE_BYTES));
    }
    let epoch = world.launch(&job(1), first);
    world.must(|view| jobs::created(view, &job(1), epoch, NOW_MS));
    world.kill(first);
    world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    world.must(|view| packages::present(view, &fetch(second), PACKAGE_BYTES));
    let epoch = world.launch(&job(1), second);
    let state = records::record::JobState::Finished;
    let ending = jobs::Ending { state, exit: Default::default(), created: true, retention: 0, now_ms: 0 };
    world.must(|view| jobs::ended(view, &job(1), epoch, &ending, Usage::default()));

    // The job has ended, so the removal can finish.
    world.must(|view| packages::dropped(view, &report(&package.id, &package.op, second)));
    world.must(|view| packages::dead_copy(view, &package.id, &first.me.node));
    world.must(|view| packages::finish(view, &package.id, &package.op));
}

/// A node fetches a REMOVING package for a job that pins it. `draining` must not change the unfinished copy's state, or
/// the fetch and the drain would undo each other forever.
#[test]
fn draining_does_not_interrupt_a_fetch_for_a_pinning_job() {
    let world = World::default();
    let (a, b, d) = (world.node("a"), world.node("b"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    let copy = report(&package.id, &package.op, &b);
    let fetch = packages::CopyReport { for_job: Some(job(1)), ..copy.clone() };
    let state = || {
        let key = records::keys::CopyKey::new(&package.id, &b.me.node);
        world.view().get(&key).unwrap().unwrap().state
    };
    let pinned = begin(&package, &job(1), &b);
    for unfinished in [CopyState::Fetching, CopyState::Failed, CopyState::Corrupt] {
        match unfinished {
            CopyState::Failed => world.must(|view| packages::failed(view, &fetch, "no source")),
            CopyState::Corrupt => world.must(|view| packages::corrupt(view, &fetch, "app.jar differs")),
            _ => {
                let bytes_done = 1;
                world.must(|view| packages::fetching(view, &fetch, bytes_done));
            }
        }
        world.must(|view| packages::draining(view, &copy, NO_USES));
        assert_eq!(state(), unfinished);
        let rejection = world.rejection_of(|view| packages::begin_use(view, &pinned));
        assert_eq!(rejection.class, Class::NotYet, "the node has no usable copy yet");
    }
    world.must(|view| packages::present(view, &fetch, PACKAGE_BYTES));
    world.must(|view| packages::draining(view, &copy, NO_USES));
    assert_eq!(state(), CopyState::Draining);
    world.must(|view| packages::begin_use(view, &pinned));
}

/// The only node with a copy is down during the removal, and its copy record is deleted. When it returns, it must keep
/// the files, because a job still pins the package.
#[test]
fn a_returning_node_keeps_a_copy_that_a_job_pins() {
    let world = World::default();
    let (a, d) = (world.node("a"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    world.kill(&a);
    world.must(|view| packages::dead_copy(view, &package.id, "a"));
    let restarted = world.node("a");
    let copy = report(&package.id, &package.op, &restarted);
    let rejection = world.rejection_of(|view| packages::dropped(view, &copy));
    assert_eq!(rejection.class, Class::NotYet);
    let for_job = packages::CopyReport { for_job: Some(job(1)), ..copy };
    world.must(|view| packages::present(view, &for_job, PACKAGE_BYTES));
    world.must(|view| packages::begin_use(view, &begin(&package, &job(1), &restarted)));
}

/// Two dispatchers admit the same trigger id concurrently. Both must return the same job.
#[test]
fn two_dispatchers_create_one_job_for_one_trigger() {
    let world = World::default();
    let (a, d, e) = (world.node("a"), world.dispatcher("d"), world.dispatcher("e"));
    let package = world.package("p:1", &a, "x");
    let (request_d, request_e) =
        (admit_request("t", job(1), &package, &d), admit_request("t", job(2), &package, &e));
    let view = world.view();
    let (plan_d, plan_e) =
        (runs::admit_run(&view, &request_d).unwrap(), runs::admit_run(&view, &request_e).unwrap());
    let first = world.commit(plan_e).unwrap();
    assert!(first.new);
    assert!(world.commit(plan_d).is_none());
    let second = world.admit(&request_d);
    assert_eq!(second.job, job(2), "the loser returns the winner's job");
    assert!(!second.new, "the loser returns the winner's job");
    assert_eq!(jobs::jobs(&world.view()).unwrap().len(), 1);

    // The same trigger with another jar is rejected.
    let mut other = request_d.clone();
    other.submission.stated = stated("other");
    let rejection = world.rejection_of(|view| runs::admit_run(view, &other));
    assert_eq!(rejection.class, Class::Different);
    assert!(rejection.text.contains("jar"), "{rejection}");
    assert_eq!(differing_fields(&stated("d"), &stated("other")), ["jar"]);

    // Another trigger with the same job id is rejected.
    let mut taken = request_d;
    taken.submission.trigger = trigger("t2");
    taken.job = job(2);
    let rejection = world.rejection_of(|view| runs::admit_run(view, &taken));
    assert_eq!(rejection.class, Class::JobIdInUse);
    assert!(rejection.text.contains("run t"), "{rejection}");
}

/// A package name blocks its other spellings until its last version is removed.
#[test]
fn a_name_that_differs_only_in_case_is_rejected_while_a_version_exists() {
    let world = World::default();
    let a = world.node("a");
    let first = world.package("Lib:1", &a, "x");
    let rejection = world.rejection_of(|view| packages::reserve_package(view, &reserve("lib:2", "y", &a)));
    assert_eq!(rejection.class, Class::NameCase);
    let second = world.package("Lib:2", &a, "z");
    for package in [first, second] {
        assert_eq!(
            world.rejection_of(|view| packages::reserve_package(view, &reserve("lib:3", "y", &a))).class,
            Class::NameCase
        );
        world.must(|view| {
            packages::remove(view, &Remove { op: None, package: package.id.clone(), reason: String::new() })
        });
        world.must(|view| packages::dropped(view, &report(&package.id, &package.op, &a)));
        world.must(|view| packages::finish(view, &package.id, &package.op));
    }
    world.package("lib:3", &a, "y");
}

/// LOST and DEGRADED are not stored. They are computed from the copy records and the live nodes.
#[test]
fn package_status_is_derived_from_copies_and_live_nodes() {
    let world = World::default();
    let (a, b) = (world.node("a"), world.node("b"));
    let intent = packages::Reserve { targets: packages::Targets::Live, ..reserve("p:1", "x", &a) };
    world.must(|view| packages::reserve_package(view, &intent));
    world.must(|view| packages::present(view, &report(&intent.package, &intent.op, &a), PACKAGE_BYTES));
    assert_eq!(
        packages::progress(&world.view(), &intent.package, &intent.op).unwrap(),
        packages::Progress::Waiting { on: vec!["b".into()] }
    );
    assert_eq!(
        world.rejection_of(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH)).class,
        Class::NotYet
    );
    world.must(|view| packages::disk_full(view, &report(&intent.package, &intent.op, &b), "no space left"));
    let progress = packages::progress(&world.view(), &intent.package, &intent.op).unwrap();
    let reason = "node b failed: no space left".to_owned();
    assert_eq!(progress, packages::Progress::Failed { reason, disk_full: true });
    world.must(|view| packages::present(view, &report(&intent.package, &intent.op, &b), PACKAGE_BYTES));
    world.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
    let status = |world: &World| packages::package_status(&world.view(), &intent.package).unwrap().status;
    assert_eq!(status(&world), "READY");
    world.kill(&b);
    assert_eq!(status(&world), "READY", "no node could take a further copy");
    world.node("c");
    assert_eq!(status(&world), "DEGRADED");
    world.kill(&a);
    assert_eq!(status(&world), "LOST");
    let copies = world.view().all::<records::keys::CopyKey>().unwrap();
    assert!(
        copies.iter().all(|(_, copy)| copy.state == CopyState::Present),
        "the derived status changes no copy record"
    );
    let package = world.view().get(&PackageKey::new(&intent.package)).unwrap().unwrap();
    assert_eq!(package.state, PackageState::Ready);
}
