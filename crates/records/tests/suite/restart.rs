//! Tests restart strategies: a failed main() restarts after a delay, as often as its strategy allows. The loss of a
//! node does not count as a failure.

use records::jobs::{self, AfterFailure, Driven, Ending, MainFailed};
use records::record::{Backoff, Exit, Job, JobState, RestartStrategy, RunResult};
use records::runs::{self, Advanced};

use crate::failover::{Setup, advance_request, setup};
use crate::world::{Proc, drive_request, job, spec, trigger};

const ONCE: RestartStrategy = RestartStrategy::FixedDelay { attempts: 1, delay_ms: 1000 };

fn with_strategy(strategy: RestartStrategy) -> Setup {
    setup(|request| request.spec = spec(&request.spec.program.clone(), 1, strategy))
}

/// Returns a failure of main() with exit code 4. `created` is true if main() had created its job.
fn failure(created: bool) -> MainFailed {
    let exit = Exit { code: Some(4), class: Some("MAIN_FAILED".into()), ..Exit::default() };
    let ending = Ending { state: JobState::Failed, exit, created, retention: 0, now_ms: 5 };
    MainFailed { ending, ran_ms: 10, dice: u32::MAX / 2 }
}

impl Setup {
    fn record(&self) -> Job {
        jobs::job(&self.world.view(), &job(1)).unwrap().unwrap().job.value.clone()
    }

    /// Places and starts the job, skipping any restart delay. Returns its node and epoch.
    fn run(&self) -> (Proc, i64) {
        let request = jobs::Drive { waited_ms: u64::MAX, ..drive_request(&job(1)) };
        self.world.must(|view| jobs::drive(view, &request));
        let node = self.place().clone();
        let epoch = self.world.launch(&job(1), &node);
        (node, epoch)
    }

    fn fail(&self, epoch: i64, request: &MainFailed) -> AfterFailure {
        self.world.must(|view| jobs::main_failed(view, &job(1), epoch, request))
    }

    fn created(&self, epoch: i64) {
        self.world.must(|view| jobs::created(view, &job(1), epoch, 1));
    }

    fn drive_after(&self, waited_ms: u64) -> Driven {
        let request = jobs::Drive { waited_ms, ..drive_request(&job(1)) };
        self.world.must(|view| jobs::drive(view, &request))
    }
}

#[test]
fn a_failed_main_restarts_after_its_delay_until_no_attempt_is_left() {
    let cluster = with_strategy(ONCE);
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    let late = jobs::created(&cluster.world.view(), &job(1), epoch, 1).map(|plan| plan.is_empty());
    assert_eq!(late, Ok(true));
    let late_end = jobs::ended(&cluster.world.view(), &job(1), epoch, &failure(true).ending).unwrap();
    assert_eq!(cluster.fail(epoch, &failure(true)), AfterFailure::Restarts { pause_ms: 1000 });
    assert_eq!(cluster.state(), JobState::Restarting);
    let record = cluster.record();
    assert_eq!((record.failures, record.pause_ms), (1, Some(1000)));
    assert_eq!(record.last_failure.as_ref().and_then(|exit| exit.code), Some(4));
    let waiting = record.waiting.clone().unwrap();
    assert_eq!(waiting, "main() ended with exit code 4: restart 1 of 1, after a delay of 1000 ms");
    // The owner key and the use are deleted. The pin keeps the package for the next start.
    let count = |prefix| cluster.world.view().count(prefix).unwrap();
    assert_eq!((count("/job-owner/"), count("/icp/use/"), count("/icp/pin/")), (0, 0, 1));
    assert!(cluster.world.commit(late_end).is_none(), "the failure has ended the epoch");
    // A retry after a lost response returns the same result, and does not count another failure.
    assert_eq!(cluster.fail(epoch, &failure(true)), AfterFailure::Restarts { pause_ms: 1000 });
    assert_eq!(cluster.record().failures, 1);

    // The job is placed again only after the delay. Its second failure is final.
    assert_eq!(cluster.drive_after(999), Driven::Pausing);
    assert!(matches!(cluster.drive_after(1000), Driven::Placed(_)));
    assert_eq!(cluster.record().pause_ms, None);
    let (_, second) = cluster.run();
    assert!(second > epoch, "the second attempt has a new epoch");
    cluster.created(second);
    assert_eq!(cluster.state(), JobState::Running);
    assert_eq!(cluster.fail(second, &failure(true)), AfterFailure::Over(JobState::Failed));
    let record = cluster.record();
    assert_eq!((record.attempt, record.failures, record.exit.and_then(|exit| exit.code)), (2, 1, Some(4)));
    let run_epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let result = cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)));
    assert_eq!(result, Advanced::Completed(RunResult::Jobid(job(1))), "the first attempt created the job");
}

#[test]
fn a_failure_before_the_job_was_created_is_not_restarted() {
    let cluster = with_strategy(ONCE);
    let (_, epoch) = cluster.run();
    assert_eq!(cluster.fail(epoch, &failure(false)), AfterFailure::Over(JobState::Failed));
    // A failure report that also says that the job was created leads to a restart.
    let cluster = with_strategy(ONCE);
    let (_, epoch) = cluster.run();
    assert!(matches!(cluster.fail(epoch, &failure(true)), AfterFailure::Restarts { .. }));
    assert!(cluster.record().is_created());
    // After that, an attempt that fails before it creates the job counts as an ordinary failure.
    let (_, epoch) = cluster.run();
    assert_eq!(cluster.fail(epoch, &failure(false)), AfterFailure::Over(JobState::Failed));
    assert_eq!(cluster.record().attempt, 2);
}

#[test]
fn a_failure_is_final_if_the_strategy_allows_no_restart() {
    for strategy in [RestartStrategy::None, RestartStrategy::OnContainerLoss] {
        let cluster = with_strategy(strategy);
        let (_, epoch) = cluster.run();
        cluster.created(epoch);
        assert_eq!(cluster.fail(epoch, &failure(true)), AfterFailure::Over(JobState::Failed), "{strategy:?}");
    }
}

#[test]
fn a_lost_node_is_not_counted_as_a_failure_and_causes_no_delay() {
    let cluster = with_strategy(ONCE);
    let (node, epoch) = cluster.run();
    cluster.created(epoch);
    cluster.world.kill(&node);
    assert!(
        !cluster.record().ended_cleanly(),
        "the attempt was lost, so the next owner must wait before it starts"
    );
    assert!(matches!(cluster.drive_after(0), Driven::Placed(_)));
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    assert_eq!((cluster.record().attempt, cluster.record().failures), (2, 0));
    assert!(matches!(cluster.fail(epoch, &failure(true)), AfterFailure::Restarts { .. }));
}

#[test]
fn a_cancel_request_prevents_a_restart() {
    let cancel = || jobs::Cancel { job: job(1), reason: "cancel".into(), retention: 0, now_ms: 0 };
    let cluster = with_strategy(ONCE);
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    // A restart that was planned before the cancel request fails.
    let late = jobs::main_failed(&cluster.world.view(), &job(1), epoch, &failure(true)).unwrap();
    cluster.world.must(|view| jobs::request_cancel(view, &cancel()));
    assert!(cluster.world.commit(late).is_none());
    assert!(matches!(cluster.fail(epoch, &failure(true)), AfterFailure::Over(_)));

    let cluster = with_strategy(ONCE);
    let (_, epoch) = cluster.run();
    cluster.fail(epoch, &failure(true));
    let response = cluster.world.must(|view| jobs::request_cancel(view, &cancel()));
    assert_eq!(
        response,
        jobs::CancelResponse::Canceled,
        "a job is cancelled at once during its restart delay"
    );
    assert_eq!((cluster.state(), cluster.record().pause_ms), (JobState::Canceled, None));
}

#[test]
fn the_backoff_resets_after_a_long_attempt() {
    let backoff = Backoff {
        initial_ms: 100,
        max_ms: 1000,
        multiplier_permille: 3000,
        reset_ms: 60_000,
        jitter_permille: 0,
        attempts: Some(2),
    };
    let cluster = with_strategy(RestartStrategy::ExponentialDelay(backoff));
    let fail = |ran_ms| {
        let (_, epoch) = cluster.run();
        cluster.fail(epoch, &MainFailed { ran_ms, ..failure(true) })
    };
    let restarts = |pause_ms| AfterFailure::Restarts { pause_ms };
    assert_eq!([fail(0), fail(0)], [restarts(100), restarts(300)]);
    assert!(cluster.record().waiting.unwrap().contains("restart 2 of 2 in a row"));
    assert_eq!([fail(60_000), fail(59_999)], [restarts(100), restarts(300)]);
    assert_eq!(fail(59_999), AfterFailure::Over(JobState::Failed));
}

#[test]
fn an_attempt_that_is_released_unstarted_does_not_count_as_a_start_of_main() {
    let cluster = with_strategy(RestartStrategy::None);
    let (node, epoch) = cluster.run();
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "no guard", 0).unstarted(None))
    });
    let record = cluster.record();
    assert_eq!((record.attempt, record.main_starts(), record.false_starts()), (1, 0, 1));
    assert!(record.ended_cleanly());
    // The job avoids the node where it could not start, unless that is the only one.
    let (other, epoch) = cluster.run();
    assert_ne!(node.me, other.me);
    cluster.world.kill(if other.me == cluster.a.me { &cluster.b } else { &cluster.a });
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "no guard", 0).unstarted(None))
    });
    let (again, epoch) = cluster.run();
    assert_eq!((again.me, cluster.record().main_starts()), (other.me.clone(), 1));
    // This attempt did start main(), so strategy `none` fails the job when it is released.
    cluster
        .world
        .must(|view| jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node b is stopping", 0)));
    assert_eq!(cluster.drive_after(0), Driven::Ended(JobState::Failed));
    let exit = cluster.record().exit.unwrap();
    assert_eq!(exit.class.as_deref(), Some("OWNER_LOST"));
    assert!(exit.text.contains("node b is stopping"), "{}", exit.text);
}

/// Two nodes that cannot fetch the job's package must not keep the job from reaching a third that can.
#[test]
fn nodes_that_released_a_job_unstarted_are_tried_last_and_in_rotation() {
    let cluster = with_strategy(RestartStrategy::OnContainerLoss);
    let c = cluster.world.server("c");
    let mut tried = Vec::new();
    for _ in 0..5 {
        let Driven::Placed(node) = cluster.drive_after(0) else { panic!("the job fits on all three nodes") };
        tried.push(node.clone());
        let lease = [&cluster.a, &cluster.b, &c].into_iter().find(|proc| proc.me == node).unwrap().lease;
        let epoch = cluster.world.must(|view| jobs::claim(view, &job(1), &node, lease));
        cluster.world.must(|view| {
            jobs::release_job(
                view,
                jobs::Release::new(&job(1), epoch, "it cannot have the package", 0).unstarted(None),
            )
        });
        assert!(cluster.record().unfit.contains(&node));
    }
    let mut first = tried[..3].to_vec();
    first.sort();
    assert_eq!(
        first,
        [cluster.a.me.clone(), cluster.b.me.clone(), c.me.clone()],
        "every node is tried once before any is tried again: {tried:?}"
    );
    assert_eq!(tried[..2], tried[3..]);
    cluster.world.kill(&c);
    cluster.run();
    assert_eq!(cluster.record().unfit, [], "a successful start clears the list of unfit nodes");
}

#[test]
fn a_released_attempt_ended_cleanly_and_a_lost_one_did_not() {
    let cluster = with_strategy(RestartStrategy::OnContainerLoss);
    let (_, epoch) = cluster.run();
    cluster
        .world
        .must(|view| jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node a is stopping", 0)));
    assert!(cluster.record().ended_cleanly());
    // A node claims and releases the job without a start. The next attempt is then lost with its node.
    let node = cluster.place().clone();
    let claim = cluster.world.must(|view| jobs::claim(view, &job(1), &node.me, node.lease));
    cluster.world.must(|view| jobs::release_job(view, jobs::Release::new(&job(1), claim, "no package", 0)));
    let (node, _) = cluster.run();
    cluster.world.kill(&node);
    assert!(!cluster.record().ended_cleanly());
}
