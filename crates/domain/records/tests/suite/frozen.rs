//! Tests a cluster that was restored from a snapshot and is *frozen*: no process can register until an operator
//! unfreezes it, and the jobs that were in progress either resume or fail.

use std::time::Duration;

use kv_client::TypedKey as _;
use kv_types::{Op, Txn};
use records::frozen::{give_up, unfreeze};
use records::jobs::{self, Cancel};
use records::keys::FrozenKey;
use records::nodes::{Register, register};
use records::record::{Frozen, JobState, Role};
use records::{Class, runs};

use crate::world::*;

/// Writes the marker that a restore from a snapshot leaves in the store.
fn freeze(world: &World) {
    let record = Frozen { since_ms: 1, snapshot_revision: 7, extra: Default::default() };
    let key = FrozenKey::new(&"1f".into()).encode();
    let put = Op::put_leased(key, kv_client::to_bytes(&record), NO_LEASE);
    world.kv.apply_txn(&Txn { success: vec![put], ..Txn::default() }).unwrap();
}

#[test]
fn no_process_can_register_in_a_frozen_cluster() {
    let world = World::default();
    let lease = world.kv.grant(Duration::from_secs(15)).id;
    let request =
        Register { name: "n1".into(), node: node(&[Role::Jobmaster], DEFAULT_SLOTS, "n1-1"), lease };
    // A registration that was planned before the freeze fails its precondition.
    let early = register(&world.view(), &request).unwrap();
    freeze(&world);
    assert!(world.commit(early).is_none());
    let rejection = world.rejection_of(|view| register(view, &request));
    assert!(
        rejection.class == Class::Frozen && rejection.text.contains("metactl cluster unfreeze"),
        "{rejection}"
    );

    world.as_admin().must(unfreeze);
    world.must(|view| register(view, &request));
    assert!(unfreeze(&world.view()).unwrap().is_empty(), "a second unfreeze writes nothing");
}

#[test]
fn giving_up_a_restored_job_fails_it_and_its_run() {
    let world = World::default();
    let (node, dispatcher) = (world.node("n1"), world.dispatcher("d1"));
    let package = world.package("app:1", &node, "a");
    let request = admit_request("t1", job(1), &package, &dispatcher);
    world.admit(&request);
    world.kill(&node);
    world.kill(&dispatcher);
    freeze(&world);

    let cancel = Cancel { job: job(1), reason: "restored".into(), retention: 0, now_ms: 5 };
    assert_eq!(world.must(|view| give_up(view, &cancel)), JobState::Failed);
    assert!(give_up(&world.view(), &cancel).unwrap().is_empty(), "the job has already ended");
    world.as_admin().must(unfreeze);

    let dispatcher = world.dispatcher("d2");
    let epoch = world.must(|view| runs::adopt(view, &trigger("t1"), &dispatcher.me, dispatcher.lease));
    let step =
        runs::Advance { trigger: trigger("t1"), epoch, run_retention: 0, token_retention: 0, now_ms: 6 };
    let done = world.must(|view| runs::advance(view, &step));
    assert!(format!("{done:?}").contains("RESTORED"), "{done:?}");
    assert!(jobs::ownerless(&world.view()).unwrap().is_empty());
}

/// The job was queued when the snapshot was taken, and may have run since. With the restart strategy `none`, resuming
/// it could run main() a second time.
#[test]
fn a_queued_job_fails_on_resume_only_if_it_must_start_at_most_once() {
    use records::record::RestartStrategy;

    let world = World::default();
    let (node, dispatcher) = (world.node("n1"), world.dispatcher("d1"));
    let package = world.package("p:1", &node, "p");
    for (number, restart, fails) in
        [(1, RestartStrategy::None, true), (2, RestartStrategy::OnContainerLoss, false)]
    {
        let mut request = admit_request(&format!("t{number}"), job(number), &package, &dispatcher);
        request.spec.restart = restart;
        world.admit(&request);
        let found = jobs::job(&world.view(), &job(number)).unwrap().unwrap();
        assert_eq!(records::frozen::may_have_started(&found.job), fails);
    }
}
