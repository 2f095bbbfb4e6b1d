//! Prints schedules, with their runs and skips.

use ctl_client::{
    cli::Globals,
    exit::{CommandResult, OK},
    show::{self, Tone},
};
use records::{
    TriggerId,
    record::ScheduleEntry,
    schedules::{DueTimes, policy_fields},
    time::rfc3339,
};
use rest_types::{ScheduleDetails, ScheduleRow, Schedules};

use crate::commands::jobs::report::print_script;

pub(crate) fn list(globals: &Globals, list: &Schedules) -> CommandResult {
    for name in &list.unreadable {
        eprintln!("warning: cannot read schedule {}: run metactl doctor", show::plain(name));
    }
    let cells = |row: &ScheduleRow| {
        vec![
            row.name.clone(),
            row.status.as_str().into(),
            row.cron.clone(),
            row.time_zone.clone(),
            row.next_due.map(rfc3339).unwrap_or_default(),
            row.last_run.as_ref().map_or("", |run| run.outcome.as_str()).into(),
            row.waiting.clone().or_else(|| row.problem.clone()).unwrap_or_default(),
        ]
    };
    let shown: Vec<_> = list.schedules.iter().filter(|row| globals.lists(row.team.as_deref())).collect();
    let rows: Vec<_> = shown.iter().copied().map(cells).collect();
    show::rows(
        globals,
        &shown,
        &["name", "state", "cron", "time-zone", "next-due", "last-run", "note"],
        &rows,
    )
}

pub(crate) fn describe(globals: &Globals, details: &ScheduleDetails) -> CommandResult {
    show::at_once(|| print_details(globals, details))
}

fn print_details(globals: &Globals, details: &ScheduleDetails) -> CommandResult {
    let row = &details.row;
    if globals.json() {
        return show::result(globals, details, "");
    }
    let backfill = details.backfill_next.zip(details.backfill_to);
    let facts = [
        ("name", Some(row.name.clone())),
        ("state", Some(row.status.as_str().to_owned())),
        ("waiting", row.waiting.clone()),
        ("problem", row.problem.clone()),
        ("next due", row.next_due.map(rfc3339)),
        ("backfill", backfill.map(|(next, to)| format!("{} to {}", rfc3339(next), rfc3339(to)))),
        (
            "backfilled",
            details
                .last_backfill
                .as_ref()
                .map(|it| format!("{} of {} due times have succeeded", it.finished, it.runs)),
        ),
        ("known after", details.known_after.map(rfc3339)),
        ("owner", row.owner()),
    ];
    let facts = facts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    for (name, value) in facts.chain(policy_fields(&details.policy)).chain(details.run.clone()) {
        show::line(format_args!("{name}: {}", show::one_line(&value)))?;
    }
    print_script(details.script.as_deref(), details.script_error.as_deref())?;
    if let Some(due_times) = &details.due_times {
        print_due_times("Due times", due_times, 0)?;
        return Ok(OK);
    }
    if row.failed_count > 0 {
        let listed: u64 = details.failed.iter().map(|it| it.count).sum();
        print_due_times("Failed due times", &details.failed, row.failed_count.saturating_sub(listed))?;
    }
    if details.history.is_empty() {
        return Ok(OK);
    }
    let cells = |entry: &ScheduleEntry| {
        let detail = entry.trigger_id.as_ref().map(ToString::to_string).or_else(|| entry.describe_skip());
        vec![
            range(entry.due, entry.last_due),
            entry.origin.as_str().to_owned()
                + &entry.by.as_ref().map(|user| format!(" by {user}")).unwrap_or_default(),
            entry.outcome.as_str().into(),
            detail.unwrap_or_default(),
        ]
    };
    show::toned_line("\n", Some(Tone::Strong), "History", "")?;
    show::table(
        &["due", "origin", "outcome", "run or reason"],
        &details.history.iter().map(cells).collect::<Vec<_>>(),
    )?;
    Ok(OK)
}

fn range(first: u64, last: u64) -> String {
    if first == last { rfc3339(first) } else { format!("{} to {}", rfc3339(first), rfc3339(last)) }
}

/// Prints a table of due times. `earlier_failures` counts those that the schedule can no longer name.
fn print_due_times(title: &str, due_times: &[DueTimes], earlier_failures: u64) -> std::io::Result<()> {
    let earlier =
        (earlier_failures > 0).then(|| vec!["earlier".into(), earlier_failures.to_string(), "failed".into()]);
    let cells = |it: &DueTimes| {
        let reason = it.reason.map(|reason| format!(": {}", reason.as_str())).unwrap_or_default();
        vec![range(it.first, it.last), it.count.to_string(), it.state.as_str().to_owned() + &reason]
    };
    show::toned_line("\n", Some(Tone::Strong), title, "")?;
    show::table(
        &["due", "count", "state"],
        &Vec::from_iter(earlier.into_iter().chain(due_times.iter().map(cells))),
    )
}

/// Says on stderr why a triggered run has not been admitted.
pub(crate) async fn if_waiting(globals: &Globals, name: &str, trigger: Option<&TriggerId>) {
    let Ok(details) = globals.client().schedule(name).await else { return };
    let is_admitted = details.history.iter().any(|entry| entry.trigger_id.as_ref() == trigger);
    if let Some(reason) = details.row.waiting.or(details.row.problem).filter(|_| !is_admitted) {
        eprintln!("warning: the run is not admitted yet: {}", show::plain(&reason));
    }
}
