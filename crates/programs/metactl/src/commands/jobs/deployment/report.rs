//! Prints deployments, and what a command has changed.

use std::io;

use ctl_client::{
    cli::Globals,
    exit::{CommandResult, OK},
    show::{self, Tone},
};
use records::deployments::{Changed, DeploymentHealth, Difference, policy_fields};
use rest_types::{DeploymentDetails, DeploymentRow, Deployments, GenerationRow};

use crate::commands::jobs::report::{print_indented, print_script};

/// The widest note in a table. `describe` has the whole text of the deployment's own.
const MAX_NOTE_CHARS: usize = 160;

fn shortened(note: &str) -> String {
    let line = note.lines().next().unwrap_or_default();
    match line.char_indices().nth(MAX_NOTE_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}

pub(crate) fn print_change(
    globals: &Globals,
    name: &str,
    changed: &Changed,
    dry_run: bool,
) -> io::Result<()> {
    changed.warnings.iter().for_each(|warning| eprintln!("warning: {}", show::plain(warning)));
    if globals.json() {
        return show::json_line(changed);
    }
    differences(&changed.differences)?;
    let (generation, starts) = (changed.generation, if dry_run { "would start" } else { "starts" });
    match changed.is_new {
        true if !changed.obstacles.is_empty() => {
            show::line(format_args!("deployment {name} would get generation {generation}"))
        }
        true => show::line(format_args!(
            "deployment {name}: generation {generation} {starts} from {}",
            changed.starts_from
        )),
        false if changed.earlier_failure.is_some() => show::line(format_args!(
            "deployment {name} stays as it is, because its file equals the failed generation {generation}"
        )),
        false => show::line(format_args!("deployment {name} stays at generation {generation}")),
    }
}

/// Prints the old and the new value of each field, and the changed lines of a script.
pub(crate) fn differences(all: &[Difference]) -> io::Result<()> {
    for difference in all {
        for (sign, value) in [('-', &difference.old), ('+', &difference.new)] {
            value.iter().try_for_each(|value| {
                show::line(format_args!("{sign} {}: {}", difference.field, show::one_line(value)))
            })?;
        }
        print_indented(difference.diff.iter().flat_map(|diff| diff.lines()))?;
    }
    Ok(())
}

pub(crate) fn list(globals: &Globals, list: &Deployments) -> CommandResult {
    for name in &list.unreadable {
        eprintln!("warning: cannot read deployment {}: run metactl doctor", show::plain(name));
    }
    let cells = |row: &DeploymentRow| {
        let problem = row.problems.first().map(|problem| problem.describe(show::now_ms()));
        let note = problem.as_deref().or(row.waiting.as_deref()).or(row.failure.as_deref());
        let job = row.job.as_ref().map(ToString::to_string).unwrap_or_default();
        vec![
            row.name.clone(),
            row.status.as_str().into(),
            row.generation.to_string(),
            row.engine.clone(),
            job,
            row.health.map(DeploymentHealth::as_str).unwrap_or_default().into(),
            shortened(note.unwrap_or_default()),
        ]
    };
    let shown: Vec<_> = list.deployments.iter().filter(|row| globals.lists(row.team.as_deref())).collect();
    let rows: Vec<_> = shown.iter().copied().map(cells).collect();
    show::rows(globals, &shown, &["name", "state", "generation", "engine", "job", "health", "note"], &rows)
}

pub(crate) fn describe(globals: &Globals, details: &DeploymentDetails) -> CommandResult {
    show::at_once(|| print_details(globals, details))
}

fn print_details(globals: &Globals, details: &DeploymentDetails) -> CommandResult {
    let (row, scaling) = (&details.row, &details.scaling);
    if globals.json() {
        return show::result(globals, details, "");
    }
    let checkpoint =
        details.checkpoint.as_ref().map(|it| format!("{} ({} ago)", it.id, show::age(it.completed_at)));
    let desired = details.generations.iter().find(|generation| generation.number == row.generation);
    let verdict = [
        ("name", Some(row.name.clone())),
        ("state", Some(row.status.as_str().to_owned())),
        ("health", row.health.map(|health| health.as_str().to_owned())),
    ];
    let problems = row.problems.iter().map(|problem| ("problem", Some(problem.describe(show::now_ms()))));
    let facts = [
        ("waiting", row.waiting.clone()),
        ("failure", row.failure.clone()),
        ("generation", Some(row.generation.to_string())),
        ("job", row.job.as_ref().map(ToString::to_string)),
        ("flink", desired.and_then(|generation| generation.flink_version.clone())),
        ("scaled to", (scaling.slots > 0).then(|| format!("{} slots", scaling.slots))),
        (
            "autoscaler",
            scaling.advice.as_ref().map(|advice| match advice.is_limit {
                true => advice.text.clone(),
                false => format!("recommends: {}", advice.text),
            }),
        ),
        ("checkpoint", checkpoint),
        ("next start from", (row.engine == "flink").then(|| details.starts_from.clone())),
        ("owner", row.owner()),
    ];
    let facts = verdict
        .into_iter()
        .chain(problems)
        .chain(facts)
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    for (name, value) in facts.chain(policy_fields(&details.policy)).chain(details.run.clone()) {
        show::line(format_args!("{name}: {}", show::one_line(&value)))?;
    }
    print_script(details.script.as_deref(), details.script_error.as_deref())?;
    let generation = |it: &GenerationRow| {
        let job = it.job.as_ref().map(|job| job.as_str()[..8].to_owned()).unwrap_or_default();
        let note = it.failure.as_deref().map_or_else(|| it.changed.join(", "), shortened);
        vec![
            it.number.to_string(),
            it.verdict.clone(),
            it.cause.clone(),
            show::time(it.created_at),
            it.jar.clone(),
            job,
            note,
        ]
    };
    show::toned_line("\n", Some(Tone::Strong), "Generations", "")?;
    let rows: Vec<_> = details.generations.iter().map(generation).collect();
    show::table(&["generation", "state", "cause", "created", "jar", "job", "note"], &rows)?;
    if !scaling.decisions.is_empty() {
        show::toned_line("\n", Some(Tone::Strong), "Rescales", "")?;
    }
    for decision in &scaling.decisions {
        let (time, reason) = (show::time(decision.at), show::one_line(&decision.reason));
        show::line(format_args!("{time}  {} to {} slots: {reason}", decision.slots_before, decision.slots))?;
    }
    if !details.events.is_empty() {
        show::toned_line("\n", Some(Tone::Strong), "Events", "")?;
    }
    for event in &details.events {
        let level = if event.is_warning { "warning: " } else { "" };
        show::line(format_args!("{}  {level}{}", show::time(event.at), show::one_line(&event.text)))?;
    }
    if !details.savepoints.is_empty() {
        show::toned_line("\n", Some(Tone::Strong), "Savepoints", "")?;
    }
    // Not a table, which would shorten the paths.
    for it in &details.savepoints {
        let manual = if it.manual { ", manual" } else { "" };
        show::line(format_args!(
            "{}  {} (generation {}{manual})",
            show::time(it.taken_at),
            it.path,
            it.generation
        ))?;
    }
    Ok(OK)
}

/// Names the last state of a deployment that was `before` its deletion, because no record lists it any more.
pub(crate) async fn deleted(
    globals: &Globals,
    name: &str,
    before: Option<DeploymentDetails>,
) -> CommandResult {
    let mut last = before.as_ref().and_then(|it| it.savepoints.last()).map(|it| it.path.clone());
    if let Some(job) = before.and_then(|it| it.row.job)
        && let Ok((job, _)) = globals.client().job(&job).await
    {
        last = job.job.snapshots.latest().and_then(|latest| latest.path.clone()).or(last);
    }
    let state = last.map(|path| format!("; its last state is {path}")).unwrap_or_default();
    show::done(globals, format!("deleted deployment {name}{state}"))
}
