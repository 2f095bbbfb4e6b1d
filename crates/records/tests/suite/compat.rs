//! Tests that each deprecated planner function builds the same transaction as the function that replaces it.

#![allow(deprecated)]

use records::jobs::{self, Release};
use records::ownership::Actor;
use records::packages::{self, Remove, Reservation};
use records::{Plan, Rejection};

use crate::failover::cluster_with_job;
use crate::world::{job, reserve};

#[track_caller]
fn assert_same_txn<T>(old: Result<Plan<T>, Rejection>, new: Result<Plan<T>, Rejection>) {
    let (old, new) = (old.unwrap(), new.unwrap());
    assert!(!new.is_empty());
    assert_eq!(old.txn(), new.txn());
}

#[test]
fn deprecated_job_functions_plan_the_same_transactions() {
    let cluster = cluster_with_job();
    let id = &job(1);
    let epoch = cluster.world.launch(id, &cluster.place_job().clone());
    let view = &cluster.world.view();
    let (reason, at_ms, delay_ms) = ("r", 7, Some(5));
    // A deprecated function without a time parameter passes the time 0.
    let release_at = |now_ms| Release::new(id, epoch, reason, now_ms);
    assert_same_txn(jobs::release(view, id, epoch, reason), jobs::release_job(view, release_at(0)));
    assert_same_txn(
        jobs::release_at(view, id, epoch, reason, at_ms),
        jobs::release_job(view, release_at(at_ms)),
    );
    let unstarted_at = |now_ms| jobs::release_job(view, release_at(now_ms).unstarted(delay_ms));
    assert_same_txn(jobs::release_unstarted(view, id, epoch, reason, delay_ms), unstarted_at(0));
    assert_same_txn(
        jobs::release_unstarted_at(view, id, epoch, reason, delay_ms, at_ms),
        unstarted_at(at_ms),
    );
    assert_same_txn(
        jobs::say_waiting(view, id, epoch, Some(reason)),
        jobs::say_waiting_at(view, id, epoch, Some(reason), 0),
    );
    let is_restarting = true;
    let health = jobs::report_health_at(view, id, epoch, is_restarting, Some(reason), 0);
    assert_same_txn(jobs::report_health(view, id, epoch, is_restarting, Some(reason)), health);
}

#[test]
fn deprecated_package_functions_plan_the_same_transactions() {
    let cluster = cluster_with_job();
    let (view, request) = (&cluster.world.view(), &reserve("new:1", "new", &cluster.a));
    let with_modes = Reservation::from(request).recording_modes(true);
    assert_same_txn(packages::reserve(view, request), packages::reserve_package(view, request));
    assert_same_txn(packages::reserve_with_modes(view, request), packages::reserve_package(view, with_modes));
    // Create the package, so that the two forced removals have something to remove.
    let records_modes = false;
    cluster.world.must(|view| packages::reserve_as(view, request, records_modes, &Actor::ANONYMOUS));
    let (view, remove) =
        (&cluster.world.view(), &Remove { unit: request.unit.clone(), op: None, reason: "r".into() });
    assert_same_txn(
        packages::force_remove(view, remove),
        packages::force_remove_as(view, remove, &Actor::ANONYMOUS),
    );
}
