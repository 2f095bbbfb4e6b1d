//! Checks the guarantees of the job scheduler against what clients and nodes observed.
//!
//! A client submits a *run* under a *trigger* id, its idempotency key. A node starts a process from a *package* of code,
//! and that process then reports the job as *created*. An *attempt* is one start of the process, and its *epoch* is the
//! fencing token of the node that owns the job.
//!
//! | finding | violation |
//! |---|---|
//! | one-job | a trigger created two jobs, or a job without an accepted request |
//! | one-request | one trigger accepted two different requests, or rejected an identical request as different |
//! | lost-run | an accepted run is not found, a completed run changes its result, or a deleted run reappears |
//! | two-attempts | two processes of a job overlapped, an attempt started twice, or one started under an old epoch |
//! | start-after-delete | DELETE returned 200 before the run created its job, but a process of the run is alive later |
//! | package-bytes | a package is READY (usable by jobs), but a copy recorded as present is missing or different |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Finding, Findings};
use crate::history::{
    History, JobEvent, JobEventKind, PackageObservation, RunInput, RunOperation, RunOutcome, RunResponse,
};

#[derive(Default)]
struct Trigger<'a> {
    requests: Vec<&'a RunOperation>, // The clients' POST, GET and DELETE requests for this trigger id.
    events: Vec<&'a JobEvent>,       // What nodes observed of its processes.
}

/// Checks runs, job processes and packages.
pub fn runs(history: &History) -> Vec<Finding> {
    let mut findings = Findings::new("runs");
    let mut triggers: BTreeMap<&str, Trigger<'_>> = BTreeMap::new();
    for op in &history.runs {
        triggers.entry(&op.trigger).or_default().requests.push(op);
    }
    for event in &history.jobs {
        triggers.entry(&event.trigger).or_default().events.push(event);
    }
    for (name, trigger) in &mut triggers {
        trigger.requests.sort_by_key(|op| op.invoked_at);
        trigger.events.sort_by_key(|event| event.time);
        check_one_job(name, trigger, &mut findings);
        check_one_request(name, trigger, &mut findings);
        check_durability(name, trigger, &mut findings);
        check_no_start_after_delete(name, trigger, &mut findings);
        check_one_attempt_at_a_time(trigger, &mut findings);
    }
    history.packages.iter().for_each(|observed| check_package_content(observed, &mut findings));
    findings.into_vec()
}

impl<'a> Trigger<'a> {
    /// Returns each submission with its *fingerprint*, which is equal for identical requests.
    fn posts(&self) -> impl Iterator<Item = (&'a RunOperation, &'a str)> {
        self.requests.iter().filter_map(|op| match &op.input {
            RunInput::Post { fingerprint } => Some((*op, fingerprint.as_str())),
            RunInput::Get | RunInput::Delete => None,
        })
    }

    /// True if a deletion may have taken effect before `until`.
    fn may_be_deleted(&self, until: Duration) -> bool {
        self.requests.iter().any(|op| {
            let may_have_applied = match &op.outcome {
                RunOutcome::Unknown => true,
                RunOutcome::Ok(response) => {
                    matches!(response, RunResponse::Deleted | RunResponse::Cancelling)
                }
                RunOutcome::Failed(_) => false,
            };
            op.input == RunInput::Delete && may_have_applied && op.invoked_at <= until
        })
    }
}

fn is_accepted(op: &RunOperation) -> bool {
    op.outcome == RunOutcome::Ok(RunResponse::Accepted)
}

fn check_one_job(name: &str, trigger: &Trigger<'_>, findings: &mut Findings) {
    let mut jobs: BTreeSet<&str> = trigger.events.iter().map(|event| event.job.as_str()).collect();
    jobs.extend(trigger.requests.iter().filter_map(|op| match &op.outcome {
        RunOutcome::Ok(RunResponse::Completed { job }) => Some(job.as_str()),
        _ => None,
    }));
    if jobs.len() > 1 {
        findings.add_as("one-job", None, format!("trigger {name} created the jobs {jobs:?}"));
    }
    let may_be_accepted = |(op, _): (&RunOperation, _)| is_accepted(op) || op.outcome == RunOutcome::Unknown;
    if let (Some(first), false) = (trigger.events.first(), trigger.posts().any(may_be_accepted)) {
        let text = format!("job {} of trigger {name} ran, and no request was accepted", first.job);
        findings.add_as("one-job", Some(first.time), text);
    }
}

fn check_one_request(name: &str, trigger: &Trigger<'_>, findings: &mut Findings) {
    let accepted: BTreeSet<&str> =
        trigger.posts().filter(|(op, _)| is_accepted(op)).map(|(_, fingerprint)| fingerprint).collect();
    if accepted.len() > 1 {
        findings.add_as("one-request", None, format!("trigger {name}: {accepted:?} were all accepted"));
    }
    for (op, fingerprint) in trigger.posts() {
        let has_other_request = trigger.posts().any(|(_, other)| other != fingerprint);
        if op.outcome == RunOutcome::Ok(RunResponse::TriggerConflict)
            && (!has_other_request || accepted.contains(fingerprint))
        {
            let text = format!("trigger {name}: {fingerprint} was wrongly rejected as a different request");
            findings.add_as("one-request", op.returned_at, text);
        }
    }
}

fn check_durability(name: &str, trigger: &Trigger<'_>, findings: &mut Findings) {
    let gets = || trigger.requests.iter().filter(|op| op.input == RunInput::Get);
    for (earlier, returned_at) in trigger.requests.iter().filter_map(|op| Some((op, op.returned_at?))) {
        let RunOutcome::Ok(response) = &earlier.outcome else { continue };
        for get in gets().filter(|get| get.invoked_at > returned_at) {
            let RunOutcome::Ok(later) = &get.outcome else { continue };
            let is_completed =
                matches!(response, RunResponse::Completed { .. } | RunResponse::RunFailed { .. });
            let existed = is_completed || matches!(response, RunResponse::Accepted | RunResponse::InProgress);
            let deleted = get.returned_at.is_none_or(|returned_at| trigger.may_be_deleted(returned_at));
            let lost = existed && *later == RunResponse::NotFound && !deleted;
            let result_changed = is_completed && later != response && *later != RunResponse::NotFound;
            let reappeared = *response == RunResponse::Deleted && *later != RunResponse::NotFound;
            if lost || result_changed || reappeared {
                let text = format!("trigger {name} was {response:?} at {returned_at:?} and is {later:?}");
                findings.add_as("lost-run", get.returned_at, text);
            }
        }
    }
}

fn check_no_start_after_delete(name: &str, trigger: &Trigger<'_>, findings: &mut Findings) {
    let deletions = trigger.requests.iter().filter(|op| op.outcome == RunOutcome::Ok(RunResponse::Deleted));
    let Some(deleted_at) = deletions.filter_map(|op| op.returned_at).min() else { return };
    let before_deletion = |event: &&&JobEvent| event.time <= deleted_at;
    let is_created = |event: &&JobEvent| event.kind == JobEventKind::Created;
    // Deleting a run that has already created its job does not stop that job.
    if trigger.events.iter().take_while(before_deletion).any(is_created) {
        return;
    }
    let started =
        trigger.events.iter().find(|event| event.kind == JobEventKind::Started && event.time > deleted_at);
    if let Some(event) = started {
        let text = format!(
            "trigger {name} was deleted at {deleted_at:?}, then {} started {}",
            event.node, event.job
        );
        findings.add_as("start-after-delete", Some(event.time), text);
    }
    let mut running: BTreeSet<(&str, u32)> = BTreeSet::new();
    for event in trigger.events.iter().take_while(before_deletion) {
        match event.kind {
            JobEventKind::Started => drop(running.insert((&event.node, event.attempt))),
            JobEventKind::Ended => drop(running.remove(&(event.node.as_str(), event.attempt))),
            JobEventKind::Created => {}
        }
    }
    if !running.is_empty() {
        let text = format!("trigger {name} was deleted at {deleted_at:?} while {running:?} ran");
        findings.add_as("start-after-delete", Some(deleted_at), text);
    }
}

fn check_one_attempt_at_a_time(trigger: &Trigger<'_>, findings: &mut Findings) {
    // Per job: the live processes as (node, attempt), and the last start as (attempt, epoch).
    let mut running: BTreeMap<&str, BTreeSet<(&str, u32)>> = BTreeMap::new();
    let mut last_start: BTreeMap<&str, (u32, i64)> = BTreeMap::new();
    for event in &trigger.events {
        let running = running.entry(&event.job).or_default();
        let process = (event.node.as_str(), event.attempt);
        match event.kind {
            JobEventKind::Created => {}
            JobEventKind::Ended => drop(running.remove(&process)),
            JobEventKind::Started => {
                if let Some((node, attempt)) = running.first() {
                    let text = format!(
                        "job {}: attempt {} started on {} while attempt {attempt} ran on {node}",
                        event.job, event.attempt, event.node
                    );
                    findings.add_as("two-attempts", Some(event.time), text);
                }
                let current = (event.attempt, event.epoch);
                let earlier = last_start.insert(&event.job, current);
                if earlier.is_some_and(|(attempt, epoch)| attempt >= event.attempt || epoch >= event.epoch) {
                    let text = format!("job {}: attempt and epoch {current:?} after {earlier:?}", event.job);
                    findings.add_as("two-attempts", Some(event.time), text);
                }
                running.insert(process);
            }
        }
    }
}

fn check_package_content(observed: &PackageObservation, findings: &mut Findings) {
    let PackageObservation { time, package, ready, digest, copies } = observed;
    if !*ready {
        return;
    }
    if digest.is_none() {
        findings.add_as("package-bytes", Some(*time), format!("{package} is READY without a digest"));
    }
    for copy in copies.iter().filter(|copy| copy.present && copy.disk_digest != *digest) {
        let text = format!("{package} is READY as {digest:?}, {} has {:?}", copy.node, copy.disk_digest);
        findings.add_as("package-bytes", Some(*time), text);
    }
}
