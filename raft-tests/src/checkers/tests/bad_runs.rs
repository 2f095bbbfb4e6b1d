//! Tests the checker of the job scheduler on scripted histories, each valid or with one anomaly.
//! A client submits a *run* under a *trigger* id, its idempotency key. Equal *fingerprints* mean identical requests.
//! An *attempt* is one start of the run's process on a node, and its *epoch* is a fencing token. The run can complete once
//! the process has *created* its job. Below, "f" and "g" are fingerprints, "j" is a job, and "n1" to "n3" are nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::checkers::runs;
use crate::history::RunResponse::{Accepted, Cancelling, Deleted, InProgress, NotFound, TriggerConflict};
use crate::history::{
    CopyOnNode, History, JobEvent, JobEventKind, PackageObservation, RunInput, RunOperation, RunOutcome,
    RunResponse,
};

/// The history of one trigger. Each step takes a second. `post`, `get` and `delete` record a request with its response.
#[derive(Default)]
struct Scenario {
    now_s: u64,
    history: History,
}

impl Scenario {
    fn invoke(&mut self, input: RunInput, outcome: RunOutcome) -> &mut Self {
        let invoked_at = Duration::from_secs(self.now_s);
        let returned_at = Some(invoked_at + Duration::from_millis(500));
        let trigger = "t".to_owned();
        self.history.runs.push(RunOperation { client: 1, invoked_at, returned_at, trigger, input, outcome });
        self.now_s += 1;
        self
    }

    fn post(&mut self, fingerprint: &str, response: RunResponse) -> &mut Self {
        self.invoke(RunInput::Post { fingerprint: fingerprint.into() }, RunOutcome::Ok(response))
    }

    fn get(&mut self, response: RunResponse) -> &mut Self {
        self.invoke(RunInput::Get, RunOutcome::Ok(response))
    }

    fn delete(&mut self, response: RunResponse) -> &mut Self {
        self.invoke(RunInput::Delete, RunOutcome::Ok(response))
    }

    fn job(&mut self, job: &str, node: &str, attempt: u32, kind: JobEventKind) -> &mut Self {
        self.history.jobs.push(JobEvent {
            time: Duration::from_secs(self.now_s),
            node: node.into(),
            trigger: "t".into(),
            job: job.into(),
            attempt,
            epoch: 10 * i64::from(attempt),
            kind,
        });
        self.now_s += 1;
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
        let findings = runs(&self.history);
        let found_names: BTreeSet<&str> = findings.iter().map(|finding| finding.name).collect();
        assert_eq!(found_names, names.iter().copied().collect(), "{findings:#?}");
    }
}

fn completed(job: &str) -> RunResponse {
    RunResponse::Completed { job: job.into() }
}

/// A valid run that is submitted repeatedly, fails over, and completes.
fn completed_run() -> Scenario {
    let mut scenario = Scenario::default();
    scenario.invoke(RunInput::Post { fingerprint: "f".into() }, RunOutcome::Unknown);
    scenario.post("f", Accepted).post("f", Accepted).post("g", TriggerConflict);
    scenario.get(InProgress).started("n1", 1).ended("n1", 1).started("n2", 2).created("n2", 2);
    scenario.get(completed("j")).get(completed("j"));
    scenario
}

#[test]
fn a_run_that_fails_over_and_is_deleted_is_valid() {
    let mut scenario = completed_run();
    // The job already exists, so it keeps running and may fail over after the run is deleted.
    scenario.delete(Deleted).get(NotFound).post("f", RunResponse::WasDeleted);
    scenario.ended("n2", 2).started("n3", 3);
    scenario.assert_findings(&[]);
}

#[test]
fn a_run_deleted_before_it_created_a_job_is_valid() {
    let mut scenario = Scenario::default();
    scenario.post("f", Accepted).started("n1", 1);
    // The first DELETE returns 202, so the process may live until the second returns 200.
    scenario.delete(Cancelling).ended("n1", 1).delete(Deleted).get(NotFound);
    scenario.assert_findings(&[]);
}

#[test]
fn rejected_requests_are_valid() {
    let mut scenario = Scenario::default();
    scenario.post("f", RunResponse::Rejected("no such package".into())).get(NotFound);
    scenario.invoke(RunInput::Get, RunOutcome::Failed("no dispatcher".into()));
    scenario.assert_findings(&[]);
}

#[test]
fn finds_two_jobs_of_one_trigger() {
    let mut scenario = completed_run();
    scenario.ended("n2", 2).job("other", "n1", 1, JobEventKind::Started);
    scenario.assert_findings(&["one-job"]);
    let mut scenario = completed_run();
    scenario.history.runs.last_mut().expect("a GET").outcome = RunOutcome::Ok(completed("other"));
    scenario.assert_findings(&["one-job", "lost-run"]); // The two GETs name different jobs.
}

#[test]
fn finds_a_job_of_a_rejected_request() {
    let mut scenario = Scenario::default();
    scenario.post("f", RunResponse::Rejected("not ready".into())).started("n1", 1);
    scenario.assert_findings(&["one-job"]);
}

#[test]
fn finds_two_different_requests_accepted_for_one_trigger() {
    let mut scenario = completed_run();
    scenario.post("g", Accepted);
    scenario.assert_findings(&["one-request"]);
}

#[test]
fn finds_an_identical_request_rejected_as_different() {
    let mut scenario = completed_run();
    scenario.post("f", TriggerConflict);
    scenario.assert_findings(&["one-request"]);
    let mut scenario = Scenario::default();
    scenario.post("f", TriggerConflict); // There is no earlier request to conflict with.
    scenario.assert_findings(&["one-request"]);
}

#[test]
fn finds_an_accepted_run_that_is_missing_unless_it_may_be_deleted() {
    let mut scenario = Scenario::default();
    scenario.post("f", Accepted).get(NotFound);
    scenario.assert_findings(&["lost-run"]);
    // A DELETE with unknown outcome explains the 404.
    let mut scenario = Scenario::default();
    scenario.post("f", Accepted).invoke(RunInput::Delete, RunOutcome::Unknown).get(NotFound);
    scenario.assert_findings(&[]);
}

#[test]
fn finds_a_completed_run_that_is_in_progress_again() {
    let mut scenario = completed_run();
    scenario.get(InProgress);
    scenario.assert_findings(&["lost-run"]);
}

#[test]
fn finds_a_deleted_run_that_comes_back() {
    let mut scenario = completed_run();
    scenario.delete(Deleted).get(completed("j"));
    scenario.assert_findings(&["lost-run"]);
}

#[test]
fn finds_two_attempts_at_once() {
    let mut scenario = completed_run();
    scenario.started("n3", 3); // Attempt 2 has not ended.
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn finds_an_attempt_that_starts_twice() {
    let mut scenario = completed_run();
    scenario.ended("n2", 2).started("n3", 2);
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn finds_an_attempt_under_an_old_epoch() {
    let mut scenario = completed_run();
    scenario.ended("n2", 2).started("n3", 3);
    scenario.history.jobs.last_mut().expect("a start").epoch = 15; // Attempt 2 had epoch 20.
    scenario.assert_findings(&["two-attempts"]);
}

#[test]
fn finds_a_start_after_the_deletion() {
    let mut scenario = Scenario::default();
    scenario.post("f", Accepted).delete(Deleted).started("n1", 1);
    scenario.assert_findings(&["start-after-delete"]);
}

#[test]
fn finds_a_process_alive_after_the_deletion() {
    let mut scenario = Scenario::default();
    scenario.post("f", Accepted).started("n1", 1).delete(Deleted).ended("n1", 1);
    scenario.assert_findings(&["start-after-delete"]);
}

#[test]
fn finds_a_ready_package_with_a_missing_or_different_copy() {
    let copy = |present, disk_digest: Option<&str>| CopyOnNode {
        node: "n1".into(),
        present,
        disk_digest: disk_digest.map(str::to_owned),
    };
    let observed = |ready, digest: Option<&str>, copy| PackageObservation {
        time: Duration::ZERO,
        package: "lib:1.0".into(),
        ready,
        digest: digest.map(str::to_owned),
        copies: vec![copy],
    };
    // Only a READY package needs a digest, and only the copies that are recorded as present must match it.
    let finding_count = |observed| runs(&History { packages: vec![observed], ..History::default() }).len();
    assert_eq!(finding_count(observed(true, Some("d"), copy(true, Some("d")))), 0);
    assert_eq!(finding_count(observed(true, Some("d"), copy(false, None))), 0);
    assert_eq!(finding_count(observed(false, None, copy(false, Some("half")))), 0);
    assert_eq!(finding_count(observed(true, Some("d"), copy(true, Some("e")))), 1);
    assert_eq!(finding_count(observed(true, Some("d"), copy(true, None))), 1);
    assert_eq!(finding_count(observed(true, None, copy(false, None))), 1);
}
