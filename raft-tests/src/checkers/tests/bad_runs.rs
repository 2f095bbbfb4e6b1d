//! Tests the checker of runs, jobs and packages on histories with one anomaly.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::checkers::runs;
use crate::history::{
    Answer, CopyOnNode, History, JobEvent, JobEventKind, PackageSeen, RunInput, RunOperation, RunOutcome,
};

/// The history of one trigger. Each step takes a second.
#[derive(Default)]
struct Scenario {
    now: u64,
    history: History,
}

impl Scenario {
    fn call(&mut self, input: RunInput, outcome: RunOutcome) -> &mut Self {
        let (call, ret) = (Duration::from_secs(self.now), Duration::from_millis(self.now * 1000 + 500));
        let trigger = "t".to_owned();
        self.history.runs.push(RunOperation { client: 1, call, ret: Some(ret), trigger, input, outcome });
        self.now += 1;
        self
    }

    fn post(&mut self, fingerprint: &str, answer: Answer) -> &mut Self {
        self.call(RunInput::Post { fingerprint: fingerprint.into() }, RunOutcome::Ok(answer))
    }

    fn get(&mut self, answer: Answer) -> &mut Self {
        self.call(RunInput::Get, RunOutcome::Ok(answer))
    }

    fn delete(&mut self, answer: Answer) -> &mut Self {
        self.call(RunInput::Delete, RunOutcome::Ok(answer))
    }

    fn job(&mut self, job: &str, node: &str, attempt: u32, kind: JobEventKind) -> &mut Self {
        self.history.jobs.push(JobEvent {
            at: Duration::from_secs(self.now),
            node: node.into(),
            trigger: "t".into(),
            job: job.into(),
            attempt,
            epoch: 10 * i64::from(attempt),
            kind,
        });
        self.now += 1;
        self
    }

    fn started(&mut self, node: &str, attempt: u32) -> &mut Self {
        self.job("j", node, attempt, JobEventKind::Started)
    }

    fn created(&mut self, node: &str, attempt: u32) -> &mut Self {
        self.job("j", node, attempt, JobEventKind::Created)
    }

    fn ended(&mut self, node: &str, attempt: u32) -> &mut Self {
        self.job("j", node, attempt, JobEventKind::Ended)
    }

    #[track_caller]
    fn assert_findings(&self, names: &[&str]) {
        let found = runs(&self.history);
        let found_names: BTreeSet<&str> = found.iter().map(|finding| finding.name).collect();
        assert_eq!(found_names, names.iter().copied().collect(), "{found:#?}");
    }
}

fn completed(job: &str) -> Answer {
    Answer::Completed { job: job.into() }
}

/// A valid run that is submitted repeatedly, fails over, and completes.
fn run() -> Scenario {
    let mut scenario = Scenario::default();
    scenario.call(RunInput::Post { fingerprint: "f".into() }, RunOutcome::Unknown);
    scenario.post("f", Answer::Accepted).post("f", Answer::Accepted).post("g", Answer::OtherRequest);
    scenario.get(Answer::InProgress).started("n1", 1).ended("n1", 1).started("n2", 2).created("n2", 2);
    scenario.get(completed("j")).get(completed("j"));
    scenario
}

#[test]
fn a_run_that_fails_over_and_is_deleted_is_valid() {
    let mut scenario = run();
    // The job already exists, so it keeps running and may fail over after the run is deleted.
    scenario.delete(Answer::Deleted).get(Answer::NotFound).post("f", Answer::WasDeleted);
    scenario.ended("n2", 2).started("n3", 3);
    scenario.assert_findings(&[]);
}

#[test]
fn a_run_deleted_before_it_created_a_job_is_valid() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Accepted).started("n1", 1);
    // The first DELETE returns 202, so the process may live until the second returns 200.
    scenario.delete(Answer::Cancelling).ended("n1", 1).delete(Answer::Deleted).get(Answer::NotFound);
    scenario.assert_findings(&[]);
}

#[test]
fn rejected_requests_are_valid() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Refused("no such package".into())).get(Answer::NotFound);
    scenario.call(RunInput::Get, RunOutcome::Failed("no dispatcher".into()));
    scenario.assert_findings(&[]);
}

#[test]
fn two_jobs_of_one_trigger() {
    let mut scenario = run();
    scenario.ended("n2", 2).job("other", "n1", 1, JobEventKind::Started);
    scenario.assert_findings(&["one-job"]);
    let mut scenario = run();
    scenario.history.runs.last_mut().expect("a GET").outcome = RunOutcome::Ok(completed("other"));
    scenario.assert_findings(&["one-job", "lost-run"]);
}

#[test]
fn a_job_of_a_rejected_request() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Refused("not ready".into())).started("n1", 1);
    scenario.assert_findings(&["one-job"]);
}

#[test]
fn two_requests_accepted() {
    let mut scenario = run();
    scenario.post("g", Answer::Accepted);
    scenario.assert_findings(&["one-request"]);
}

#[test]
fn an_identical_request_rejected_as_different() {
    let mut scenario = run();
    scenario.post("f", Answer::OtherRequest);
    scenario.assert_findings(&["one-request"]);
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::OtherRequest);
    scenario.assert_findings(&["one-request"]);
}

#[test]
fn an_accepted_run_not_found() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Accepted).get(Answer::NotFound);
    scenario.assert_findings(&["lost-run"]);
    // A DELETE with unknown outcome explains the 404.
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Accepted).call(RunInput::Delete, RunOutcome::Unknown).get(Answer::NotFound);
    scenario.assert_findings(&[]);
}

#[test]
fn a_completed_run_that_is_in_progress_again() {
    let mut scenario = run();
    scenario.get(Answer::InProgress);
    scenario.assert_findings(&["lost-run"]);
}

#[test]
fn a_deleted_run_that_comes_back() {
    let mut scenario = run();
    scenario.delete(Answer::Deleted).get(completed("j"));
    scenario.assert_findings(&["lost-run"]);
}

#[test]
fn two_attempts_at_once() {
    let mut scenario = run();
    scenario.started("n3", 3);
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn one_attempt_twice() {
    let mut scenario = run();
    scenario.ended("n2", 2).started("n3", 2);
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn an_attempt_under_an_old_epoch() {
    let mut scenario = run();
    scenario.ended("n2", 2).started("n3", 3);
    scenario.history.jobs.last_mut().expect("a start").epoch = 15;
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn a_start_after_the_deletion() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Accepted).delete(Answer::Deleted).started("n1", 1);
    scenario.assert_findings(&["start-after-delete"]);
}

#[test]
fn a_process_alive_after_the_deletion() {
    let mut scenario = Scenario::default();
    scenario.post("f", Answer::Accepted).started("n1", 1).delete(Answer::Deleted).ended("n1", 1);
    scenario.assert_findings(&["start-after-delete"]);
}

#[test]
fn packages_with_other_bytes() {
    let copy = |present, on_disk: Option<&str>| CopyOnNode {
        node: "n1".into(),
        present,
        on_disk: on_disk.map(str::to_owned),
    };
    let seen = |ready, digest: Option<&str>, copy| PackageSeen {
        at: Duration::ZERO,
        unit: "lib:1.0".into(),
        ready,
        digest: digest.map(str::to_owned),
        copies: vec![copy],
    };
    let check = |seen| runs(&History { packages: vec![seen], ..History::default() }).len();
    assert_eq!(check(seen(true, Some("d"), copy(true, Some("d")))), 0);
    assert_eq!(check(seen(true, Some("d"), copy(false, None))), 0);
    assert_eq!(check(seen(false, None, copy(false, Some("half")))), 0);
    assert_eq!(check(seen(true, Some("d"), copy(true, Some("e")))), 1);
    assert_eq!(check(seen(true, Some("d"), copy(true, None))), 1);
    assert_eq!(check(seen(true, None, copy(false, None))), 1);
}
