//! Builds a job's timeline from its records.

use super::repeats::repeats_of;
use super::{AttemptOutcome, AttemptSummary, Event, EventKind, JobFailure, Timeline};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, JobRepeatKey};
use crate::names::JobId;
use crate::ownership::Owned as _;
use crate::record::jobs::log::{AttemptEnd, Entry, Log};
use crate::record::{Attempt, Engine, Exit, ExitClass, Job, JobState, Repeats, WaitReason};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// Returns the scope of [`timeline()`].
pub fn scope(job: &JobId) -> Scope {
    Scope::default().and_history(job)
}

/// Returns a job's timeline, or `None` if the job does not exist. Scope: [`scope`].
pub fn timeline(view: &View, id: &JobId) -> Result<Option<Timeline>, Rejection> {
    let Some(mut job) = view.get(&JobKey::new(id))? else { return Ok(None) };
    job.value.complete_from_run(view, id);
    let log = Log::of(&job);
    let mut events = vec![accepted(&job)];
    for entry in &log.entries {
        push_entry(&mut events, &job, entry);
    }
    if let Some(text) = job.warning.as_deref() {
        let first_start = events.iter().position(|event| event.kind == EventKind::Started);
        let warning = Event::new(0, EventKind::Warning, format!("warning: {text}"));
        events.insert(first_start.map_or(events.len(), |index| index + 1), warning);
    }
    events.extend(job.ended_at_ms.map(|at| Event::new(at, EventKind::Ended, describe_end(&job))));
    // The order is causal. The times come from the clocks of several hosts, and some are unknown.
    for index in 1..events.len() {
        events[index].at = events[index].at.max(events[index - 1].at);
    }
    if let Some(repeats) = repeats_of(view.readable(&JobRepeatKey::new(id))?.as_ref(), &job) {
        events.extend(repeated(repeats, job.admitted_at_ms));
        events.sort_by_key(|event| event.at);
    }
    let epoch = view.created_at(&JobOwnerKey::new(id))?;
    let is_cancelling = !job.state.is_terminal() && view.created_at(&JobCancelKey::new(id))?.is_some();
    let dropped = log.entries.iter().map(|entry| if let Entry::Dropped(count) = entry { *count } else { 0 });
    Ok(Some(Timeline {
        job: id.clone(),
        trigger: job.trigger.clone(),
        state: if is_cancelling { JobState::Cancelling } else { job.state },
        labels: job.labels(),
        events,
        dropped: dropped.fold(0, u64::saturating_add),
        attempts: job.attempts.iter().map(|attempt| summarize(&job, &log, attempt, epoch)).collect(),
        failure: failure(&job),
    }))
}

impl Event {
    fn new(at: u64, kind: EventKind, text: String) -> Self {
        Self { at, kind, text, node: None, attempt: None }
    }

    fn on(self, node: &str, attempt: Option<u32>) -> Self {
        Self { node: Some(node.to_owned()), attempt, ..self }
    }
}

fn accepted(job: &Job) -> Event {
    let dispatcher = job.accepted_by.clone();
    let by = dispatcher.as_ref().map(|name| format!(" by dispatcher {name}")).unwrap_or_default();
    let started_by =
        job.started_by.as_deref().map(|user| format!(", started by user {user}")).unwrap_or_default();
    let text = format!("accepted{by}{}{started_by}", from_user(job.created_by()));
    Event { node: dispatcher, ..Event::new(job.admitted_at_ms, EventKind::Accepted, text) }
}

fn repeated(repeats: &Repeats, not_before: u64) -> impl Iterator<Item = Event> {
    repeats.requests.iter().enumerate().map(move |(index, repeat)| {
        let (dispatcher, from) = (&repeat.dispatcher, from_user(repeat.user.as_deref()));
        let limit = if index + 1 == Repeats::MAX_KEPT { "; further repeats are not recorded" } else { "" };
        let text = format!("dispatcher {dispatcher} answered a repeated request{from}{limit}");
        Event::new(repeat.at_ms.max(not_before), EventKind::Repeated, text).on(dispatcher, None)
    })
}

fn from_user(user: Option<&str>) -> String {
    user.map(|user| format!(" from user {user}")).unwrap_or_default()
}

fn push_entry(events: &mut Vec<Event>, job: &Job, entry: &Entry) {
    let event = match entry {
        Entry::Wait { at, reason, .. } => {
            Event::new(*at, EventKind::Waiting, WaitReason::from_stored_text(reason).message())
        }
        Entry::Place { at, node, .. } => {
            Event::new(*at, EventKind::Placed, format!("placed on node {node}")).on(node, None)
        }
        Entry::Start { at, attempt, node, epoch, .. } => {
            // The new owner of a job that its Flink cluster already has needs no packages.
            let is_takeover = job.spec.engine == Engine::Flink
                && job.attempts.iter().any(|known| known.number == *attempt && known.not_started);
            if !is_takeover {
                let packages = if job.spec.class_path.is_empty() { "" } else { " and its packages" };
                let text = format!("node {node} has the JAR{packages}");
                events.push(Event::new(*at, EventKind::Fetched, text).on(node, Some(*attempt)));
            }
            let note = if is_takeover { ", without running main()" } else { "" };
            let text = format!("attempt {attempt} started on node {node} with epoch {epoch}{note}");
            Event::new(*at, EventKind::Started, text).on(node, Some(*attempt))
        }
        Entry::Create { at, .. } => {
            Event::new(*at, EventKind::Created, "the job started successfully".to_owned())
        }
        Entry::End { at, attempt, node, how, .. } => {
            let verb = match *how.outcome {
                AttemptOutcome::Finished => "finished",
                AttemptOutcome::Failed => "failed",
                AttemptOutcome::Canceled => "was cancelled",
                AttemptOutcome::Stopped => "was stopped",
                AttemptOutcome::Lost => "was lost",
                AttemptOutcome::Running | AttemptOutcome::Unknown => "ended",
            };
            let cause = cause(how, node).map(|cause| format!(": {cause}")).unwrap_or_default();
            let text = format!("attempt {attempt} {verb}{cause}");
            Event::new(*at, EventKind::AttemptEnded, text).on(node, Some(*attempt))
        }
        Entry::Dropped(count) => Event::new(0, EventKind::Dropped, format!("{count} events were dropped")),
        Entry::Unknown(_) => return,
    };
    events.push(event);
}

/// Explains the end of an attempt on `node`. A successful attempt needs no explanation.
fn cause(how: &AttemptEnd, node: &str) -> Option<String> {
    let text = match *how.outcome {
        AttemptOutcome::Running | AttemptOutcome::Finished => return None,
        AttemptOutcome::Lost => format!("node {node} died or lost its lease"),
        AttemptOutcome::Unknown => "the cause is not recorded".to_owned(),
        AttemptOutcome::Stopped if how.text.is_empty() => format!("node {node} released the job"),
        AttemptOutcome::Stopped => WaitReason::from_stored_text(&how.text).message(),
        AttemptOutcome::Failed | AttemptOutcome::Canceled => how.describe(),
    };
    Some(text).filter(|text| !text.is_empty())
}

fn describe_end(job: &Job) -> String {
    let exit = job.exit.as_ref().filter(|_| job.state != JobState::Finished);
    let cause = exit.map(exit_summary).filter(|cause| !cause.is_empty());
    format!(
        "job ended as {}{}",
        job.state.as_str(),
        cause.map(|cause| format!(": {cause}")).unwrap_or_default()
    )
}

fn exit_summary(exit: &Exit) -> String {
    AttemptEnd::of_exit(AttemptOutcome::Failed, exit).describe()
}

/// `epoch` is that of the job's current owner.
fn summarize(job: &Job, log: &Log, attempt: &Attempt, epoch: Option<i64>) -> AttemptSummary {
    let logged = log.entries.iter().rev().find_map(|entry| match entry {
        Entry::End { at, attempt: number, how, .. } if *number == attempt.number => Some((*at, how.clone())),
        _ => None,
    });
    let (at, how) = logged.unwrap_or_else(|| {
        let outcome = if epoch == Some(attempt.epoch) {
            AttemptOutcome::Running
        } else if AttemptEnd::of(job, attempt).is_none() {
            // The owner is gone, and no dispatcher has written the job since.
            AttemptOutcome::Lost
        } else {
            AttemptOutcome::Unknown
        };
        (0, AttemptEnd::bare(outcome))
    });
    AttemptSummary {
        number: attempt.number,
        node: attempt.owner.node.clone(),
        epoch: attempt.epoch,
        started: attempt.started_at_ms,
        ended: (at > 0).then_some(at.max(attempt.started_at_ms)),
        outcome: *how.outcome,
        exit_code: how.code,
        signal: how.signal,
        cause: cause(&how, &attempt.owner.node),
        usage: job.usage.get(&attempt.number).map(|usage| usage.known).unwrap_or_default(),
    }
}

fn failure(job: &Job) -> Option<JobFailure> {
    let exit = job.exit.as_ref().filter(|_| job.state == JobState::Failed).or_else(|| job.main_failure())?;
    let class = exit.class.clone().unwrap_or_else(|| ExitClass::MainFailed.to_string());
    let summary = Some(exit_summary(exit)).filter(|text| !text.is_empty()).unwrap_or_else(|| class.clone());
    Some(JobFailure { class, exit_code: exit.code, signal: exit.signal, summary, text: exit.text.clone() })
}
