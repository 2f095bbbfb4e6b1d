//! Reports the processes of a deployment's job that have ended because of their node: a failure, a shutdown or a drain.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kv_types::Revision;

use crate::deployments::draft::Draft;
use crate::history::{self, AttemptOutcome};
use crate::keys::{JobKey, NodeKey, NodeSeenKey};
use crate::names::JobId;
use crate::record::{Attempt, Job, JobKind, JobState};

/// An older interruption gets no event, whose time would mislead. A step finds one after an outage of the dispatchers, or in
/// an adopted job.
const MAX_AGE_MS: u64 = 600_000;
/// An event counts further processes instead of naming them.
const MAX_NAMED: usize = 3;

/// The end of an attempt that its own process has not caused.
pub(super) struct Interruption {
    node: String,
    epoch: Revision,
    /// 0 if it is unknown.
    at_ms: u64,
    /// Why the node has released the job, which may be empty. `None` if the node was lost.
    release: Option<String>,
}

impl Interruption {
    /// Returns what has interrupted the last attempt before `next` that has ended. Returns `None` if that attempt has failed.
    pub(crate) fn before(job: &Job, next: u32) -> Option<Self> {
        let is_earlier = |attempt: &&Attempt| attempt.number < next && !attempt.not_started;
        let with_end = |attempt| Some((attempt, history::end_of(job, attempt)?));
        let (attempt, (at_ms, end)) = job.attempts.iter().rev().filter(is_earlier).find_map(with_end)?;
        let release = match *end.outcome {
            AttemptOutcome::Lost => None,
            AttemptOutcome::Stopped => Some(end.text),
            AttemptOutcome::Running
            | AttemptOutcome::Finished
            | AttemptOutcome::Failed
            | AttemptOutcome::Canceled
            | AttemptOutcome::Unknown => return None,
        };
        Some(Self { node: attempt.owner.node.clone(), epoch: attempt.epoch, at_ms, release })
    }

    /// Like [`Self::before`], for all attempts. A job on a session cluster outlives its owners, so it has no interruption.
    fn last(job: &Job) -> Option<Self> {
        if job.kind == JobKind::SessionJob { None } else { Self::before(job, u32::MAX) }
    }

    /// The history keeps only the text of a release.
    pub(crate) fn is_drain(&self) -> bool {
        self.release.as_ref().is_some_and(|reason| *reason == format!("node {} is being drained", self.node))
    }

    /// Describes it as the cause of a restart.
    pub(crate) fn cause(&self) -> String {
        match self.release.as_deref() {
            None => format!("node {} was lost", self.node),
            Some("") => format!("node {} has stopped the job", self.node),
            Some(reason) => reason.to_owned(),
        }
    }
}

impl Job {
    /// True if its node has ended its last attempt, so that any recorded failure is that of an earlier one.
    pub(in crate::deployments) fn was_interrupted(&self) -> bool {
        Interruption::last(self).is_some()
    }
}

/// Like [`Job::wait_or_failure`], but also names an interruption.
pub(super) fn why_down(job: &Job) -> Option<String> {
    let is_starting = job.waiting.is_none() && job.state != JobState::Running;
    if is_starting && let Some(interruption) = Interruption::last(job) {
        return Some(format!("it is starting again after an interruption: {}", interruption.cause()));
    }
    job.wait_or_failure().map(str::to_owned)
}

impl Draft<'_> {
    /// Notes an event for each node that has interrupted processes of the job since the last step.
    pub(super) fn note_interruptions(&mut self, id: &JobId, job: &Job) {
        let own_name = job.kind.process_name();
        let mut processes = vec![(own_name.to_owned(), Interruption::last(job))];
        for (number, job) in job.task_manager_jobs(id) {
            let record = self.live.and_then(|live| live.readable(&JobKey { job }).ok()?);
            processes.push((format!("taskmanager-{number}"), record.and_then(|it| Interruption::last(&it))));
        }
        let mut earlier = std::mem::take(&mut self.record.health.interrupted_epochs);
        let mut by_cause: BTreeMap<_, Vec<String>> = BTreeMap::new();
        let mut replaced: BTreeMap<String, Vec<String>> = BTreeMap::new();
        // Such a TaskManager leaves the application's list as soon as it has stopped, which a step may not see.
        for leaving in job.application().iter().flat_map(|application| &application.leaving) {
            let process = format!("taskmanager-{}", leaving.replacement);
            if let Entry::Vacant(noted) = earlier.entry(process) {
                noted.insert(leaving.epoch);
                replaced
                    .entry(leaving.node.clone())
                    .or_default()
                    .push(format!("taskmanager-{}", leaving.number));
            }
        }
        for (node, processes) in replaced {
            let (node, processes) = (self.describe_node(&node), enumerate(&processes));
            self.info(&format!("replacing {processes} of {node}, because a node is being drained"));
        }
        for (process, interruption) in processes {
            // Epochs only grow, so a watch cache that is behind repeats no event.
            let mut noted = earlier.remove(&process);
            let is_recent = |it: &Interruption| it.at_ms == 0 || self.tick.now_ms < it.at_ms + MAX_AGE_MS;
            if let Some(new) = interruption.filter(|it| Some(it.epoch) > noted && is_recent(it)) {
                noted = Some(new.epoch);
                by_cause.entry((new.node, new.release)).or_default().push(process.clone());
            }
            self.record.health.interrupted_epochs.extend(noted.map(|epoch| (process, epoch)));
        }
        for ((node, release), processes) in by_cause {
            let (node, processes) = (self.describe_node(&node), enumerate(&processes));
            self.warn(&match release.as_deref() {
                None => format!("{node} was lost, and with it {processes}"),
                Some("") => format!("{node} has stopped {processes}"),
                Some(reason) => format!("{node} has stopped {processes}: {reason}"),
            });
        }
    }

    /// Names a node with its host, which is also known after the node has left.
    fn describe_node(&self, node: &str) -> String {
        let registered = || self.view.readable(&NodeKey { node: node.to_owned() }).ok()??.value.node_address;
        let seen = || self.view.readable(&NodeSeenKey { node: node.to_owned() }).ok()??.value.node_address;
        let address = registered().or_else(seen).unwrap_or_default();
        match syntax::address::without_scheme(&address).rsplit_once(':') {
            Some((host, _port)) => format!("node {node} on {host}"),
            None => format!("node {node}"),
        }
    }
}

fn enumerate(processes: &[String]) -> String {
    let (named, others) = processes.split_at(processes.len().min(MAX_NAMED));
    match others.len() {
        0 => named.join(", "),
        count => format!("{} and {count} more", named.join(", ")),
    }
}
