//! Reads the fields of a run request from a JSON body.

use flink_api::coerce::{self, Mismatch};
use flink_api::{RestError, args, json, upload};
use http::StatusCode;
use records::JobId;
use records::record::{RestoreMode, StatedRequest};
use serde_json::Value;

use super::fields::{
    Fields, Route, bad_body, one_of, parse_job_id, parse_restore_mode, reject_unknown, savepoint_path,
    trim_all,
};
use super::options;
use crate::error::bad_request;

/// Parses a JSON body. An empty body sets no field.
pub(super) fn read(route: Route, body: &[u8]) -> Result<Fields, RestError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Fields::default());
    }
    let not_json = |error| bad_body(route, &format!("the body is not JSON: {error}"));
    let Value::Object(object) = serde_json::from_slice(body).map_err(not_json)? else {
        return Err(bad_body(route, "the body must be a JSON object"));
    };
    if route == Route::RunAsync {
        reject_unknown("field", object.keys().map(String::as_str))?;
    }
    let literal = json::with_literal_numbers(body).map_err(not_json)?;
    let reader = BodyReader { route, fields: &literal };
    let numeric = BodyReader { route, fields: &Value::Object(object) };

    let mut stated = StatedRequest {
        entry_class: reader.entry_class()?,
        program_args: reader.program_args()?,
        ..StatedRequest::default()
    };
    let parallelism = numeric.read("parallelism", coerce::integer)?;
    stated.job_id = reader.job_id()?;
    stated.allow_non_restored_state = numeric.read("allowNonRestoredState", coerce::boolean)?;
    stated.savepoint_path = savepoint_path(route, reader.read("savepointPath", coerce::string)?.as_deref())?;
    stated.restore_mode = reader.restore_mode()?;
    stated.flink_configuration = reader.read("flinkConfiguration", coerce::string_map)?;
    let mut trigger_id = None;
    if route == Route::RunAsync {
        trigger_id = reader.read("triggerId", coerce::string)?.map(|id| id.trim().to_owned());
        stated.jar_id = reader.trimmed("jarId")?.map(|id| upload::jar_id(&id).into());
        stated.packages = one_of([
            ("packages", reader.read("packages", coerce::strings)?.map(trim_all)),
            ("classPaths", reader.read("classPaths", coerce::strings)?.map(trim_all)),
        ])?;
    }
    let labels = reader.read("labels", coerce::string_map)?.unwrap_or_default();
    let options = options::read(labels, &|name| numeric.fields.get(name).cloned())?;
    let options = options.validated().map_err(|error| bad_request(error.text))?;
    Ok(Fields { trigger_id, parallelism, stated, options })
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

    fn job_id(&self) -> Result<Option<JobId>, RestError> {
        let Some(text) = self.read("jobId", coerce::string)? else { return Ok(None) };
        let text = text.trim();
        if text.is_empty() && self.route == Route::RunAsync {
            return Ok(None);
        }
        parse_job_id(self.route, text).map(Some)
    }

    fn restore_mode(&self) -> Result<Option<RestoreMode>, RestError> {
        let mode = |name: &'static str| {
            let mode = self.trimmed(name)?.map(|text| parse_restore_mode(name, &text)).transpose();
            mode.map(|mode| (name, mode)).map_err(|reason| bad_body(self.route, &reason))
        };
        let claim_mode = mode("claimMode")?;
        if self.route == Route::JarsRun && claim_mode.1.is_some() {
            return Ok(claim_mode.1);
        }
        one_of([claim_mode, mode("restoreMode")?])
    }
}
