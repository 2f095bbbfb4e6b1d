//! Tests job failover between nodes: the owner's epoch fences a previous owner, attempts are counted, and the restart
//! strategy `none` starts main() at most once. Also tests jobs that cannot be placed or claimed. Other test modules share
//! its `OneJobCluster`.
//!
//! A *run* is a client's request to start a job. It succeeds once main() has *created* the job, and has an owner and an
//! epoch of its own, on a dispatcher.

use kv_client::TypedKey as _;
use kv_types::{Op, Txn};
use records::jobs::{self, Driven, Ending};
use records::keys::JobOwnerKey;
use records::record::{Exit, JobState, Phase, RestartStrategy, RunResult, Usage};
use records::runs::{self, Admission, Advance, Advanced};
use records::{Class, packages, testing};

use crate::world::{
    Created, LATER_MS, NO_LEASE, NOW_MS, PACKAGE_BYTES, Proc, World, admit_request, drive_request, job,
    report, trigger,
};

/// Returns a request to bring the run `t` up to date with its job. `epoch` is that of the run's owner.
pub(crate) fn advance_request(epoch: i64) -> Advance {
    Advance { trigger: trigger("t"), epoch, run_retention: 0, token_retention: 0, now_ms: 1 }
}

fn ending(state: JobState, created: Created) -> Ending {
    let created = created == Created::Yes;
    Ending { state, exit: Exit { code: Some(0), ..Exit::default() }, created, retention: 0, now_ms: 2 }
}

/// A cluster with the nodes `a` and `b` and the dispatcher `d`.
pub(crate) struct OneJobCluster {
    pub world: World,
    pub a: Proc,
    pub b: Proc,
    pub d: Proc,
}

/// Returns a cluster that has admitted job 1 under the trigger `t`. Both nodes have its package.
pub(crate) fn cluster_with_job() -> OneJobCluster {
    cluster_with_edited_job(|_| {})
}

/// Like `cluster_with_job`, but `change` edits the request first.
pub(crate) fn cluster_with_edited_job(change: impl FnOnce(&mut Admission)) -> OneJobCluster {
    let world = World::default();
    let (a, b, d) = (world.node("a"), world.node("b"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.must(|view| packages::present(view, &report(&package.id, &package.op, &b), PACKAGE_BYTES));
    let mut request = admit_request("t", job(1), &package, &d);
    change(&mut request);
    world.admit(&request);
    OneJobCluster { world, a, b, d }
}

impl OneJobCluster {
    /// Runs the scheduler on job 1, and returns the node that it chose.
    pub(crate) fn place_job(&self) -> &Proc {
        match self.world.must(|view| jobs::drive(view, &drive_request(&job(1)))) {
            Driven::Placed(node) if node == self.a.me => &self.a,
            Driven::Placed(node) if node == self.b.me => &self.b,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn state(&self) -> JobState {
        jobs::job(&self.world.view(), &job(1)).unwrap().unwrap().state()
    }
}

#[test]
fn a_run_tracks_its_job_through_a_failover_and_the_old_owner_is_fenced() {
    let cluster = cluster_with_job();
    let run_epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let advance_run =
        |cluster: &OneJobCluster| cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)));
    assert_eq!(advance_run(&cluster), Advanced::InProgress(Phase::Accepted));
    let first = cluster.place_job().clone();
    assert_eq!(advance_run(&cluster), Advanced::InProgress(Phase::Staging));
    let old_epoch = cluster.world.launch(&job(1), &first);
    assert_eq!(advance_run(&cluster), Advanced::InProgress(Phase::Launching));
    // The first owner dies with a transaction in flight, and the job moves.
    let late_created = jobs::created(&cluster.world.view(), &job(1), old_epoch, LATER_MS).unwrap();

    cluster.world.kill(&first);
    let second = cluster.place_job().clone();
    assert_ne!(first.me.node, second.me.node);
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &job(1), &first.me, first.lease));
    assert_eq!(rejection.class, Class::Fenced);
    let epoch = cluster.world.launch(&job(1), &second);
    assert!(epoch > old_epoch);
    assert!(cluster.world.commit(late_created).is_none(), "the old owner's epoch has ended");
    assert_eq!(
        cluster.world.rejection_of(|view| jobs::created(view, &job(1), old_epoch, LATER_MS)).class,
        Class::Fenced
    );

    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    assert_eq!(cluster.state(), JobState::Running);
    assert_eq!(advance_run(&cluster), Advanced::Completed(RunResult::Jobid(job(1))));
    // The end of the job deletes both of its references to the package: its pin and its use.
    cluster.world.must(|view| {
        jobs::ended(view, &job(1), epoch, &ending(JobState::Finished, Created::Yes), Usage::default())
    });
    let view = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap();
    assert_eq!(view.job.attempt, 2);
    assert_eq!(view.state(), JobState::Finished);
    assert_eq!(cluster.world.view().count("/icp/pin/"), Ok(0));
    assert_eq!(cluster.world.view().count("/icp/use/"), Ok(0));
}

/// An owner's in-flight transactions fail once its lease has expired, even if the job's record has not changed.
#[test]
fn delayed_transactions_of_a_dead_owner_fail() {
    let cluster = cluster_with_job();
    let first = cluster.place_job().clone();
    let claim = cluster.world.must(|view| testing::claim(view, &job(1), &first.me, first.lease));
    let late_release =
        jobs::release_job(&cluster.world.view(), jobs::Release::new(&job(1), claim, "bye", NOW_MS)).unwrap();
    let epoch = cluster.world.launch(&job(1), &first);
    assert_eq!(epoch, claim, "a repeated claim returns the same epoch");
    let view = cluster.world.view();
    let late_created = jobs::created(&view, &job(1), epoch, LATER_MS).unwrap();
    let late_end =
        jobs::ended(&view, &job(1), epoch, &ending(JobState::Failed, Created::No), Usage::default()).unwrap();
    let late_mark = jobs::cancelling(&view, &job(1), epoch).unwrap();
    cluster.world.kill(&first);
    assert!(cluster.world.commit(late_release).is_none());
    assert!(cluster.world.commit(late_created).is_none());
    assert!(cluster.world.commit(late_end).is_none());
    assert!(cluster.world.commit(late_mark).is_none());
    assert_eq!(cluster.state(), JobState::Initializing);
}

#[test]
fn a_run_succeeds_once_its_job_was_created_even_if_a_later_attempt_fails() {
    let cluster = cluster_with_job();
    let first = cluster.place_job().clone();
    let epoch = cluster.world.launch(&job(1), &first);
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    cluster.world.kill(&first);
    let second = cluster.place_job().clone();
    assert_eq!(cluster.state(), JobState::Restarting);
    let epoch = cluster.world.launch(&job(1), &second);
    cluster.world.must(|view| {
        jobs::ended(view, &job(1), epoch, &ending(JobState::Failed, Created::No), Usage::default())
    });
    let run_epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let result = cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)));
    assert_eq!(result, Advanced::Completed(RunResult::Jobid(job(1))), "the first attempt created the job");
}

#[test]
fn strategy_none_starts_main_at_most_once() {
    let cluster = cluster_with_edited_job(|request| request.spec.restart = RestartStrategy::None);
    // The owner dies after the claim but before the start, so the job may move.
    let first = cluster.place_job().clone();
    cluster.world.must(|view| testing::claim(view, &job(1), &first.me, first.lease));
    cluster.world.kill(&first);
    let second = cluster.place_job().clone();
    // The owner dies after the start, so the job fails.
    cluster.world.launch(&job(1), &second);
    cluster.world.kill(&second);
    assert_eq!(
        cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1)))),
        Driven::Ended(JobState::Failed)
    );
    let view = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap();
    assert_eq!(view.job.exit.as_ref().unwrap().class.as_deref(), Some("OWNER_LOST"));
}

#[test]
fn a_main_that_fails_before_it_creates_a_job_fails_the_run() {
    let cluster = cluster_with_job();
    let first = cluster.place_job().clone();
    let epoch = cluster.world.launch(&job(1), &first);
    let exit = Exit { code: Some(3), text: "boom".into(), ..Exit::default() };
    let failure = Ending { exit, ..ending(JobState::Failed, Created::No) };
    let plan = jobs::ended(&cluster.world.view(), &job(1), epoch, &failure, Usage::default()).unwrap();
    cluster.world.commit(plan).unwrap();
    // A retry after a lost response returns the same result.
    assert_eq!(
        cluster.world.must(|view| jobs::ended(view, &job(1), epoch, &failure, Usage::default())),
        JobState::Failed
    );

    // The dispatcher died; another adopts the run and completes it.
    cluster.world.kill(&cluster.d);
    let e = cluster.world.dispatcher("e");
    assert_eq!(runs::orphans(&cluster.world.view()).unwrap(), [trigger("t")]);
    let run_epoch = cluster.world.must(|view| runs::adopt(view, &trigger("t"), &e.me, e.lease));
    let Advanced::Completed(RunResult::FailureCause(cause)) =
        cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)))
    else {
        panic!("no failure cause");
    };
    assert_eq!(cause.class.as_str(), "MAIN_FAILED");
    assert_eq!(cause.stack_trace.as_str(), "exit code 3\nboom");
}

#[test]
fn a_job_without_enough_free_slots_waits_with_a_reason() {
    let cluster = cluster_with_edited_job(|request| request.spec.parallelism = 8);
    let waiting = cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    assert_eq!(waiting, Driven::Waiting("needs 8 slots, largest node has 4".into()));
    let package = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().job.spec.program.clone();
    // Each of the two nodes has 4 slots, so only two of these three jobs fit.
    for number in 2..=4 {
        let mut request = admit_request(&format!("t{number}"), job(number), &package, &cluster.d);
        request.spec.parallelism = 3;
        cluster.world.admit(&request);
    }
    let place = |number| cluster.world.must(|view| jobs::drive(view, &drive_request(&job(number))));
    let (second, third) = (place(2), place(3));
    assert_ne!(second, third, "each node has capacity for only one of the jobs");
    assert_eq!(place(4), Driven::Waiting("needs 3 free slots, the freest node has 1".into()));
    let waiting = jobs::job(&cluster.world.view(), &job(4)).unwrap().unwrap().job.waiting.clone();
    assert_eq!(waiting.as_deref(), Some("needs 3 free slots, the freest node has 1"));
    cluster.world.kill(&cluster.a);
    cluster.world.kill(&cluster.b);
    let without_nodes = cluster.world.must(|view| jobs::drive(view, &drive_request(&job(2))));
    assert_eq!(
        without_nodes,
        Driven::Waiting("no server node lives: start a jobmaster or set single.enable=false".into())
    );
}

#[test]
fn a_job_whose_owner_is_unreadable_is_listed_and_cannot_be_claimed() {
    let world = World::default();
    let (node, dispatcher) = (world.node("n1"), world.dispatcher("d1"));
    let package = world.package("app:1", &node, "a");
    for (id, number) in [("t1", 1), ("t2", 2)] {
        world.admit(&admit_request(id, job(number), &package, &dispatcher));
    }
    // The owner key has a format version that this release does not know.
    let newer = Op::put_leased(JobOwnerKey::new(&job(1)).encode(), r#"{"v":99}"#, NO_LEASE);
    world.kv.apply_txn(&Txn { success: vec![newer], ..Txn::default() }).unwrap();
    let listed: Vec<_> = jobs::jobs(&world.view()).unwrap().into_iter().map(|job| job.id).collect();
    assert_eq!(listed, [job(1), job(2)]);
    let rejection = testing::claim(&world.view(), &job(1), &node.me, node.lease).unwrap_err();
    assert_eq!(rejection.class, records::Class::Unreadable, "{rejection}");
}
