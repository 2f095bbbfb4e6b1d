//! Tests planning on a *guessed* view, which is built from cached records to save a read. Also tests the transaction
//! that records a job's package uses and starts its attempt in one step.

use kv_client::TypedKey as _;
use records::jobs::{self, Cancel};
use records::keys::{JobKey, UseKey};
use records::record::{PackageRef, Phase};
use records::runs::{self, shown_phase};
use records::{Class, Scope, View, commit_from_guess, testing, try_commit_on_guess};

use crate::world::{FullChecks, NOW_MS, Proc, World, admit_request, drive_request, job};

/// Sets up a claimed job with `extra` more packages on its class path. Returns the world, the node, the packages and
/// the epoch.
fn claimed_with_extra_packages(extra: usize) -> (World, Proc, Vec<PackageRef>, i64) {
    // Skip the slow invariant checks while the packages are created.
    let mut world = World { full_checks: FullChecks::EveryNthRevision(1001), ..World::default() };
    let (node, dispatcher) = (world.node("n"), world.dispatcher("d"));
    let packages: Vec<_> =
        (0..=extra).map(|n| world.package(&format!("p{n}:1"), &node, &n.to_string())).collect();
    let mut request = admit_request("t", job(1), &packages[0], &dispatcher);
    // The program is on the class path too, and must get one use.
    request.spec.class_path.clone_from(&packages);
    world.full_checks = FullChecks::Always;
    world.admit(&request);
    world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    let epoch = world.must(|view| testing::claim(view, &job(1), &node.me, node.lease));
    (world, node, packages, epoch)
}

#[test]
fn one_transaction_begins_the_uses_and_the_attempt() {
    let (world, node, packages, epoch) = claimed_with_extra_packages(2);
    let scope = Scope::start_with_uses(&job(1), &packages, "n");
    let guess = View::guess(&scope, &[&world.view()]);
    let plan = jobs::start_with_uses(&guess, &job(1), epoch, node.lease, NOW_MS).unwrap();
    let revision = world.apply(plan.txn()).unwrap();
    assert_eq!(world.view().count(UseKey::PREFIX).unwrap(), 3);
    // Applying the transaction to the guess predicts exactly what the store now holds.
    let (predicted, stored) = (guess.after(plan.txn(), revision), View::guess(&scope, &[&world.view()]));
    assert!(predicted.snapshot().iter().eq(stored.snapshot().iter()));
    // After a lost response, both ways of starting return the same attempt.
    let (retry_ms, first_attempt) = (9, 1);
    assert_eq!(
        world.must(|view| jobs::start_with_uses(view, &job(1), epoch, node.lease, retry_ms)),
        first_attempt
    );
    assert_eq!(world.must(|view| jobs::start_attempt(view, &job(1), epoch, retry_ms)), first_attempt);
    assert_eq!(world.view().revision(), revision);
}

#[test]
fn a_job_with_too_many_packages_for_one_transaction_needs_separate_steps() {
    // The preconditions for 32 packages reach the store's limit of 128 for one transaction.
    let (world, node, _, epoch) = claimed_with_extra_packages(31);
    assert_eq!(
        world.rejection_of(|view| jobs::start_with_uses(view, &job(1), epoch, node.lease, NOW_MS)).class,
        Class::NotYet
    );
}

#[tokio::test]
async fn a_wrong_guess_neither_commits_nor_rejects_a_request() {
    let (world, node, packages, epoch) = claimed_with_extra_packages(0);
    let scope = Scope::start_with_uses(&job(1), &packages, "n");
    let start = |view: &View| jobs::start_with_uses(view, &job(1), epoch, node.lease, NOW_MS);
    // The cancel request below makes this guess outdated.
    let outdated = View::guess(&scope, &[&world.view()]);
    let cancel = Cancel { job: job(1), reason: "test".into(), retention: 0, now_ms: 0 };
    let revision = world.view().revision();
    world.must(|view| jobs::request_cancel(view, &cancel));
    assert!(try_commit_on_guess(&world.kv, &outdated, start).await.unwrap().is_none());
    assert_eq!(world.view().revision(), revision + 1, "only the cancel request was written");
    // In an empty guess, the owner seems to have lost the job. The view is then loaded from the store, and the plan
    // commits.
    let empty = View::guess(&scope, &[]);
    let cancelling = |view: &View| jobs::cancelling(view, &job(1), epoch);
    let (committed, _) = commit_from_guess(&world.kv, Some(&empty), &scope, cancelling).await.unwrap();
    assert!(committed.wrote);
}

#[test]
fn the_phase_is_derived_from_the_job_before_it_is_written() {
    let (world, node, _, epoch) = claimed_with_extra_packages(0);
    let phase = || {
        let view = world.view();
        let job = view.get(&JobKey::new(&job(1))).unwrap().unwrap();
        let run = runs::run(&view, &job.trigger).unwrap().unwrap().run;
        assert_eq!(run.phase, Phase::Accepted, "the stored phase does not change");
        shown_phase(&run, Some(&job.value))
    };
    assert_eq!(phase(), Phase::Staging);
    world.must(|view| jobs::start_with_uses(view, &job(1), epoch, node.lease, NOW_MS));
    assert_eq!(phase(), Phase::Launching);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_whose_response_was_lost_succeeds_although_it_then_finds_nothing() {
    use kv_client::testing::faulty::{Fault, Faulty};

    let (world, ..) = claimed_with_extra_packages(0);
    let key = JobKey::new(&job(1));
    let scope = Scope::default().and_key(&key);
    let delete = |view: &View| {
        let found = view.get(&key)?.ok_or_else(|| records::Rejection::not_found("no such job"))?;
        Ok(records::TxnBuilder::new().if_unchanged(&key, &found).delete(&key).returning("deleted"))
    };
    let store = Faulty::new(world.kv.clone(), []);
    let (any_key, times) = ("", 1);
    store.fail_writes(any_key, Fault::AnswerLost, times);
    assert_eq!(records::commit(&store, &scope, delete).await.unwrap().result, "deleted");
    assert!(matches!(records::commit(&store, &scope, delete).await, Err(records::Failure::Rejected(_))));
}
