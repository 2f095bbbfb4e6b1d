//! Parses and validates the run requests of `/jars/:jarid/run` and `/run-async`.
//!
//! A request holds only the fields that the client set. Defaults are applied later, so that a retry can be compared
//! field by field. The body takes precedence over the query, as in Flink. Unknown fields are ignored on Flink's route
//! and rejected on `/run-async`.

use std::collections::BTreeMap;

use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::coerce::{self, Mismatch};
use crate::error::RestError;
use crate::{args, job_id, json, startable, upload};

/// The route whose parsing rules apply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// `POST /jars/:jarid/run`: ignores unknown fields and returns Flink's error messages.
    JarsRun,
    /// `POST /run-async`: accepts every field in the query and in the body, and rejects unknown ones.
    RunAsync,
}

/// Determines who owns the savepoint that a job is restored from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RestoreMode {
    /// The job takes ownership and may delete the savepoint.
    Claim,
    /// The user keeps ownership.
    NoClaim,
    /// The behavior of Flink before 1.15.
    Legacy,
}

impl RestoreMode {
    /// Returns Flink's name for the mode.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Claim => "CLAIM",
            Self::NoClaim => "NO_CLAIM",
            Self::Legacy => "LEGACY",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::Claim, Self::NoClaim, Self::Legacy].into_iter().find(|mode| mode.as_str() == text)
    }
}

/// The fields of a run request. A field that the client did not set is `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunRequest {
    /// The class whose main() is run.
    pub entry_class: Option<String>,
    /// The arguments of main().
    pub program_args: Option<Vec<String>>,
    /// The job's default parallelism. Positive after [`Self::checked`].
    pub parallelism: Option<i32>,
    /// The requested job id, as 32 lower-case hexadecimal digits.
    pub job_id: Option<String>,
    /// Whether to skip savepoint state that the job cannot restore.
    pub allow_non_restored_state: Option<bool>,
    /// The savepoint to restore from.
    pub savepoint_path: Option<String>,
    /// The ownership mode of that savepoint.
    pub restore_mode: Option<RestoreMode>,
    /// The job's configuration.
    pub flink_configuration: Option<BTreeMap<String, String>>,
    /// The idempotency key, not yet validated. Only on `/run-async`.
    pub trigger_id: Option<String>,
    /// The id of an uploaded JAR. Only on `/run-async`.
    pub jar_id: Option<String>,
    /// Additional packages for the class path, as `NAME:VERSION`, from `packages` or `classPaths`. Only on
    /// `/run-async`.
    pub packages: Option<Vec<String>>,
}

/// The fields of a JSON body. On `/run-async` they are also query parameters, in which a list is JSON or
/// comma-separated, and an object is JSON.
pub const BODY_FIELDS: &[&str] = &[
    "allowNonRestoredState",
    "claimMode",
    "classPaths",
    "cpus",
    "entryClass",
    "files",
    "flinkConfiguration",
    "flinkVersion",
    "jarId",
    "jobId",
    "labels",
    "memory",
    "mode",
    "packages",
    "parallelism",
    "priority",
    "programArgs",
    "programArgsList",
    "require",
    "restoreMode",
    "savepointPath",
    "secretEnv",
    "secretFiles",
    "standby",
    "timeLimit",
    "triggerId",
];

/// Flink's query parameter names for some of the fields. `/run-async` also accepts them in the body.
pub(crate) const ALIASES: &[&str] = &["entry-class", "program-args", "programArg"];

/// The keys of `flinkConfiguration` that name a savepoint: since Flink 1.20, and before it.
pub const SAVEPOINT_KEYS: [&str; 2] = ["execution.state-recovery.path", "execution.savepoint.path"];

impl RunRequest {
    /// Parses a JSON body. An empty body sets no field.
    pub fn from_body(route: Route, body: &[u8]) -> Result<Self, RestError> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self::default());
        }
        let not_json = |error| bad_body(route, &format!("the body is not JSON: {error}"));
        let Value::Object(fields) = serde_json::from_slice(body).map_err(not_json)? else {
            return Err(bad_body(route, "the body must be a JSON object"));
        };
        if route == Route::RunAsync {
            reject_unknown("field", fields.keys().map(String::as_str))?;
        }
        let literal = json::with_literal_numbers(body).map_err(not_json)?;
        let reader = BodyReader { route, fields: &literal };
        let numeric = BodyReader { route, fields: &Value::Object(fields) };
        let request = Self {
            entry_class: reader.entry_class()?,
            program_args: reader.program_args()?,
            parallelism: numeric.read("parallelism", coerce::integer)?,
            job_id: reader.job_id()?,
            allow_non_restored_state: numeric.read("allowNonRestoredState", coerce::boolean)?,
            savepoint_path: savepoint_path(route, reader.read("savepointPath", coerce::string)?.as_deref())?,
            restore_mode: reader.restore_mode()?,
            flink_configuration: reader.read("flinkConfiguration", coerce::string_map)?,
            ..Self::default()
        };
        if route == Route::JarsRun {
            return Ok(request);
        }
        Ok(Self {
            trigger_id: reader.read("triggerId", coerce::string)?.map(|id| id.trim().into()),
            jar_id: reader.trimmed("jarId")?.map(|id| upload::jar_id(&id).into()),
            packages: one_of([
                ("packages", reader.read("packages", coerce::strings)?.map(trim_all)),
                ("classPaths", reader.read("classPaths", coerce::strings)?.map(trim_all)),
            ])?,
            ..request
        })
    }

    /// Merges the query and the body. The body takes precedence, except that two trigger ids must be equal.
    pub fn merge(query: Self, body: Self) -> Result<Self, RestError> {
        if let (Some(one), Some(other)) = (&query.trigger_id, &body.trigger_id)
            && one != other
        {
            return Err(RestError::new(
                StatusCode::BAD_REQUEST,
                format!("triggerId is \"{one}\" in the query and \"{other}\" in the body; send one of them"),
            ));
        }
        Ok(Self {
            entry_class: body.entry_class.or(query.entry_class),
            program_args: body.program_args.or(query.program_args),
            parallelism: body.parallelism.or(query.parallelism),
            job_id: body.job_id.or(query.job_id),
            allow_non_restored_state: body.allow_non_restored_state.or(query.allow_non_restored_state),
            savepoint_path: body.savepoint_path.or(query.savepoint_path),
            restore_mode: body.restore_mode.or(query.restore_mode),
            flink_configuration: body.flink_configuration.or(query.flink_configuration),
            trigger_id: body.trigger_id.or(query.trigger_id),
            jar_id: body.jar_id.or(query.jar_id),
            packages: body.packages.or(query.packages),
        })
    }

    /// Validates the merged request. A parallelism of -1 is Flink's "use the default" and becomes `None`.
    pub fn checked(mut self, route: Route) -> Result<Self, RestError> {
        if self.parallelism == Some(-1) {
            self.parallelism = None;
        }
        let is_positive = self.parallelism.is_none_or(|p| p > 0);
        let checked = if is_positive {
            startable::check(&self)
        } else {
            let found = self.parallelism.unwrap_or_default();
            Err(format!("parallelism must be at least 1, found {found}; omit it to use the default"))
        };
        match (checked, route) {
            (Ok(()), _) => Ok(self),
            (Err(reason), Route::RunAsync) => Err(RestError::new(StatusCode::BAD_REQUEST, reason)),
            (Err(reason), Route::JarsRun) => {
                let rejection = RestError::handler(StatusCode::BAD_REQUEST, "Could not execute application.");
                Err(rejection.caused_by(&reason))
            }
        }
    }
}

struct BodyReader<'a> {
    route: Route,
    fields: &'a Value,
}

impl BodyReader<'_> {
    fn read<T>(
        &self,
        name: &str,
        coerce: fn(&Value) -> Result<Option<T>, Mismatch>,
    ) -> Result<Option<T>, RestError> {
        let Some(value) = self.fields.get(name) else { return Ok(None) };
        coerce(value).map_err(|mismatch| {
            let Mismatch { expected, found } = mismatch;
            bad_body(self.route, &format!("{name}: expected {expected}, found {found}"))
        })
    }

    /// Reads a string. As in Flink, an empty one counts as absent.
    fn string(&self, name: &str) -> Result<Option<String>, RestError> {
        Ok(self.read(name, coerce::string)?.filter(|text| !text.is_empty()))
    }

    /// Reads a name or path, and removes the white space around it.
    fn trimmed(&self, name: &str) -> Result<Option<String>, RestError> {
        Ok(self.string(name)?.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()))
    }

    fn entry_class(&self) -> Result<Option<String>, RestError> {
        let stated = self.trimmed("entryClass")?;
        if self.route == Route::JarsRun {
            return Ok(stated);
        }
        one_of([("entryClass", stated), ("entry-class", self.trimmed("entry-class")?)])
    }

    fn program_args(&self) -> Result<Option<Vec<String>>, RestError> {
        let line = |name| Ok::<_, RestError>(self.string(name)?.as_deref().and_then(args::command_line));
        let list = self.read("programArgsList", coerce::strings)?;
        if self.route == Route::RunAsync {
            return one_of([
                ("programArgsList", list),
                ("programArgs", line("programArgs")?),
                ("program-args", line("program-args")?),
                ("programArg", self.string("programArg")?.as_deref().map(args::split_comma_list)),
            ]);
        }
        match (line("programArgs")?, list) {
            (Some(_), Some(_)) => Err(RestError::handler(
                StatusCode::BAD_REQUEST,
                "Confusing request: programArgs and programArgsList are specified, please, use only \
                 programArgsList.",
            )),
            (line, list) => Ok(line.or(list)),
        }
    }

    fn job_id(&self) -> Result<Option<String>, RestError> {
        let Some(text) = self.read("jobId", coerce::string)? else { return Ok(None) };
        let text = text.trim();
        if text.is_empty() && self.route == Route::RunAsync {
            return Ok(None);
        }
        match job_id::parse(text) {
            Some(id) => Ok(Some(id)),
            None if self.route == Route::JarsRun => {
                Err(RestError::bad_format("JarRunRequestBody").caused_by(&job_id::parse_failure(text)))
            }
            None => Err(bad_job_id(text)),
        }
    }

    fn restore_mode(&self) -> Result<Option<RestoreMode>, RestError> {
        let mode = |name: &'static str| {
            let Some(text) = self.trimmed(name)? else { return Ok((name, None)) };
            match RestoreMode::parse(&text) {
                Some(mode) => Ok((name, Some(mode))),
                None => Err(bad_body(self.route, &bad_restore_mode(name, &text))),
            }
        };
        let claim_mode = mode("claimMode")?;
        if self.route == Route::JarsRun && claim_mode.1.is_some() {
            return Ok(claim_mode.1);
        }
        one_of([claim_mode, mode("restoreMode")?])
    }
}

/// Flink ignores an empty path. `/run-async` rejects it: it comes from an unset variable, and the job would lose its state.
pub(crate) fn savepoint_path(route: Route, text: Option<&str>) -> Result<Option<String>, RestError> {
    match text.map(str::trim) {
        Some("") if route == Route::RunAsync => Err(RestError::new(
            StatusCode::BAD_REQUEST,
            "savepointPath is empty; name a savepoint, or omit the field to start without state",
        )),
        path => Ok(path.filter(|path| !path.is_empty()).map(str::to_owned)),
    }
}

/// Returns the value of a field that has several names. Fails if two of them have different values.
pub(crate) fn one_of<T: PartialEq, const N: usize>(
    named: [(&str, Option<T>); N],
) -> Result<Option<T>, RestError> {
    let mut found: Option<(&str, T)> = None;
    for (name, value) in named {
        match (&found, value) {
            (Some((first, stated)), Some(value)) if *stated != value => {
                return Err(RestError::new(
                    StatusCode::BAD_REQUEST,
                    format!("{first} and {name} set the same field to different values; send one of them"),
                ));
            }
            (None, Some(value)) => found = Some((name, value)),
            _ => {}
        }
    }
    Ok(found.map(|(_, value)| value))
}

pub(crate) fn trim_all(names: Vec<String>) -> Vec<String> {
    names.iter().map(|name| name.trim().to_owned()).collect()
}

pub(crate) fn bad_restore_mode(name: &str, text: &str) -> String {
    format!("{name}: expected CLAIM, NO_CLAIM or LEGACY, found \"{text}\"")
}

pub(crate) fn bad_job_id(text: &str) -> RestError {
    RestError::new(
        StatusCode::BAD_REQUEST,
        format!("jobId: expected 32 hexadecimal digits, found \"{text}\""),
    )
}

pub(crate) fn bad_body(route: Route, reason: &str) -> RestError {
    match route {
        Route::JarsRun => RestError::bad_format("JarRunRequestBody").caused_by(reason),
        Route::RunAsync => RestError::new(StatusCode::BAD_REQUEST, reason),
    }
}

pub(crate) fn reject_unknown<'a>(
    kind: &str,
    mut given: impl Iterator<Item = &'a str>,
) -> Result<(), RestError> {
    let Some(name) = given.find(|name| !BODY_FIELDS.contains(name) && !ALIASES.contains(name)) else {
        return Ok(());
    };
    Err(RestError::new(StatusCode::BAD_REQUEST, unknown_name(kind, name, BODY_FIELDS)))
}

/// How much of an unknown name is compared and shown. A request can have one of a megabyte.
const NAME_CHARS: usize = 100;

/// Returns the error for a field or a parameter (`kind`) that is not `known`.
pub fn unknown_name(kind: &str, name: &str, known: &[&str]) -> String {
    let mut shown: String = name.chars().take(NAME_CHARS).collect();
    if shown.len() < name.len() {
        shown += "...";
    }
    format!("unknown {kind} {shown:?}; did you mean {:?}?", nearest(name, known))
}

/// Returns the known name that is most similar to `name`.
pub fn nearest<'a>(name: &str, known: &[&'a str]) -> &'a str {
    let name: String = name.chars().take(NAME_CHARS).map(|c| c.to_ascii_lowercase()).collect();
    let likeness = |candidate: &str| strsim::jaro_winkler(&name, &candidate.to_ascii_lowercase());
    known.iter().copied().max_by(|a, b| likeness(a).total_cmp(&likeness(b))).unwrap_or_default()
}

#[cfg(test)]
#[path = "run_request_tests.rs"]
mod tests;
