//! Makes the run of one due time from a schedule's template: its trigger id, label, environment and arguments.

use super::timetable::Timetable;
use crate::names::TriggerId;
use crate::ownership::Actor;
use crate::record::{ENV_PREFIX, JobSpec, RunTemplate, SCHEDULE_VARIABLES, Schedule, SchedulePolicy};
use crate::rejection::Rejection;
use crate::runs::template::Tick;
use crate::runs::{PinnedRuns, Trial};
use crate::time::{parse_rfc3339, rfc3339};

/// The names that stand for a due time in `${NAME}`.
pub const PLACEHOLDERS: [&str; 3] = ["date", "time", "timestamp"];

/// Returns the run of the schedule with this name.
pub fn pinned_runs<'a>(name: &str, record: &'a Schedule) -> PinnedRuns<'a> {
    PinnedRuns { holder: Schedule::pin_holder(name), runs: vec![&record.run] }
}

/// Returns the trigger id of a due time, such as `nightly-20270314T013000Z`. A manual run also has its number.
pub(super) fn trigger_id(name: &str, due_ms: u64, manual: Option<u32>) -> Result<TriggerId, Rejection> {
    // With the longest name, five digits fill a trigger id.
    let suffix = manual.map(|number| format!("-m{}", number % 100_000)).unwrap_or_default();
    format!("{name}-{}{suffix}", rfc3339(due_ms).replace(['-', ':'], "")).parse()
}

/// Rejects a run that a schedule cannot admit.
pub(super) fn check_run(name: &str, run: &RunTemplate, table: &Timetable) -> Result<(), Rejection> {
    run.check_size("schedule")?;
    if run.stated.job_id.is_some() {
        return Err(Rejection::bad_request("jobId: a schedule chooses the ids of its jobs"));
    }
    let is_set = |variable: &&&str| {
        run.options.secret_env.contains_key(**variable)
            || run.spec.configuration.keys().any(|key| key.ends_with(&format!(".env.{variable}")))
    };
    if let Some(variable) = SCHEDULE_VARIABLES.iter().find(is_set) {
        return Err(Rejection::bad_request(format!("the schedule sets the environment variable {variable}")));
    }
    let options = at(name, run, table, 0)?.options.known.validated();
    options.map(drop).map_err(|error| Rejection::bad_request(format!("{error}; a schedule adds one label")))
}

/// Returns the run of one due time.
pub(super) fn at(
    name: &str,
    run: &RunTemplate,
    table: &Timetable,
    due_ms: u64,
) -> Result<RunTemplate, Rejection> {
    let mut run = run.clone();
    run.options.labels.insert("schedule".to_owned(), name.to_owned());
    let values = [table.date(due_ms), rfc3339(due_ms), (due_ms / 1000).to_string()];
    let values: Vec<_> = PLACEHOLDERS.into_iter().zip(values).collect();
    let stated = run.stated.flink_configuration.iter_mut().flat_map(|settings| settings.values_mut());
    for value in run.spec.configuration.values_mut().chain(stated) {
        *value = expand_known(value, &values);
    }
    for argument in run.spec.args.iter_mut().chain(run.stated.program_args.iter_mut().flatten()) {
        *argument = expand(argument, &values)?;
    }
    for (variable, value) in SCHEDULE_VARIABLES.into_iter().zip([name.to_owned(), rfc3339(due_ms)]) {
        let key = format!("{ENV_PREFIX}{variable}");
        run.stated.flink_configuration.get_or_insert_default().insert(key.clone(), value.clone());
        run.spec.configuration.insert(key, value);
    }
    Ok(run)
}

/// Returns the run that the schedule with this name would start for a due time.
pub fn run_at(name: &str, record: &Schedule, due_ms: u64) -> Result<RunTemplate, Rejection> {
    at(name, &record.run, &record.timetable()?, due_ms)
}

/// Returns the name of the schedule and the due time that a job's environment has.
pub fn due_time_of(spec: &JobSpec) -> Option<(&str, u64)> {
    let [name, due] =
        SCHEDULE_VARIABLES.map(|variable| spec.configuration.get(&format!("{ENV_PREFIX}{variable}")));
    Some((name?.as_str(), parse_rfc3339(due?)?))
}

/// Returns the run that a schedule with these settings would start now.
pub fn trial(
    name: &str,
    (policy, run): (&SchedulePolicy, &RunTemplate),
    actor: &Actor,
    tick: &Tick,
) -> Result<Trial, Rejection> {
    let run = at(name, run, &Timetable::parse(&policy.cron, &policy.time_zone)?, tick.now_ms)?;
    let holder = Schedule::pin_holder(name);
    let mut request = run.admission(trigger_id(name, tick.now_ms, None)?, holder.clone(), holder, tick);
    request.submission.actor = actor.clone();
    Ok(Trial::new(request))
}

fn expand(mut text: &str, values: &[(&str, String)]) -> Result<String, Rejection> {
    let mut expanded = String::new();
    while let Some((before, after)) = text.split_once("${") {
        expanded += before;
        if before.ends_with('$') {
            expanded.push('{');
            text = after;
            continue;
        }
        let found = after.split_once('}').and_then(|(name, rest)| {
            values.iter().find(|(known, _)| *known == name).map(|(_, value)| (value, rest))
        });
        // The error does not quote the argument, which may be a credential.
        let (value, rest) = found.ok_or_else(|| {
            Rejection::bad_request(
                "args: the placeholders are ${date}, ${time} and ${timestamp}; write $${ for the text ${",
            )
        })?;
        expanded += value;
        text = rest;
    }
    Ok(expanded + text)
}

/// Like [`expand`], but any other `${...}` stays, because Flink, shells and secrets have placeholders of their own.
fn expand_known(text: &str, values: &[(&str, String)]) -> String {
    values.iter().fold(text.to_owned(), |text, (name, value)| {
        let placeholder = format!("${{{name}}}");
        let escaped = format!("${placeholder}");
        text.split(&escaped)
            .map(|part| part.replace(&placeholder, value))
            .collect::<Vec<_>>()
            .join(&placeholder)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_once_and_can_be_escaped() {
        let expanded = |text| expand(text, &[("date", "${date}!".to_owned())]).ok();
        assert_eq!(
            expanded("a=${date}/${date} $x $${y} {z}").as_deref(),
            Some("a=${date}!/${date}! $x ${y} {z}")
        );
        assert_eq!((expanded("${dat}"), expanded("${date")), (None, None));
    }

    #[test]
    fn a_setting_keeps_the_placeholders_of_others() {
        let expanded =
            expand_known("${date}/$${date} ${secret:a} $${HOME}", &[("date", "2027-01-01".to_owned())]);
        assert_eq!(expanded, "2027-01-01/${date} ${secret:a} $${HOME}");
    }

    #[test]
    fn the_longest_name_fits_into_a_trigger_id() {
        assert_eq!(trigger_id("a", 86_400_000, None).unwrap().as_str(), "a-19700102T000000Z");
        assert!(trigger_id(&"n".repeat(40), 1 << 41, Some(u32::MAX)).is_ok());
    }
}
