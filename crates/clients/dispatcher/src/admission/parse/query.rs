//! Reads the fields of a run request from a query string, or from the text parts of a form. They are those of the JSON body.

use std::collections::BTreeMap;

use flink_api::coerce::{self, Mismatch};
use flink_api::query::Query;
use flink_api::{RestError, args, json, upload};
use records::record::{Labels, RestoreMode, StatedRequest};
use serde_json::Value;

use super::fields::{
    Fields, Route, one_of, parse_job_id, parse_restore_mode, reject_unknown, savepoint_path, trim_all,
};
use super::options;
use crate::error::bad_request;

/// Parses decoded query parameters. Only `label` may be repeated with different values.
pub(super) fn read(route: Route, pairs: Vec<(String, String)>) -> Result<Fields, RestError> {
    let (labels, others): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(name, _)| name == "label");
    let labels: Vec<_> = labels.into_iter().map(|(_, item)| item).collect();
    let query = &Query::of_pairs(others)?;
    if route == Route::RunAsync {
        reject_unknown("query parameter", query.names())?;
    }

    let mut stated = StatedRequest {
        entry_class: entry_class_of(route, query)?,
        program_args: program_args_of(route, query)?,
        ..StatedRequest::default()
    };
    let parallelism = parallelism_of(route, query)?;
    stated.allow_non_restored_state = allow_non_restored_state_of(route, query)?;
    stated.savepoint_path = savepoint_path(route, query.get("savepointPath"))?;
    let mut trigger_id = None;
    if route == Route::RunAsync {
        stated.flink_configuration = map_of(query, "flinkConfiguration")?;
        stated.job_id = query.trimmed("jobId").map(|text| parse_job_id(route, text)).transpose()?;
        stated.restore_mode = restore_mode_of(query)?;
        trigger_id = owned(query.get("triggerId").map(str::trim));
        stated.jar_id = owned(query.trimmed("jarId").map(upload::jar_id));
        stated.packages = one_of([
            ("packages", list_of(query, "packages")?.map(trim_all)),
            ("classPaths", list_of(query, "classPaths")?.map(trim_all)),
        ])?;
    }
    let options = options::read(labels_of(query, &labels)?, &|name| query.trimmed(name).map(Value::from))?;
    Ok(Fields { trigger_id, parallelism, stated, options })
}

/// Joins the `KEY=VALUE` items of the parameter `label` with the JSON object of the parameter `labels`.
fn labels_of(query: &Query, items: &[String]) -> Result<BTreeMap<String, String>, RestError> {
    let single = Labels::parse(items).map_err(|error| bad_request(error.text))?;
    let object = map_of(query, "labels")?.unwrap_or_default();
    let labels = Labels::new(single.as_map().iter().chain(&object));
    labels.map(Into::into).map_err(|error| bad_request(error.text))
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
        Some(text) if text.trim_start().starts_with('[') => json_of(name, text, coerce::strings),
        text => Ok(text.map(args::split_comma_list)),
    }
}

/// Parses a parameter whose value is a JSON object.
fn map_of(query: &Query, name: &str) -> Result<Option<BTreeMap<String, String>>, RestError> {
    query.trimmed(name).map_or(Ok(None), |text| json_of(name, text, coerce::string_map))
}

/// Parses a parameter whose value is JSON.
fn json_of<T>(
    name: &str,
    text: &str,
    coerce: fn(&Value) -> Result<Option<T>, Mismatch>,
) -> Result<Option<T>, RestError> {
    let bad = |reason: String| bad_request(format!("{name}: {reason}"));
    let value = json::with_literal_numbers(text.trim_start().as_bytes());
    let value = value.map_err(|error| bad(format!("invalid JSON: {error}")))?;
    coerce(&value)
        .map_err(|mismatch| bad(format!("expected {}, found {}", mismatch.expected, mismatch.found)))
}

/// Returns Flink's error on its route, and a more specific one on `/run-async`.
fn bad_parameter(route: Route, name: &str, expected: &str, found: &str) -> RestError {
    match route {
        Route::JarsRun => RestError::bad_query_parameter(name, found),
        Route::RunAsync => bad_request(format!("{name}: expected {expected}, found \"{found}\"")),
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

fn restore_mode_of(query: &Query) -> Result<Option<RestoreMode>, RestError> {
    let mode = |name: &'static str| {
        let mode = query.trimmed(name).map(|text| parse_restore_mode(name, text)).transpose();
        mode.map(|mode| (name, mode)).map_err(bad_request)
    };
    one_of([mode("claimMode")?, mode("restoreMode")?])
}
