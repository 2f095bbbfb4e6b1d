//! Tests that the deprecated adapters plan what their replacements plan.

#![allow(deprecated)]

use records::jobs::{self, Release};
use records::ownership::Actor;
use records::packages::{self, Remove, Reservation};
use records::{Plan, Rejection};

use crate::failover::setup;
use crate::world::{job, reserve};

#[track_caller]
fn assert_same_txn<T>(old: Result<Plan<T>, Rejection>, new: Result<Plan<T>, Rejection>) {
    let (old, new) = (old.unwrap(), new.unwrap());
    assert!(!new.is_empty());
    assert_eq!(old.txn(), new.txn());
}

#[test]
fn deprecated_job_functions_plan_the_same_transactions() {
    let (cluster, id) = (setup(|_| {}), &job(1));
    let epoch = cluster.world.launch(id, &cluster.place().clone());
    let view = &cluster.world.view();
    let at = |now_ms| Release::new(id, epoch, "r", now_ms);
    assert_same_txn(jobs::release(view, id, epoch, "r"), jobs::release_job(view, at(0)));
    assert_same_txn(jobs::release_at(view, id, epoch, "r", 7), jobs::release_job(view, at(7)));
    let paused = |now_ms| jobs::release_job(view, at(now_ms).unstarted(Some(5)));
    assert_same_txn(jobs::release_unstarted(view, id, epoch, "r", Some(5)), paused(0));
    assert_same_txn(jobs::release_unstarted_at(view, id, epoch, "r", Some(5), 7), paused(7));
    assert_same_txn(
        jobs::say_waiting(view, id, epoch, Some("r")),
        jobs::say_waiting_at(view, id, epoch, Some("r"), 0),
    );
    let health = jobs::report_health_at(view, id, epoch, true, Some("r"), 0);
    assert_same_txn(jobs::report_health(view, id, epoch, true, Some("r")), health);
}

#[test]
fn deprecated_package_functions_plan_the_same_transactions() {
    let cluster = setup(|_| {});
    let (view, request) = (&cluster.world.view(), &reserve("new:1", "new", &cluster.a));
    let with_modes = Reservation::from(request).recording_modes(true);
    assert_same_txn(packages::reserve(view, request), packages::reserve_package(view, request));
    assert_same_txn(packages::reserve_with_modes(view, request), packages::reserve_package(view, with_modes));
    cluster.world.must(|view| packages::reserve_as(view, request, false, &Actor::ANONYMOUS));
    let (view, remove) =
        (&cluster.world.view(), &Remove { unit: request.unit.clone(), op: None, reason: "r".into() });
    assert_same_txn(
        packages::force_remove(view, remove),
        packages::force_remove_as(view, remove, &Actor::ANONYMOUS),
    );
}
