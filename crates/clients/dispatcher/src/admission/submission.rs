//! Parses a run submission from the query, the headers and a JSON or multipart body.

use axum::extract::Request;
use client_runtime::body::{Spool, SpooledFile, form_error, is_multipart};
use flink_api::{RestError, RestoreMode, Route, RunRequest, query, upload};
use http::HeaderMap;
use records::TriggerId;
use records::ownership::Actor;
use records::record::{RestoreMode as RecordedRestoreMode, RunOptions, StatedRequest};
use server_runtime::Form;

use crate::admission::fields::Fields;
use crate::admission::script::spool_program;
use crate::body::{json_body, text_part};
use crate::error::bad_request;
use crate::limits::MAX_PARTS;
use crate::params::actor_of;

/// The header that can carry the trigger id.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// A parsed run submission.
#[derive(Debug)]
pub(crate) struct Submission {
    /// The trigger id, or `None` if the server must generate one.
    pub trigger: Option<TriggerId>,
    /// The fields that the client set, without the JAR's digest.
    pub stated: StatedRequest,
    /// The JAR that is attached to the request.
    pub jar: Option<SpooledFile>,
}

/// A submission with everything else that its admission depends on.
#[derive(Debug)]
pub(crate) struct AdmissionRequest {
    pub submission: Submission,
    pub options: RunOptions,
    pub actor: Actor,
    /// True for the internal run of `POST /jars/:jarid/run`, which is not listed.
    pub hidden: bool,
}

impl AdmissionRequest {
    /// Reads a request to `/run-async`.
    pub(crate) async fn of_run_async(spool: &Spool, request: Request) -> Result<Self, RestError> {
        let actor = actor_of(&request);
        let query = Fields::of_pairs(Route::RunAsync, query::pairs(request.uri().query())?)?;
        let header = idempotency_key(request.headers())?;
        let (body, jar) = if is_multipart(&request) {
            let parts = Parts::read(spool, request).await?;
            let json =
                parts.json.map(|text| Fields::of_body(Route::RunAsync, text.as_bytes())).transpose()?;
            (Fields::of_pairs(Route::RunAsync, parts.pairs)?.merge(json.unwrap_or_default())?, parts.jar)
        } else {
            (Fields::of_body(Route::RunAsync, &json_body(request).await?)?, None)
        };
        let (request, options) = query.merge(body)?.checked(Route::RunAsync)?;
        let trigger = trigger_of(request.trigger_id.as_deref(), header.as_deref())?;
        check_one_jar(jar.as_ref(), &request)?;
        let submission = Submission { trigger, stated: stated_of(request)?, jar };
        Ok(Self { submission, options, actor, hidden: false })
    }
}

/// Fails unless the request has an attached JAR, the id of one, or a class and the packages in which to find it.
pub(crate) fn check_one_jar(jar: Option<&SpooledFile>, request: &RunRequest) -> Result<(), RestError> {
    let has_packages = request.packages.as_ref().is_some_and(|packages| !packages.is_empty());
    match (jar, &request.jar_id) {
        (Some(_), Some(_)) => {
            Err(bad_request("the request has both an attached JAR and a jarId; send one of them"))
        }
        (None, None) if request.entry_class.is_none() || !has_packages => Err(bad_request(
            "the request has neither an attached JAR nor a jarId; upload a JAR with POST /jars/upload \
             and set jarId, attach it as multipart/form-data, or set entryClass and the packages that have it",
        )),
        _ => Ok(()),
    }
}

/// The parts of a multipart body.
#[derive(Default)]
pub(crate) struct Parts {
    /// The part `request`.
    pub json: Option<String>,
    /// The other text parts.
    pub pairs: Vec<(String, String)>,
    /// The one file, whatever its field name.
    pub jar: Option<SpooledFile>,
}

impl Parts {
    pub(crate) async fn read(spool: &Spool, request: Request) -> Result<Self, RestError> {
        spool.check_declared(request.headers())?;
        let (mut form, mut parts, mut seen) =
            (Form::of(request).await.map_err(form_error)?, Self::default(), 0);
        while let Some(part) = form.next_part().await.map_err(form_error)? {
            seen += 1;
            if seen > MAX_PARTS {
                return Err(bad_request(format!("the form has more than {MAX_PARTS} parts")));
            }
            let name = part.name().unwrap_or_default().to_owned();
            let file_name = part.file_name().map(|name| upload::base_name(name).to_owned());
            match file_name {
                _ if name == "request" && parts.json.is_some() => {
                    return Err(bad_request("two parts named request were sent; send one"));
                }
                _ if name == "request" => parts.json = Some(text_part(part).await?),
                Some(_) if parts.jar.is_some() => {
                    return Err(bad_request("two files were sent; send exactly one JAR"));
                }
                Some(file_name) => parts.jar = Some(spool_program(spool, file_name, part).await?),
                None => parts.pairs.push((name, text_part(part).await?)),
            }
        }
        Ok(parts)
    }
}

/// Returns the `Idempotency-Key` header, without the quotes that the standard puts around it.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, RestError> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.any(|other| other != value) {
        return Err(bad_request("the request has two different Idempotency-Key headers"));
    }
    let text = value
        .to_str()
        .map_err(|_| bad_request("Idempotency-Key: expected 1 to 64 visible ASCII characters"))?
        .trim();
    let bare = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    Ok(Some(bare.to_owned()))
}

fn trigger_of(stated: Option<&str>, header: Option<&str>) -> Result<Option<TriggerId>, RestError> {
    if let (Some(stated), Some(header)) = (stated, header)
        && stated != header
    {
        return Err(bad_request(format!(
            "triggerId is \"{stated}\" in the request and \"{header}\" in the Idempotency-Key header; send one of them"
        )));
    }
    stated.or(header).map(parse_trigger).transpose()
}

/// Parses a trigger id. It must be safe in a path, so no segment may be `.` or `..`.
pub(crate) fn parse_trigger(text: &str) -> Result<TriggerId, RestError> {
    let trigger: TriggerId =
        text.parse().map_err(|rejection: records::Rejection| bad_request(rejection.text))?;
    if text.split('/').any(|step| step == "." || step == "..") {
        return Err(bad_request(format!(
            "triggerId \"{text}\" has \".\" or \"..\" between slashes; choose another"
        )));
    }
    Ok(trigger)
}

/// Converts a request to the form in which the run's record stores it.
pub(crate) fn stated_of(request: RunRequest) -> Result<StatedRequest, RestError> {
    let job_id = request.job_id.map(|id| id.parse()).transpose();
    Ok(StatedRequest {
        jar_id: request.jar_id,
        jar_digest: None,
        entry_class: request.entry_class,
        program_args: request.program_args,
        parallelism: request.parallelism.and_then(|p| u32::try_from(p).ok()),
        job_id: job_id.map_err(|rejection: records::Rejection| bad_request(rejection.text))?,
        allow_non_restored_state: request.allow_non_restored_state,
        savepoint_path: request.savepoint_path,
        restore_mode: request.restore_mode.map(recorded),
        flink_configuration: request.flink_configuration,
        packages: request.packages,
    })
}

fn recorded(mode: RestoreMode) -> RecordedRestoreMode {
    match mode {
        RestoreMode::Claim => RecordedRestoreMode::Claim,
        RestoreMode::NoClaim => RecordedRestoreMode::NoClaim,
        RestoreMode::Legacy => RecordedRestoreMode::Legacy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_trigger_ids_are_rejected() {
        for bad in ["", "a b", "\u{f6}", "../x", "a/../b", ".", "..", "./x", "x/.", &"t".repeat(65), "a\n"] {
            assert_eq!(parse_trigger(bad).unwrap_err().status(), 400, "{bad:?}");
        }
        for good in ["T1", "a/b", "...", "~!@#$%^&*()", &"t".repeat(64)] {
            assert_eq!(parse_trigger(good).unwrap().as_str(), good);
        }
    }

    #[test]
    fn the_header_is_a_third_form_of_the_trigger_id() {
        let mut headers = HeaderMap::new();
        assert_eq!(idempotency_key(&headers).unwrap(), None);
        headers.insert(IDEMPOTENCY_KEY, "\"T1\"".parse().unwrap());
        assert_eq!(idempotency_key(&headers).unwrap().as_deref(), Some("T1"));
        assert_eq!(trigger_of(None, Some("T1")).unwrap().unwrap().as_str(), "T1");
        assert_eq!(trigger_of(Some("T1"), Some("T1")).unwrap().unwrap().as_str(), "T1");
        assert_eq!(trigger_of(Some("T1"), Some("T2")).unwrap_err().status(), 400);
    }
}
