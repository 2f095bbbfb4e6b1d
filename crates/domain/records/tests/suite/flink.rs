//! Tests the records of a job on a Flink session cluster: how a failure of main() affects the run, the wait reason at
//! each step of a start, and the default parallelism.

use records::TxnBuilder;
use records::jobs::{self, JobView};
use records::keys::JobKey;
use records::record::{Engine, Exit, Job, JobState, RunResult};
use records::runs::{self, Advanced};
use records::testing;

use crate::failover::{OneJobCluster, advance_request, cluster_with_job};
use crate::world::{LATER_MS, NOW_MS, World, admit_request, job, trigger};

fn job_view(cluster: &OneJobCluster) -> JobView {
    jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap()
}

/// Returns a cluster with a Flink job whose main() has started, and the owner's epoch.
fn submitted() -> (OneJobCluster, i64) {
    let cluster = cluster_with_job();
    // The nodes of this setup have no Flink cluster, so the job changes its engine after the placement.
    let node = cluster.place_job().clone();
    let (key, found) = (JobKey::new(&job(1)), job_view(&cluster).job);
    let mut record = found.value.clone();
    record.spec.engine = Engine::Flink;
    cluster
        .world
        .must(|_| Ok(TxnBuilder::new().if_unchanged(&key, &*found).put(&key, &record).returning(())));
    let epoch = cluster.world.launch(&job(1), &node);
    (cluster, epoch)
}

fn advance(cluster: &OneJobCluster) -> Advanced {
    // A completed run has no owner, and so no epoch.
    let epoch = runs::run(&cluster.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap_or(0);
    cluster.world.must(|view| runs::advance(view, &advance_request(epoch)))
}

fn fail_main(cluster: &OneJobCluster, epoch: i64) {
    let exit = Exit { text: "boom".into(), ..Exit::default() };
    cluster.world.must(|view| jobs::main_ended(view, &job(1), epoch, Some(&exit)));
}

#[test]
fn a_main_failure_fails_the_run_although_the_job_is_created() {
    let (cluster, epoch) = submitted();
    assert!(job_view(&cluster).job.is_main_pending);
    fail_main(&cluster, epoch);
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    let Advanced::Completed(RunResult::FailureCause(cause)) = advance(&cluster) else {
        panic!("the run succeeded")
    };
    assert_eq!(cause.stack_trace.as_str(), "boom");
    assert_eq!(cluster.state(), JobState::Running);
    assert!(!job_view(&cluster).job.is_main_pending);
}

#[test]
fn a_late_main_failure_does_not_change_the_result() {
    let (cluster, epoch) = submitted();
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    let result = advance(&cluster);
    fail_main(&cluster, epoch);
    assert_eq!(advance(&cluster), result);
    assert_eq!(result, Advanced::Completed(RunResult::Jobid(job(1))));
    assert_eq!(runs::main_failure(&job_view(&cluster).job).unwrap().stack_trace, "boom");
}

#[test]
fn every_step_of_a_start_has_a_wait_reason() {
    let cluster = cluster_with_job();
    let much_later_ms = u64::MAX;
    let reason = || job_view(&cluster).wait_reason(much_later_ms).unwrap_or_default();
    assert!(reason().contains("a dispatcher to place"), "{}", reason());
    // Right after the admission, the wait for a placement is too short to report.
    assert_eq!(job_view(&cluster).wait_reason(NOW_MS), None);
    let node = cluster.place_job().clone();
    assert!(reason().contains("to claim"), "{}", reason());
    cluster.world.must(|view| testing::claim(view, &job(1), &node.me, node.lease));
    assert!(reason().contains("fetch the packages"), "{}", reason());
    let epoch = cluster.world.launch(&job(1), &node);
    assert!(reason().contains("main()"), "{}", reason());
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    assert_eq!(reason(), "");
}

#[test]
fn a_stored_job_with_a_pending_main_is_read() {
    let stored: Job = serde_json::from_slice(include_bytes!("../../testdata/job-main-pending.json")).unwrap();
    assert!(stored.is_main_pending && stored.main_failure().is_none());
}

#[test]
fn flinks_default_parallelism_applies_unless_the_run_or_the_dispatcher_sets_one() {
    let world = World::default();
    let (node, dispatcher) = (world.node("n1"), world.dispatcher("d1"));
    let package = world.package("p:1", &node, "p");
    // Each case has the engine, the parallelism in the request, the one after the dispatcher's default was applied, and
    // the expected one. `None` leaves the choice to Flink.
    let cases = [
        (Engine::Flink, None, 1, None),
        (Engine::Flink, Some(1), 1, Some(1)),
        (Engine::Flink, None, 4, Some(4)),
        (Engine::Process, None, 1, Some(1)),
    ];
    for (number, (engine, stated, resolved, expected)) in (1..).zip(cases) {
        let mut request = admit_request(&format!("t{number}"), job(number), &package, &dispatcher);
        request.spec.engine = engine;
        request.submission.stated.parallelism = stated;
        request.spec.parallelism = resolved;
        world.admit(&request);
        let found = records::jobs::job(&world.view(), &job(number)).unwrap().unwrap();
        assert_eq!(found.job.parallelism(), expected, "case {number}");
    }
}
