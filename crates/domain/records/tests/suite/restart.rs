//! Tests restart strategies: a failed main() restarts after a delay, as often as its strategy allows. The loss of a
//! node does not count as a failure.
//!
//! A job is *created* once its node has reported it as RUNNING. A failure before that is final.

use records::jobs::{self, AfterFailure, Driven, Ending, MainFailed};
use records::record::{Backoff, Exit, Job, JobState, RestartStrategy, RunResult, Usage};
use records::runs::{self, Advanced};
use records::testing;

use crate::failover::{OneJobCluster, advance_request, cluster_with_edited_job};
use crate::world::{Created, LATER_MS, NOW_MS, Proc, drive_request, job, trigger};

const RESTART_ONCE: RestartStrategy = RestartStrategy::fixed_delay(1, 1000);

fn with_strategy(strategy: RestartStrategy) -> OneJobCluster {
    cluster_with_edited_job(|request| request.spec.restart = strategy)
}

/// Returns a failure of main() with exit code 4.
fn failure(created: Created) -> MainFailed {
    let created = created == Created::Yes;
    let exit = Exit { code: Some(4), class: Some("MAIN_FAILED".into()), ..Exit::default() };
    let ending = Ending { state: JobState::Failed, exit, created, retention: 0, now_ms: 5 };
    // `dice` is the random value for the jitter of the restart delay.
    MainFailed { ending, ran_ms: 10, dice: u32::MAX / 2 }
}

impl OneJobCluster {
    fn record(&self) -> Job {
        jobs::job(&self.world.view(), &job(1)).unwrap().unwrap().job.value.clone()
    }

    /// Places and starts the job, skipping any restart delay. Returns its node and epoch.
    fn run(&self) -> (Proc, i64) {
        let request = jobs::Drive { waited_ms: u64::MAX, ..drive_request(&job(1)) };
        self.world.must(|view| jobs::drive(view, &request));
        let node = self.place_job().clone();
        let epoch = self.world.launch(&job(1), &node);
        (node, epoch)
    }

    fn fail(&self, epoch: i64, request: &MainFailed) -> AfterFailure {
        self.world.must(|view| jobs::main_failed(view, &job(1), epoch, request, Usage::default()))
    }

    fn created(&self, epoch: i64) {
        self.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    }

    fn drive_after_ms(&self, waited_ms: u64) -> Driven {
        let request = jobs::Drive { waited_ms, ..drive_request(&job(1)) };
        self.world.must(|view| jobs::drive(view, &request))
    }
}

#[test]
fn a_failed_main_restarts_after_its_delay_until_no_attempt_is_left() {
    let cluster = with_strategy(RESTART_ONCE);
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    let repeated = jobs::created(&cluster.world.view(), &job(1), epoch, LATER_MS).unwrap();
    assert!(repeated.is_empty(), "a repeated report writes nothing");
    // Plan an end of the job now, and commit it only after the failure.
    let late_end =
        jobs::ended(&cluster.world.view(), &job(1), epoch, &failure(Created::Yes).ending, Usage::default())
            .unwrap();
    assert_eq!(cluster.fail(epoch, &failure(Created::Yes)), AfterFailure::Restarts { pause_ms: 1000 });
    assert_eq!(cluster.state(), JobState::Restarting);
    let record = cluster.record();
    assert_eq!(record.failures, 1);
    assert_eq!(record.pause_ms, Some(1000));
    assert_eq!(record.last_failure.as_ref().and_then(|exit| exit.code), Some(4));
    let waiting = record.waiting.as_deref().unwrap();
    assert_eq!(waiting, "main() ended with exit code 4: restart 1 of 1, after a delay of 1000 ms");
    // The owner key and the node's use of the package are deleted. The job's pin keeps the package for the next start.
    let count = |prefix| cluster.world.view().count(prefix).unwrap();
    assert_eq!(count("/job-owner/"), 0);
    assert_eq!(count("/icp/use/"), 0);
    assert_eq!(count("/icp/pin/"), 1);
    assert!(cluster.world.commit(late_end).is_none(), "the failure has ended the epoch");
    // A retry after a lost response returns the same result, and does not count another failure.
    assert_eq!(cluster.fail(epoch, &failure(Created::Yes)), AfterFailure::Restarts { pause_ms: 1000 });
    assert_eq!(cluster.record().failures, 1);

    // The job is placed again only after the delay. Its second failure is final.
    assert_eq!(cluster.drive_after_ms(999), Driven::Pausing);
    assert!(matches!(cluster.drive_after_ms(1000), Driven::Placed(_)));
    assert_eq!(cluster.record().pause_ms, None);
    let (_, second) = cluster.run();
    assert!(second > epoch, "the second attempt has a new epoch");
    cluster.created(second);
    assert_eq!(cluster.state(), JobState::Running);
    assert_eq!(cluster.fail(second, &failure(Created::Yes)), AfterFailure::Over(JobState::Failed));
    let record = cluster.record();
    assert_eq!(record.attempt, 2);
    assert_eq!(record.failures, 1);
    assert_eq!(record.exit.and_then(|exit| exit.code), Some(4));
    // The run (the client's submission) still succeeds, although its job has failed.
    let run_epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
    let result = cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)));
    assert_eq!(result, Advanced::Completed(RunResult::Jobid(job(1))), "the first attempt created the job");
}

#[test]
fn a_failure_before_the_job_was_created_is_restarted_and_a_later_attempt_completes_the_run() {
    for succeeds in [true, false] {
        let cluster = with_strategy(RESTART_ONCE);
        let run_epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
        let advance = || cluster.world.must(|view| runs::advance(view, &advance_request(run_epoch)));
        let (_, epoch) = cluster.run();
        assert_eq!(cluster.fail(epoch, &failure(Created::No)), AfterFailure::Restarts { pause_ms: 1000 });
        assert_eq!(cluster.state(), JobState::Initializing);
        assert!(matches!(advance(), Advanced::InProgress(_)));
        assert_eq!(cluster.drive_after_ms(999), Driven::Pausing);
        let (_, epoch) = cluster.run();
        if succeeds {
            cluster.created(epoch);
            assert_eq!(advance(), Advanced::Completed(RunResult::Jobid(job(1))));
        } else {
            assert_eq!(cluster.fail(epoch, &failure(Created::No)), AfterFailure::Over(JobState::Failed));
            assert!(matches!(advance(), Advanced::Completed(RunResult::FailureCause(_))));
        }
    }
}

#[test]
fn a_main_that_succeeds_without_its_signal_is_not_restarted() {
    let cluster = with_strategy(RESTART_ONCE);
    let (_, epoch) = cluster.run();
    let mut no_job = failure(Created::No);
    no_job.ending.exit = Exit { code: Some(0), class: Some("NO_JOB".into()), ..Exit::default() };
    assert_eq!(cluster.fail(epoch, &no_job), AfterFailure::Over(JobState::Failed));
}

#[test]
fn a_failure_can_report_that_the_job_was_created() {
    let cluster = with_strategy(RESTART_ONCE);
    let (_, epoch) = cluster.run();
    assert!(matches!(cluster.fail(epoch, &failure(Created::Yes)), AfterFailure::Restarts { .. }));
    assert!(cluster.record().is_created());
    // After that, an attempt that fails before it creates the job counts as an ordinary failure. Here it is
    // final, because the only restart is used up.
    let (_, epoch) = cluster.run();
    assert_eq!(cluster.fail(epoch, &failure(Created::No)), AfterFailure::Over(JobState::Failed));
    assert_eq!(cluster.record().attempt, 2);
}

#[test]
fn a_failure_is_final_if_the_strategy_allows_no_restart() {
    for strategy in [RestartStrategy::None, RestartStrategy::OnContainerLoss] {
        let cluster = with_strategy(strategy.clone());
        let (_, epoch) = cluster.run();
        cluster.created(epoch);
        assert_eq!(
            cluster.fail(epoch, &failure(Created::Yes)),
            AfterFailure::Over(JobState::Failed),
            "{strategy:?}"
        );
    }
}

#[test]
fn a_lost_node_is_not_counted_as_a_failure_and_causes_no_delay() {
    let cluster = with_strategy(RESTART_ONCE);
    let (node, epoch) = cluster.run();
    cluster.created(epoch);
    cluster.world.kill(&node);
    assert!(
        !cluster.record().ended_cleanly(),
        "the attempt was lost, so the next owner must wait before it starts"
    );
    assert!(matches!(cluster.drive_after_ms(0), Driven::Placed(_)));
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    assert_eq!(cluster.record().attempt, 2);
    assert_eq!(cluster.record().failures, 0);
    assert!(matches!(cluster.fail(epoch, &failure(Created::Yes)), AfterFailure::Restarts { .. }));
}

#[test]
fn a_cancel_request_prevents_a_restart() {
    let cancel = || jobs::Cancel { job: job(1), reason: "cancel".into(), retention: 0, now_ms: 0 };
    let cluster = with_strategy(RESTART_ONCE);
    let (_, epoch) = cluster.run();
    cluster.created(epoch);
    // A restart that was planned before the cancel request fails.
    let late =
        jobs::main_failed(&cluster.world.view(), &job(1), epoch, &failure(Created::Yes), Usage::default())
            .unwrap();
    cluster.world.must(|view| jobs::request_cancel(view, &cancel()));
    assert!(cluster.world.commit(late).is_none());
    assert!(matches!(cluster.fail(epoch, &failure(Created::Yes)), AfterFailure::Over(_)));

    let cluster = with_strategy(RESTART_ONCE);
    let (_, epoch) = cluster.run();
    cluster.fail(epoch, &failure(Created::Yes));
    let response = cluster.world.must(|view| jobs::request_cancel(view, &cancel()));
    assert_eq!(
        response,
        jobs::CancelResponse::Canceled,
        "a job is cancelled at once during its restart delay"
    );
    assert_eq!(cluster.state(), JobState::Canceled);
    assert_eq!(cluster.record().pause_ms, None);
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
        extra: Default::default(),
    };
    let cluster = with_strategy(RestartStrategy::ExponentialDelay(backoff));
    let fail_after_ms = |ran_ms| {
        let (_, epoch) = cluster.run();
        cluster.fail(epoch, &MainFailed { ran_ms, ..failure(Created::Yes) })
    };
    let restarts = |pause_ms| AfterFailure::Restarts { pause_ms };
    assert_eq!([fail_after_ms(0), fail_after_ms(0)], [restarts(100), restarts(300)]);
    assert!(cluster.record().waiting.unwrap().contains("restart 2 of 2 in a row"));
    // An attempt that runs for `reset_ms` resets the delay and the count of restarts. One that is 1 ms shorter does not.
    assert_eq!([fail_after_ms(60_000), fail_after_ms(59_999)], [restarts(100), restarts(300)]);
    assert_eq!(fail_after_ms(59_999), AfterFailure::Over(JobState::Failed));
}

#[test]
fn an_attempt_that_is_released_unstarted_does_not_count_as_a_start_of_main() {
    let cluster = with_strategy(RestartStrategy::None);
    let (node, epoch) = cluster.run();
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "no guard", NOW_MS).unstarted(None))
    });
    let record = cluster.record();
    assert_eq!(record.attempt, 1);
    assert_eq!(record.main_starts(), 0);
    assert_eq!(record.false_starts(), 1);
    assert!(record.ended_cleanly());
    // The job avoids the node where it could not start.
    let (other, epoch) = cluster.run();
    assert_ne!(node.me, other.me);
    // Kill the first node. The job then returns to `other`, although it could not start there either.
    cluster.world.kill(if other.me == cluster.a.me { &cluster.b } else { &cluster.a });
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "no guard", NOW_MS).unstarted(None))
    });
    let (again, epoch) = cluster.run();
    assert_eq!(again.me, other.me.clone());
    assert_eq!(cluster.record().main_starts(), 1);
    // This attempt did start main(), so strategy `none` fails the job when it is released.
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node b is stopping", NOW_MS))
    });
    assert_eq!(cluster.drive_after_ms(0), Driven::Ended(JobState::Failed));
    let exit = cluster.record().exit.unwrap();
    assert_eq!(exit.class.as_deref(), Some("OWNER_LOST"));
    assert!(exit.text.contains("node b is stopping"), "{}", exit.text);
}

/// Two nodes that cannot fetch the job's package must not keep the job from reaching a third that can.
#[test]
fn nodes_that_released_a_job_unstarted_are_tried_last_and_in_rotation() {
    let cluster = with_strategy(RestartStrategy::OnContainerLoss);
    let c = cluster.world.node("c");
    let mut tried = Vec::new();
    for _ in 0..5 {
        let Driven::Placed(node) = cluster.drive_after_ms(0) else {
            panic!("the job fits on all three nodes")
        };
        tried.push(node.clone());
        let lease = [&cluster.a, &cluster.b, &c].into_iter().find(|proc| proc.me == node).unwrap().lease;
        let epoch = cluster.world.must(|view| testing::claim(view, &job(1), &node, lease));
        cluster.world.must(|view| {
            jobs::release_job(
                view,
                jobs::Release::new(&job(1), epoch, "failed to fetch the package", NOW_MS).unstarted(None),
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
    assert_eq!(tried[..2], tried[3..], "the second round has the same order");
    // `run` expects the job to be placed on a or b.
    cluster.world.kill(&c);
    cluster.run();
    assert_eq!(cluster.record().unfit, [], "a successful start clears the list of unfit nodes");
}

#[test]
fn a_released_attempt_ended_cleanly_and_a_lost_one_did_not() {
    let cluster = with_strategy(RestartStrategy::OnContainerLoss);
    let (_, epoch) = cluster.run();
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node a is stopping", NOW_MS))
    });
    assert!(cluster.record().ended_cleanly());
    // A node claims and releases the job without a start. The next attempt is then lost with its node.
    let node = cluster.place_job().clone();
    let claim = cluster.world.must(|view| testing::claim(view, &job(1), &node.me, node.lease));
    cluster
        .world
        .must(|view| jobs::release_job(view, jobs::Release::new(&job(1), claim, "no package", NOW_MS)));
    let (node, _) = cluster.run();
    cluster.world.kill(&node);
    assert!(!cluster.record().ended_cleanly());
}
