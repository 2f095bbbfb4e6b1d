//! Implements `run describe` and `job describe`: the verdict, the submission, the attempts, the timeline and the failure.

use std::io;

use ctl_client::{
    cli::Globals,
    client::{
        Report,
        output::{Source, Tail, tail},
    },
    exit::{CommandResult, Failure, OK},
    show::{self, Table, Tone},
};
use records::{
    JobId, TriggerId,
    applications::TaskManagerRow,
    history::{AttemptOutcome, AttemptSummary, Event, EventKind, Timeline},
    record::{JobState, Snapshots},
};
use serde_json::json;

use super::{
    Cause, Headline,
    fields::{print_indented, print_script},
    submission::Submission,
};

/// The number of lines that are shown of each stream.
const TAIL_LINES: usize = 15;

/// Describes a job and its run. `name` is the trigger id to use if the job's record is gone.
pub(crate) async fn describe(globals: &Globals, id: &JobId, name: &TriggerId) -> CommandResult {
    let (trigger, report) = globals.client().job_with_run(id, name).await?;
    let submission = Submission::of(&report);
    let failed = LastFailure::of(&report);
    let snapshots = report.job.as_ref().map(|job| &*job.job.snapshots).filter(|it| it.latest().is_some());
    let last_state = report.job.as_ref().and_then(|job| job.job.last_state());
    let (task_managers, standby) =
        match report.job.as_ref().map(|job| &job.job).filter(|job| job.is_application()) {
            // A dispatcher rejects the empty scope of an application that has not been placed yet.
            Some(job) if job.task_manager_jobs(id).is_empty() => (Some(Vec::new()), None),
            Some(job) => {
                let view = globals.client().load(TaskManagerRow::scope(id, job)).await?;
                (
                    Some(TaskManagerRow::all(&view, id, job)),
                    TaskManagerRow::standby_job_manager(&view, id, job),
                )
            }
            None => (None, None),
        };
    let script = match &report.job {
        Some(job) if submission.has_inputs() && !job.job.kind.is_auxiliary() => {
            globals.client().script(&job.job.spec).await
        }
        _ => None,
    };
    let script_error = script.as_ref().and_then(|script| script.as_ref().err()).map(ToString::to_string);
    let script = script.and_then(Result::ok);
    if globals.json() {
        let failure = match &failed {
            Some(failed) => {
                let [stdout, stderr] = failed.tails(globals, id).await.map(|tail| Some(tail?.ok()?.text));
                let Cause { headline, text } = &failed.cause;
                json!({ "attempt": failed.attempt, "cause": headline, "text": text, "stdout": stdout, "stderr": stderr })
            }
            None => json!(null),
        };
        show::json_line(&json!({
            "trigger": trigger, "job": id, "verdict": Headline::of(&report), "submission": submission,
            "script": script, "scriptError": script_error, "history": report.timeline,
            "snapshots": snapshots, "taskManagers": task_managers, "standbyJobManager": standby,
            "lastFailure": failure, "lastState": last_state,
        }))?;
        return Ok(OK);
    }
    let tails = match &failed {
        Some(failed) => failed.tails(globals, id).await,
        None => [None, None],
    };
    show::at_once(|| {
        Headline::of(&report).print()?;
        show::line("")?;
        submission.print(&trigger, &report)?;
        print_script(script.as_deref(), script_error.as_deref())?;
        snapshots.into_iter().try_for_each(print_snapshots)?;
        if let Some(path) = &last_state {
            show::line(format_args!(
                "to continue from it, submit a run with --savepoint {}",
                show::one_line(path)
            ))?;
        }
        print_processes("TaskManagers", task_managers.as_deref().unwrap_or_default())?;
        print_processes("Standby JobManager", standby.as_slice())?;
        if let Some(timeline) = &report.timeline {
            print_attempts(&timeline.attempts)?;
            print_events(timeline)?;
        }
        failed.map_or(Ok(()), |failed| failed.print(tails))
    })?;
    Ok(OK)
}

fn heading(title: &str, rest: &str) -> io::Result<()> {
    show::toned_line("\n", Some(Tone::Strong), title, show::one_line(rest))
}

/// Prints lines, because a table would shorten the paths.
fn print_snapshots(snapshots: &Snapshots) -> io::Result<()> {
    heading("State", if snapshots.stopped { " (the job was stopped with the last savepoint)" } else { "" })?;
    let checkpoint = snapshots.checkpoint.iter().map(|it| ("checkpoint", it));
    for (kind, it) in checkpoint.chain(snapshots.savepoints.iter().map(|it| ("savepoint ", it))) {
        let path = it.path.as_deref().unwrap_or("(not retained)");
        show::line(format_args!("{kind}  {}  {path}", show::time(it.completed_at)))?;
    }
    Ok(())
}

fn print_processes(title: &str, rows: &[TaskManagerRow]) -> io::Result<()> {
    if !rows.is_empty() {
        heading(title, "")?;
    }
    rows.iter().try_for_each(print_process)
}

fn print_process(row: &TaskManagerRow) -> io::Result<()> {
    let node =
        row.node.as_ref().map(|node| format!("  attempt {} on {node}", row.attempt)).unwrap_or_default();
    show::line(format_args!("{:14}  {:12}  job {}{node}", row.name, row.state.as_str(), row.job))?;
    if let Some(reason) = &row.waiting {
        show::line(format_args!("  waiting: {}", show::one_line(reason)))?;
    }
    if row.local_state_bytes > 0 {
        show::line(format_args!("  local state: about {}", show::size(row.local_state_bytes)))?;
    }
    row.failure
        .iter()
        .try_for_each(|cause| show::line(format_args!("  last failure: {}", show::one_line(cause))))
}

fn print_attempts(attempts: &[AttemptSummary]) -> io::Result<()> {
    let Some(first) = attempts.first() else { return Ok(()) };
    heading(
        "Attempts",
        &if first.number > 1 { format!(" (the last {})", attempts.len()) } else { String::new() },
    )?;
    let row = |attempt: &AttemptSummary| {
        let ended = attempt.ended.or_else(|| (attempt.outcome == AttemptOutcome::Running).then(show::now_ms));
        vec![
            attempt.number.to_string(),
            attempt.node.clone(),
            attempt.epoch.to_string(),
            show::time(attempt.started),
            ended.map(|ended| show::span(ended.saturating_sub(attempt.started))).unwrap_or_default(),
            attempt.outcome.as_str().to_owned(),
            attempt.usage.peak_memory_bytes.map(show::size).unwrap_or_default(),
            attempt.usage.cpu_time_ms.map(show::span).unwrap_or_default(),
            attempt.cause.clone().unwrap_or_default(),
        ]
    };
    let columns =
        ["attempt", "node", "epoch", "started", "duration", "state", "peak-memory", "cpu-time", "cause"];
    Table::new(&columns, attempts.iter().map(row).collect()).optional(&["started", "epoch"]).print()
}

fn print_events(timeline: &Timeline) -> io::Result<()> {
    heading("Timeline", "")?;
    let start = timeline.events.first().map_or(0, |first| first.at);
    let elapsed = |at: u64| format!("+{}", show::span(at.saturating_sub(start)));
    let row = |(event, repeats): (&Event, Vec<u64>)| {
        let again =
            repeats.last().map(|last| format!(" ({} times, last at {})", repeats.len() + 1, elapsed(*last)));
        vec![
            show::time(event.at),
            elapsed(event.at),
            format!("{}{}", event_text(event), again.unwrap_or_default()),
        ]
    };
    Table::new(&["time", "elapsed", "event"], fold_retries(&timeline.events).into_iter().map(row).collect())
        .print()
}

/// Marks a wait as such, because a reason like "needs 4 slots" does not say it.
fn event_text(event: &Event) -> String {
    let is_unmarked = event.kind == EventKind::Waiting && !event.text.starts_with("waiting");
    if is_unmarked { format!("waiting: {}", event.text) } else { event.text.clone() }
}

/// Folds a loop of placements and waits into its first events, each with the times of its repetitions.
fn fold_retries(events: &[Event]) -> Vec<(&Event, Vec<u64>)> {
    let is_retried = |event: &Event| [EventKind::Placed, EventKind::Waiting].contains(&event.kind);
    let mut folded: Vec<(&Event, Vec<u64>)> = Vec::new();
    for event in events {
        let mut earlier = folded.iter_mut().rev().take_while(|(earlier, _)| is_retried(earlier));
        match earlier.find(|(earlier, _)| earlier.text == event.text) {
            Some((_, repeats)) => repeats.push(event.at),
            None => folded.push((event, Vec::new())),
        }
    }
    folded
}

/// The failure that ended the job or, for a job that has not succeeded since, the last one that it was restarted after.
struct LastFailure {
    title: &'static str,
    cause: Cause,
    attempt: Option<u32>,
}

impl LastFailure {
    fn of(report: &Report) -> Option<Self> {
        let mut attempts = report.timeline.iter().flat_map(|timeline| &timeline.attempts);
        if let Some(cause) = Cause::of_report(report) {
            return Some(Self { title: "Failure", cause, attempt: attempts.next_back().map(|it| it.number) });
        }
        let job = &report.job.as_ref()?.job;
        let cause = Cause::of(job.last_failure.as_ref().filter(|_| job.state != JobState::Finished)?);
        let attempt = attempts.rfind(|it| it.outcome == AttemptOutcome::Failed).map(|it| it.number);
        Some(Self { title: "Last failure", cause, attempt })
    }

    /// Reads the end of the attempt's stdout and stderr.
    async fn tails(&self, globals: &Globals, id: &JobId) -> [Option<Result<Tail, Failure>>; 2] {
        let read = async |source| Some(tail(globals.client(), id, &self.attempt?.to_string(), source).await);
        tokio::join!(read(Source::Stdout), read(Source::Stderr)).into()
    }

    fn print(&self, tails: [Option<Result<Tail, Failure>>; 2]) -> io::Result<()> {
        heading(self.title, &format!(": {}", self.cause.headline))?;
        print_indented(self.cause.text.lines())?;
        let Some(attempt) = self.attempt else { return Ok(()) };
        for (source, tail) in [Source::Stdout, Source::Stderr].into_iter().zip(tails) {
            let tail = match tail {
                Some(Ok(tail)) => tail,
                Some(Err(failure)) => return heading("Output", &format!(" is not available: {failure}")),
                None => continue,
            };
            let lines: Vec<_> = tail.text.trim_end().lines().collect();
            let lines = &lines[lines.len().saturating_sub(TAIL_LINES)..];
            // The cause usually ends with the end of stderr.
            let is_shown =
                source == Source::Stderr && self.cause.text.trim_end().ends_with(&lines.join("\n"));
            if !lines.is_empty() && !is_shown {
                heading(&format!("End of {}", source.as_str()), &format!(" (attempt {attempt})"))?;
                print_indented(lines.iter().copied())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_folded_until_another_kind_of_event() {
        let kinds = ["placed", "waiting", "placed", "waiting", "placed", "started", "placed"];
        let event =
            |(at, kind)| serde_json::from_value(json!({ "at": at, "kind": kind, "text": kind })).unwrap();
        let events: Vec<Event> = kinds.into_iter().enumerate().map(event).collect();
        let folded: Vec<_> =
            fold_retries(&events).into_iter().map(|(event, repeats)| (event.at, repeats)).collect();
        assert_eq!(folded, [(0, vec![2, 4]), (1, vec![3]), (5, vec![]), (6, vec![])]);
    }
}
