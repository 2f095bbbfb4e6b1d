//! Prints schedules, with their runs and skips.

use records::{TriggerId, record::ScheduleEntry, schedules::policy_fields, time::rfc3339};
use rest_model::{ScheduleDetails, ScheduleRow, Schedules};

use crate::commands::jobs::report::print_script;
use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show::{self, Tone},
};

pub fn list(globals: &Globals, list: &Schedules) -> CommandResult {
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

pub fn describe(globals: &Globals, details: &ScheduleDetails) -> CommandResult {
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
        ("owner", row.owner()),
    ];
    let facts = facts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    for (name, value) in facts.chain(policy_fields(&details.policy)).chain(details.run.clone()) {
        show::line(format_args!("{name}: {}", show::one_line(&value)))?;
    }
    print_script(details.script.as_deref(), details.script_error.as_deref())?;
    if details.history.is_empty() {
        return Ok(OK);
    }
    let cells = |entry: &ScheduleEntry| {
        let until = if entry.last_due == entry.due {
            String::new()
        } else {
            format!(" to {}", rfc3339(entry.last_due))
        };
        let detail = entry.trigger_id.as_ref().map(ToString::to_string).or_else(|| entry.describe_skip());
        vec![
            rfc3339(entry.due) + &until,
            entry.origin.as_str().into(),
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

/// Says on stderr why a triggered run has not been admitted.
pub async fn if_waiting(globals: &Globals, name: &str, trigger: Option<&TriggerId>) {
    let Ok(details) = globals.client().schedule(name).await else { return };
    let is_admitted = details.history.iter().any(|entry| entry.trigger_id.as_ref() == trigger);
    if let Some(reason) = details.row.waiting.or(details.row.problem).filter(|_| !is_admitted) {
        eprintln!("warning: the run is not admitted yet: {}", show::plain(&reason));
    }
}
