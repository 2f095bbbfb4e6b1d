//! Parses the fields of a run request, including its options, from a query, a form or a JSON body.

use std::fmt::Display;

use flink_api::{RestError, Route, RunRequest, coerce, labels};
use records::Rejection;
use records::record::{Labels, RunOptions};
use serde_json::Value;
use syntax::duration;

use crate::error::bad_request;

/// The fields that one or more parts of a request set.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    request: RunRequest,
    options: RunOptions,
}

impl Fields {
    /// Parses the parameters of a query, or the text parts of a form.
    pub(crate) fn of_pairs(route: Route, pairs: Vec<(String, String)>) -> Result<Self, RestError> {
        let (items, query) = labels::split_query(pairs)?;
        let (request, mut options) = (RunRequest::from_query(route, &query)?, RunOptions::default());
        let (single, object) = (Labels::parse(&items).map_err(invalid)?, labels::from_query(&query)?);
        options.labels = Labels::new(single.as_map().iter().chain(&object)).map_err(invalid)?.into();
        read_options(&mut options, |name| query.trimmed(name).map(Value::from))?;
        Ok(Self { request, options })
    }

    /// Parses a JSON body.
    pub(crate) fn of_body(route: Route, body: &[u8]) -> Result<Self, RestError> {
        let request = RunRequest::from_body(route, body)?;
        let mut options = RunOptions { labels: labels::from_body(route, body)?, ..RunOptions::default() };
        // An empty body is accepted, but is not JSON.
        let fields: Value = serde_json::from_slice(body).unwrap_or_default();
        read_options(&mut options, |name| fields.get(name).cloned())?;
        Ok(Self { request, options: options.validated().map_err(invalid)? })
    }

    /// Merges `body` into the fields of a query. It takes precedence field by field, and in a map key by key.
    pub(crate) fn merge(self, body: Self) -> Result<Self, RestError> {
        let mut options = self.options;
        options.labels.extend(body.options.labels);
        options.require.extend(body.options.require);
        options.secret_env.extend(body.options.secret_env);
        options.secret_files.extend(body.options.secret_files);
        options.memory = body.options.memory.or(options.memory);
        options.cpus = body.options.cpus.or(options.cpus);
        options.time_limit = body.options.time_limit.or(options.time_limit);
        options.priority = body.options.priority.or(options.priority);
        options.mode = body.options.mode.or(options.mode);
        options.flink_version = body.options.flink_version.or(options.flink_version);
        options.standby = body.options.standby.or(options.standby);
        if !body.options.files.is_empty() {
            options.files = body.options.files;
        }
        let options = options.validated().map_err(invalid)?;
        Ok(Self { request: RunRequest::merge(self.request, body.request)?, options })
    }

    /// Validates the merged request.
    pub(crate) fn checked(self, route: Route) -> Result<(RunRequest, RunOptions), RestError> {
        Ok((self.request.checked(route)?, self.options))
    }
}

/// Reads the options besides the labels. A value may be text in any of them, as in a query.
fn read_options(options: &mut RunOptions, value_of: impl Fn(&str) -> Option<Value>) -> Result<(), RestError> {
    let mismatch = |name: &str, it: coerce::Mismatch| {
        bad_request(format!("{name}: expected {}, found {}", it.expected, it.found))
    };
    let text = |name: &str| {
        let text = coerce::string(&value_of(name).unwrap_or_default()).map_err(|it| mismatch(name, it))?;
        Ok::<_, RestError>(text.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()))
    };
    let map = |name: &str| {
        let value = value_of(name).unwrap_or_default();
        let parsed =
            value.as_str().and_then(|text| serde_json::from_str(text.trim_start_matches('\u{feff}')).ok());
        coerce::string_map(parsed.as_ref().unwrap_or(&value))
            .map(Option::unwrap_or_default)
            .map_err(|it| mismatch(name, it))
    };
    options.memory = parse("memory", text("memory")?, str::parse)?;
    options.cpus = parse("cpus", text("cpus")?, str::parse)?;
    options.time_limit =
        parse("timeLimit", text("timeLimit")?, |text| duration::parse(text).map(Into::into))?;
    options.priority = parse("priority", text("priority")?, |text| {
        text.parse().or(Err("expected a whole number from 1 to 100"))
    })?;
    options.standby =
        parse("standby", text("standby")?, |text| text.parse().or(Err("expected a whole number")))?;
    options.mode = parse("mode", text("mode")?, str::parse)?;
    // As a JSON number, 1.20 would be 1.2.
    if value_of("flinkVersion").is_some_and(|value| value.is_number()) {
        return Err(bad_request("flinkVersion: expected text such as \"1.20\", found a number"));
    }
    let files = match value_of("files").unwrap_or_default() {
        Value::String(text) if text.starts_with('[') => serde_json::from_str(&text).unwrap_or(text.into()),
        Value::String(text) => text.split(',').map(str::trim).collect(),
        other => other,
    };
    options.files = coerce::strings(&files).map_err(|it| mismatch("files", it))?.unwrap_or_default();
    options.flink_version = text("flinkVersion")?;
    (options.require, options.secret_env, options.secret_files) =
        (map("require")?, map("secretEnv")?, map("secretFiles")?);
    Ok(())
}

fn parse<T, E: Display>(
    name: &str,
    text: Option<String>,
    parser: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, RestError> {
    text.as_deref().map(parser).transpose().map_err(|error| bad_request(format!("{name}: {error}")))
}

fn invalid(rejection: Rejection) -> RestError {
    bad_request(rejection.text)
}
