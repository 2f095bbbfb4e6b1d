//! Merges the fields of a request's query and body, and has the rules that apply to both.

use flink_api::spelling::unknown_name;
use flink_api::{RestError, job_id};
use http::StatusCode;
use records::JobId;
use records::record::{RestoreMode, RunOptions, StatedRequest};

use super::startable;
use crate::error::bad_request;

/// The route whose parsing rules apply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// `POST /jars/:jarid/run`: ignores unknown fields and returns Flink's error messages.
    JarsRun,
    /// `POST /run-async`: accepts every field in the query and in the body, and rejects unknown ones.
    RunAsync,
}

/// The fields of a JSON body besides the [`RunOptions`]. On `/run-async` they are also query parameters, in which a list is
/// JSON or comma-separated, and an object is JSON.
pub(super) const BODY_FIELDS: &[&str] = &[
    "allowNonRestoredState",
    "claimMode",
    "classPaths",
    "entryClass",
    "flinkConfiguration",
    "jarId",
    "jobId",
    "packages",
    "parallelism",
    "programArgs",
    "programArgsList",
    "restoreMode",
    "savepointPath",
    "triggerId",
];

/// Flink's query parameter names for some of the fields. `/run-async` also accepts them in the body.
pub(super) const ALIASES: &[&str] = &["entry-class", "program-args", "programArg"];

/// What one or more parts of a request set.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Fields {
    /// The trigger id, not yet validated. Only on `/run-async`.
    pub trigger_id: Option<String>,
    /// The parallelism as it was sent, which can be Flink's -1. [`Self::checked`] moves it to `stated`.
    pub parallelism: Option<i32>,
    pub stated: StatedRequest,
    pub options: RunOptions,
}

impl Fields {
    /// Merges the fields of a query with those of a `body`. As in Flink, the body takes precedence, except that two trigger
    /// ids must be equal.
    pub(super) fn overridden_by(self, body: Self) -> Result<Self, RestError> {
        let options = self.options.overridden_by(body.options).map_err(|error| bad_request(error.text))?;
        if let (Some(one), Some(other)) = (&self.trigger_id, &body.trigger_id)
            && one != other
        {
            return Err(bad_request(format!(
                "triggerId is \"{one}\" in the query and \"{other}\" in the body; send one of them"
            )));
        }
        let (trigger_id, parallelism) =
            (body.trigger_id.or(self.trigger_id), body.parallelism.or(self.parallelism));
        let (query, body) = (self.stated, body.stated);
        let stated = StatedRequest {
            entry_class: body.entry_class.or(query.entry_class),
            program_args: body.program_args.or(query.program_args),
            job_id: body.job_id.or(query.job_id),
            allow_non_restored_state: body.allow_non_restored_state.or(query.allow_non_restored_state),
            savepoint_path: body.savepoint_path.or(query.savepoint_path),
            restore_mode: body.restore_mode.or(query.restore_mode),
            flink_configuration: body.flink_configuration.or(query.flink_configuration),
            jar_id: body.jar_id.or(query.jar_id),
            packages: body.packages.or(query.packages),
            ..StatedRequest::default()
        };
        Ok(Self { trigger_id, parallelism, stated, options })
    }

    /// Validates the merged fields. A parallelism of -1 is Flink's "use the default" and becomes `None`.
    pub(super) fn checked(mut self, route: Route) -> Result<Self, RestError> {
        let reject = |reason: String| match route {
            Route::RunAsync => bad_request(reason),
            Route::JarsRun => RestError::handler(StatusCode::BAD_REQUEST, "Could not execute application.")
                .caused_by(&reason),
        };
        self.stated.parallelism = match self.parallelism.take() {
            None | Some(-1) => None,
            Some(count @ 1..) => Some(count.cast_unsigned()),
            Some(found) => {
                return Err(reject(format!(
                    "parallelism must be at least 1, found {found}; omit it to use the default"
                )));
            }
        };
        startable::check(&self.stated).map_err(reject)?;
        Ok(self)
    }
}

/// Returns the names of all fields of a body, in alphabetical order.
pub(super) fn known_names() -> Vec<&'static str> {
    let options = RunOptions::definitions().iter().map(|option| option.name.as_str());
    let mut names: Vec<_> = options.chain(BODY_FIELDS.iter().copied()).collect();
    names.sort_unstable();
    names
}

/// Rejects the first name that `/run-async` does not know. `kind` says whether it is a field or a query parameter.
pub(super) fn reject_unknown<'a>(
    kind: &str,
    mut given: impl Iterator<Item = &'a str>,
) -> Result<(), RestError> {
    let known = known_names();
    match given.find(|name| !known.contains(name) && !ALIASES.contains(name)) {
        Some(name) => Err(bad_request(unknown_name(kind, name, &known))),
        None => Ok(()),
    }
}

/// Flink ignores an empty path. `/run-async` rejects it: it comes from an unset variable, and the job would lose its state.
pub(super) fn savepoint_path(route: Route, text: Option<&str>) -> Result<Option<String>, RestError> {
    match text.map(str::trim) {
        Some("") if route == Route::RunAsync => Err(bad_request(
            "savepointPath is empty; name a savepoint, or omit the field to start without state",
        )),
        path => Ok(path.filter(|path| !path.is_empty()).map(str::to_owned)),
    }
}

/// Returns the value of a field that has several names. Fails if two of them have different values.
pub(super) fn one_of<T: PartialEq, const N: usize>(
    named: [(&str, Option<T>); N],
) -> Result<Option<T>, RestError> {
    let mut found: Option<(&str, T)> = None;
    for (name, value) in named {
        match (&found, value) {
            (Some((first, stated)), Some(value)) if *stated != value => {
                return Err(bad_request(format!(
                    "{first} and {name} set the same field to different values; send one of them"
                )));
            }
            (None, Some(value)) => found = Some((name, value)),
            _ => {}
        }
    }
    Ok(found.map(|(_, value)| value))
}

pub(super) fn trim_all(names: Vec<String>) -> Vec<String> {
    names.iter().map(|name| name.trim().to_owned()).collect()
}

/// Parses the value of `name`, which is `restoreMode` or its alias.
pub(super) fn parse_restore_mode(name: &str, text: &str) -> Result<RestoreMode, String> {
    match text {
        "CLAIM" => Ok(RestoreMode::Claim),
        "NO_CLAIM" => Ok(RestoreMode::NoClaim),
        "LEGACY" => Ok(RestoreMode::Legacy),
        _ => Err(format!("{name}: expected CLAIM, NO_CLAIM or LEGACY, found \"{text}\"")),
    }
}

pub(super) fn parse_job_id(route: Route, text: &str) -> Result<JobId, RestError> {
    match (job_id::parse(text), route) {
        (Some(id), _) => id.parse().map_err(|error: records::Rejection| bad_request(error.text)),
        (None, Route::JarsRun) => Err(bad_body(route, &job_id::parse_failure(text))),
        (None, Route::RunAsync) => {
            Err(bad_request(format!("jobId: expected 32 hexadecimal digits, found \"{text}\"")))
        }
    }
}

/// Returns the error for a malformed body, which has Flink's wording on Flink's route.
pub(super) fn bad_body(route: Route, reason: &str) -> RestError {
    match route {
        Route::JarsRun => RestError::bad_format("JarRunRequestBody").caused_by(reason),
        Route::RunAsync => bad_request(reason),
    }
}
