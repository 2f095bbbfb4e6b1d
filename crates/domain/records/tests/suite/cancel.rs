//! Tests cancelling a job and deleting a run: before a node claims the job, after the claim, and in a race with the
//! node's report that main() has created the job.

use kv_client::TypedKey;
use kv_types::{Op, Txn};
use records::damaged::salvage_job;
use records::jobs::{self, Cancel, CancelResponse, Driven, Ending};
use records::keys::{JobAssignedKey, JobCancelKey, JobKey, JobOwnerKey};
use records::record::{JobState, RunResult, Usage};
use records::runs::{self, Advance, Advanced, Delete};
use records::{Class, JobId, mod_revision, testing};

use crate::world::{NOW_MS, Proc, World, admit_request, drive_request, job, trigger};

fn cancel_request(id: &JobId) -> Cancel {
    Cancel { job: id.clone(), reason: "cancel".into(), retention: 0, now_ms: 0 }
}

fn delete_request() -> Delete {
    Delete { trigger: trigger("t"), token_retention: 0, job_retention: 0, now_ms: 0 }
}

/// Admits job 1 under the trigger `t`. Returns the world, the node and the dispatcher.
fn admitted_job() -> (World, Proc, Proc) {
    let world = World::default();
    let (a, d) = (world.node("a"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    (world, a, d)
}

/// Places and starts job 1, and returns the owner's epoch.
fn launch(world: &World, node: &Proc) -> i64 {
    world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    world.launch(&job(1), node)
}

fn canceled_ending() -> Ending {
    Ending { state: JobState::Canceled, exit: Default::default(), created: false, retention: 0, now_ms: 0 }
}

#[test]
fn cancelling_an_unclaimed_job_ends_it_at_once() {
    let (world, a, _) = admitted_job();
    world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    // The job is now placed on the node. The node plans its claim before the cancellation, and commits it afterwards.
    let late_claim = testing::claim(&world.view(), &job(1), &a.me, a.lease).unwrap();
    assert_eq!(
        world.must(|view| jobs::request_cancel(view, &cancel_request(&job(1)))),
        CancelResponse::Canceled
    );
    assert!(world.commit(late_claim).is_none());
    assert_eq!(
        world.rejection_of(|view| testing::claim(view, &job(1), &a.me, a.lease)).class,
        Class::WrongState
    );
    // The run's next step completes it with the cancellation as its failure cause.
    let run_epoch = runs::run(&world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let step =
        Advance { trigger: trigger("t"), epoch: run_epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
    let Advanced::Completed(RunResult::FailureCause(cause)) = world.must(|view| runs::advance(view, &step))
    else {
        panic!("no failure cause");
    };
    assert_eq!(cause.class, "CANCELED");
}

#[test]
fn cancelling_a_claimed_job_waits_until_its_owner_confirms_or_is_lost() {
    let (world, a, _) = admitted_job();
    let epoch = launch(&world, &a);
    assert_eq!(
        world.must(|view| jobs::request_cancel(view, &cancel_request(&job(1)))),
        CancelResponse::Asked
    );
    assert_eq!(
        world.must(|view| jobs::request_cancel(view, &cancel_request(&job(1)))),
        CancelResponse::Asked
    );
    // While the cancel request is pending, the owner cannot report that main() has created the job.
    assert_eq!(
        world.rejection_of(|view| jobs::created(view, &job(1), epoch, NOW_MS)).class,
        Class::WrongState
    );
    // The owner starts to stop the job, but dies before it confirms the end. The scheduler then ends the job.
    world.must(|view| jobs::cancelling(view, &job(1), epoch));
    world.kill(&a);
    let driven = world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    assert_eq!(driven, Driven::Ended(JobState::Canceled));
    let response = world.must(|view| jobs::request_cancel(view, &cancel_request(&job(1))));
    assert_eq!(response, CancelResponse::Canceled, "cancelling is idempotent");
}

/// A node watches its entries under `/job-assigned/`, so a change to one of its jobs must rewrite the entry to wake the
/// node. A salvage replaces the damaged records of a job that is to be cancelled.
#[test]
fn a_cancel_request_and_a_salvage_rewrite_the_entry_that_the_owner_watches() {
    let (world, a, _) = admitted_job();
    launch(&world, &a);
    let entry = JobAssignedKey::new(&a.me.node, &job(1));
    let was_just_written = || mod_revision(&world.view(), &entry) == world.kv.revision();
    assert!(!was_just_written(), "the owner's own writes do not wake it");
    world.must(|view| jobs::request_cancel(view, &cancel_request(&job(1))));
    assert!(was_just_written());
    for prefix in [JobCancelKey::PREFIX, JobOwnerKey::PREFIX, JobKey::PREFIX] {
        // Damage one record of the job, and salvage the job.
        let damage = Txn { success: vec![Op::put(format!("{prefix}{}", job(1)), "{")], ..Txn::default() };
        world.kv.apply_txn(&damage).unwrap();
        let salvage = salvage_job(&world.view(), &cancel_request(&job(1))).unwrap();
        world.kv.apply_txn(salvage.txn()).unwrap();
        assert!(was_just_written(), "{prefix}");
    }
}

#[test]
fn a_damaged_owner_key_is_not_discarded_while_its_node_may_be_restarting() {
    let (world, a, _) = admitted_job();
    launch(&world, &a);
    let damage = Txn { success: vec![Op::put(JobOwnerKey::new(&job(1)).encode(), "{")], ..Txn::default() };
    world.kv.apply_txn(&damage).unwrap();
    world.kv.revoke(a.lease);
    let rejection = salvage_job(&world.view(), &cancel_request(&job(1))).err().unwrap();
    assert!(rejection.text.contains("may still be running"), "{rejection}");
}

/// Deleting a run races with the node's `created` report. Whichever commits first makes the other's transaction fail.
/// A delete is *settled* once its caller has nothing left to wait for.
#[test]
fn delete_and_created_exclude_each_other() {
    // Delete first.
    let (world, a, _) = admitted_job();
    let epoch = launch(&world, &a);
    let late_created = jobs::created(&world.view(), &job(1), epoch, NOW_MS).unwrap();
    let deleted = world.must(|view| runs::delete(view, &delete_request()));
    assert!(!deleted.settled, "the owner has yet to kill the job");
    assert!(world.commit(late_created).is_none(), "the job has a cancel request");
    assert!(!runs::is_settled(&world.view(), &job(1)).unwrap());
    // The process finished before the owner could kill it. The job still counts as cancelled, because the delete came
    // first.
    let created_after_all = Ending { state: JobState::Finished, created: true, ..canceled_ending() };
    assert_eq!(
        world.must(|view| jobs::ended(view, &job(1), epoch, &created_after_all, Usage::default())),
        JobState::Canceled
    );
    assert!(runs::is_settled(&world.view(), &job(1)).unwrap());
    assert!(world.must(|view| runs::delete(view, &delete_request())).settled, "deleting is idempotent");
    // The trigger id of a deleted run cannot be used again.
    let package = jobs::job(&world.view(), &job(1)).unwrap().unwrap().job.spec.program.clone();
    let d2 = world.dispatcher("d2");
    let retry = world.rejection_of(|view| runs::admit_run(view, &admit_request("t", job(9), &package, &d2)));
    assert_eq!(retry.class, Class::Deleted);

    // `created` first: the stale delete fails. When it is planned again, it also cancels the job.
    let (world, a, _) = admitted_job();
    let epoch = launch(&world, &a);
    let late_delete = runs::delete(&world.view(), &delete_request()).unwrap();
    world.must(|view| jobs::created(view, &job(1), epoch, NOW_MS));
    assert!(world.commit(late_delete).is_none());
    assert!(!world.must(|view| runs::delete(view, &delete_request())).settled);
}

/// A retry that was in flight while the run was created and deleted must not recreate the run.
#[test]
fn a_late_admission_finds_the_tombstone() {
    let world = World::default();
    let (a, d, e) = (world.node("a"), world.dispatcher("d"), world.dispatcher("e"));
    let package = world.package("p:1", &a, "x");
    let late = runs::admit_run(&world.view(), &admit_request("t", job(2), &package, &e)).unwrap();
    world.admit(&admit_request("t", job(1), &package, &d));
    assert!(world.must(|view| runs::delete(view, &delete_request())).settled, "no node had claimed the job");
    assert!(world.commit(late).is_none());
    let rejection =
        world.rejection_of(|view| runs::admit_run(view, &admit_request("t", job(2), &package, &e)));
    assert_eq!(rejection.class, Class::Deleted);
}

#[test]
fn deleting_a_completed_run_leaves_its_job_running() {
    let (world, a, _) = admitted_job();
    let epoch = launch(&world, &a);
    world.must(|view| jobs::created(view, &job(1), epoch, NOW_MS));
    let run_epoch = runs::run(&world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let step =
        Advance { trigger: trigger("t"), epoch: run_epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
    // The run completes as soon as main() has created its job, although the job is still running.
    world.must(|view| runs::advance(view, &step));
    assert!(world.must(|view| runs::delete(view, &delete_request())).settled);
    assert!(
        world.must(|view| runs::delete(view, &delete_request())).settled,
        "a repeated delete is settled although the job still runs"
    );
    assert_eq!(jobs::job(&world.view(), &job(1)).unwrap().unwrap().state(), JobState::Running);
    let unknown = Delete { trigger: trigger("never"), ..delete_request() };
    assert_eq!(world.rejection_of(|view| runs::delete(view, &unknown)).class, Class::NotFound);
}
