//! Parses a run request from a query string or from the text parts of a form. The fields are those of the JSON body.

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::Value;

use crate::coerce::{self, Mismatch};
use crate::error::RestError;
use crate::query::Query;
use crate::run_request::{
    RestoreMode, Route, RunRequest, bad_job_id, bad_restore_mode, one_of, reject_unknown, savepoint_path,
    trim_all,
};
use crate::{args, job_id, json, upload};

impl RunRequest {
    /// Parses the fields from query parameters.
    pub fn from_query(route: Route, query: &Query) -> Result<Self, RestError> {
        if route == Route::RunAsync {
            reject_unknown("query parameter", query.names())?;
        }
        let common = Self {
            entry_class: entry_class_of(route, query)?,
            program_args: program_args_of(route, query)?,
            parallelism: parallelism_of(route, query)?,
            allow_non_restored_state: allow_non_restored_state_of(route, query)?,
            savepoint_path: savepoint_path(route, query.get("savepointPath"))?,
            ..Self::default()
        };
        if route == Route::JarsRun {
            return Ok(common);
        }
        Ok(Self {
            flink_configuration: flink_configuration_of(query)?,
            job_id: job_id_of(query)?,
            restore_mode: restore_mode_of(query)?,
            trigger_id: owned(query.get("triggerId").map(str::trim)),
            jar_id: owned(query.trimmed("jarId").map(upload::jar_id)),
            packages: one_of([
                ("packages", list_of(query, "packages")?.map(trim_all)),
                ("classPaths", list_of(query, "classPaths")?.map(trim_all)),
            ])?,
            ..common
        })
    }
}

fn owned(text: Option<&str>) -> Option<String> {
    text.map(str::to_owned)
}

fn entry_class_of(route: Route, query: &Query) -> Result<Option<String>, RestError> {
    let (ours, flinks) = (query.trimmed("entryClass"), query.trimmed("entry-class"));
    match route {
        Route::JarsRun => Ok(owned(flinks.or(ours))),
        Route::RunAsync => Ok(owned(one_of([("entryClass", ours), ("entry-class", flinks)])?)),
    }
}

/// Parses the program arguments. On Flink's route, the list takes precedence over a command line.
fn program_args_of(route: Route, query: &Query) -> Result<Option<Vec<String>>, RestError> {
    let line = |name| query.non_empty(name).and_then(args::command_line);
    let list = query.non_empty("programArg").map(args::split_comma_list);
    if route == Route::JarsRun {
        return Ok(list.or_else(|| line("program-args")).or_else(|| line("programArgs")));
    }
    one_of([
        ("programArgsList", list_of(query, "programArgsList")?),
        ("programArg", list),
        ("programArgs", line("programArgs")),
        ("program-args", line("program-args")),
    ])
}

/// Parses a list, which is either comma-separated or JSON. Only JSON allows commas in the items.
fn list_of(query: &Query, name: &str) -> Result<Option<Vec<String>>, RestError> {
    match query.non_empty(name) {
        Some(text) if json_start(text).starts_with('[') => json_of(name, text, coerce::strings),
        text => Ok(text.map(args::split_comma_list)),
    }
}

fn flink_configuration_of(query: &Query) -> Result<Option<BTreeMap<String, String>>, RestError> {
    const NAME: &str = "flinkConfiguration";
    query.trimmed(NAME).map_or(Ok(None), |text| json_of(NAME, text, coerce::string_map))
}

/// Skips what may precede JSON that was read from a file: a byte order mark and white space.
fn json_start(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_start()
}

/// Parses a parameter whose value is JSON.
pub(crate) fn json_of<T>(
    name: &str,
    text: &str,
    coerce: fn(&Value) -> Result<Option<T>, Mismatch>,
) -> Result<Option<T>, RestError> {
    let bad = |reason: String| RestError::new(StatusCode::BAD_REQUEST, format!("{name}: {reason}"));
    let value = json::with_literal_numbers(json_start(text).as_bytes());
    let value = value.map_err(|error| bad(format!("invalid JSON: {error}")))?;
    coerce(&value)
        .map_err(|mismatch| bad(format!("expected {}, found {}", mismatch.expected, mismatch.found)))
}

/// Returns Flink's error on its route, and a more specific one on `/run-async`.
fn bad_parameter(route: Route, name: &str, expected: &str, found: &str) -> RestError {
    match route {
        Route::JarsRun => RestError::bad_query_parameter(name, found),
        Route::RunAsync => {
            RestError::new(StatusCode::BAD_REQUEST, format!("{name}: expected {expected}, found \"{found}\""))
        }
    }
}

fn parallelism_of(route: Route, query: &Query) -> Result<Option<i32>, RestError> {
    let Some(text) = query.trimmed("parallelism") else { return Ok(None) };
    match text.parse() {
        Ok(number) => Ok(Some(number)),
        Err(_) => Err(bad_parameter(route, "parallelism", "a whole number", text)),
    }
}

/// Parses `allowNonRestoredState`. On Flink's route, every value other than `true` is false.
fn allow_non_restored_state_of(route: Route, query: &Query) -> Result<Option<bool>, RestError> {
    let Some(text) = query.trimmed("allowNonRestoredState") else { return Ok(None) };
    match (text.to_ascii_lowercase().as_str(), route) {
        ("true", _) => Ok(Some(true)),
        ("false", _) | (_, Route::JarsRun) => Ok(Some(false)),
        (_, Route::RunAsync) => Err(bad_parameter(route, "allowNonRestoredState", "true or false", text)),
    }
}

fn job_id_of(query: &Query) -> Result<Option<String>, RestError> {
    let Some(text) = query.trimmed("jobId") else { return Ok(None) };
    job_id::parse(text).map(Some).ok_or_else(|| bad_job_id(text))
}

fn restore_mode_of(query: &Query) -> Result<Option<RestoreMode>, RestError> {
    let mode = |name: &'static str| {
        let Some(text) = query.trimmed(name) else { return Ok((name, None)) };
        let rejection = || RestError::new(StatusCode::BAD_REQUEST, bad_restore_mode(name, text));
        RestoreMode::parse(text).map(|mode| (name, Some(mode))).ok_or_else(rejection)
    };
    one_of([mode("claimMode")?, mode("restoreMode")?])
}
