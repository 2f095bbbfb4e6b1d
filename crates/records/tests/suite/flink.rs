//! Tests what the records say about a job on a Flink cluster, and about the steps of a start.

use records::Steps;
use records::jobs::{self, JobView};
use records::keys::JobKey;
use records::record::{Engine, Exit, Job, JobState, RunResult};
use records::runs::{self, Advanced};

use crate::failover::{Setup, advance_wish, setup};
use crate::world::{World, admit_wish, job, trigger};

fn seen(s: &Setup) -> JobView {
    jobs::job(&s.world.view(), &job(1)).unwrap().unwrap()
}

/// A job of engine flink whose main() has started, and its owner's epoch.
fn submitted() -> (Setup, i64) {
    let s = setup(|_| {});
    // The nodes of this setup have no Flink cluster, so the job changes its engine after the placement.
    let node = s.place().clone();
    let (key, found) = (JobKey::new(&job(1)), seen(&s).job);
    let mut record = found.value.clone();
    record.spec.engine = Engine::Flink;
    s.world.must(|_| Ok(Steps::new().unchanged(&key, &found).put(&key, &record).answer(())));
    let epoch = s.world.launch(&job(1), &node);
    (s, epoch)
}

fn advance(s: &Setup) -> Advanced {
    let epoch = runs::run(&s.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap_or(0);
    s.world.must(|view| runs::advance(view, &advance_wish(epoch)))
}

fn fail_main(s: &Setup, epoch: i64) {
    let exit = Exit { text: "boom".into(), ..Exit::default() };
    s.world.must(|view| jobs::main_ended(view, &job(1), epoch, Some(&exit)));
}

#[test]
fn a_main_failure_fails_the_run_although_the_job_is_created() {
    let (s, epoch) = submitted();
    assert!(seen(&s).job.is_main_pending());
    fail_main(&s, epoch);
    s.world.must(|view| jobs::created(view, &job(1), epoch, 1));
    let Advanced::Completed(RunResult::FailureCause(cause)) = advance(&s) else {
        panic!("the run succeeded")
    };
    assert_eq!((cause.stack_trace.as_str(), s.state()), ("boom", JobState::Running));
    assert!(!seen(&s).job.is_main_pending());
}

#[test]
fn a_late_main_failure_does_not_change_the_result() {
    let (s, epoch) = submitted();
    s.world.must(|view| jobs::created(view, &job(1), epoch, 1));
    let result = advance(&s);
    fail_main(&s, epoch);
    assert_eq!((&advance(&s), &result), (&result, &Advanced::Completed(RunResult::Jobid(job(1)))));
    assert_eq!(runs::main_failure(&seen(&s).job).unwrap().stack_trace, "boom");
}

#[test]
fn every_step_of_a_start_has_a_wait_reason() {
    let s = setup(|_| {});
    let reason = || seen(&s).wait_reason(u64::MAX).unwrap_or_default();
    assert!(reason().contains("a dispatcher to place"), "{}", reason());
    assert_eq!(seen(&s).wait_reason(0), None);
    let node = s.place().clone();
    assert!(reason().contains("to claim"), "{}", reason());
    s.world.must(|view| jobs::claim(view, &job(1), &node.me, node.lease));
    assert!(reason().contains("fetch the packages"), "{}", reason());
    let epoch = s.world.launch(&job(1), &node);
    assert!(reason().contains("main()"), "{}", reason());
    s.world.must(|view| jobs::created(view, &job(1), epoch, 1));
    assert_eq!(reason(), "");
}

#[test]
fn a_stored_job_with_a_pending_main_is_read() {
    let stored: Job = serde_json::from_slice(include_bytes!("../../testdata/job-main-pending.json")).unwrap();
    assert!(stored.is_main_pending() && stored.main_failure().is_none());
}

#[test]
fn flinks_default_parallelism_applies_unless_the_run_or_the_dispatcher_sets_one() {
    let world = World::default();
    let (server, dispatcher) = (world.server("n1"), world.dispatcher("d1"));
    let package = world.package("p:1", &server, "p");
    let cases = [
        (Engine::Flink, None, 1, None),
        (Engine::Flink, Some(1), 1, Some(1)),
        (Engine::Flink, None, 4, Some(4)),
        (Engine::Process, None, 1, Some(1)),
    ];
    for (number, (engine, stated, resolved, expected)) in (1..).zip(cases) {
        let mut request = admit_wish(&format!("t{number}"), number, &package, &dispatcher);
        (request.spec.engine, request.stated.parallelism, request.spec.parallelism) =
            (engine, stated, resolved);
        world.admit(&request);
        let found = records::jobs::job(&world.view(), &job(number)).unwrap().unwrap();
        assert_eq!(found.job.parallelism(), expected, "case {number}");
    }
}
