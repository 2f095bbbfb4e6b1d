//! Handles `POST /jars/:jarid/run`, the synchronous submission.
//!
//! It admits a hidden run and responds when main() has created the job.

use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse as _, Response};
use flink_api::answers::JarRun;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::keys::RunKey;
use records::record::{FailureCause, RunResult};
use records::{Class, JobId, Scope, TriggerId};
use rest_types::ErrorCode;
use serde::Serialize;
use tokio::time::Instant;

use crate::admission::warnings::{warnings_of, with_warnings};
use crate::admission::{Accepted, admit_detached, parse};
use crate::api::jars::errors::{COMPLETION, missing_jar};
use crate::error::{ApiError, has_code};
use crate::limits::SYNC_RUN_WAIT;
use crate::params::{jar_id_in_path, raw_path};
use crate::services::created::with_admitted;
use crate::services::wait::wait_until;
use crate::state::AppState;
use crate::state::capacity::Caller;

const NOT_EXECUTED: &str = "Could not execute application.";

/// Flink's response, with our warnings if there are any.
#[derive(Serialize)]
struct Created<'a> {
    #[serde(flatten)]
    run: JarRun,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
}

/// Handles the request. The run continues if the client disconnects.
pub(crate) async fn run(
    State(app): State<AppState>,
    path: Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let jar_id = jar_id_in_path(path, &raw_path(&request), request.method())?;
    let permit = app.submission_permit(Caller::of(&request)).await?;
    let submission = parse::jars_run(jar_id.clone(), request).await?;
    let warnings = warnings_of(&app, &submission.stated, &submission.options, None);
    let accepted = admit_detached(&app, submission, None, permit)
        .await
        .map_err(|error| to_flink_error(error, &jar_id))?;
    let response = respond_when_created(&app, &accepted, &warnings).await.into_response();
    Ok(with_admitted(response, format!("job {}", accepted.admitted.job), accepted.admitted.code))
}

async fn respond_when_created(
    app: &AppState,
    accepted: &Accepted,
    warnings: &[String],
) -> Result<Response, ApiError> {
    let job = &accepted.admitted.job;
    match await_result(app, accepted).await? {
        Some(RunResult::Jobid(job)) => {
            let body = Created { run: JarRun { jobid: job.to_string() }, warnings };
            Ok(with_warnings(respond::ok(&body), warnings))
        }
        Some(RunResult::FailureCause(cause)) => Err(main_failed(job, &cause).into()),
        None => {
            let text = format!(
                "timed out waiting for job {job} to be created; the run continues: check GET /jobs/{job}/status"
            );
            Err(RestError::new(StatusCode::GATEWAY_TIMEOUT, text).into())
        }
    }
}

/// Waits for the result of the hidden run. Returns `None` on timeout or shutdown.
async fn await_result(app: &AppState, accepted: &Accepted) -> Result<Option<RunResult>, ApiError> {
    let trigger: &TriggerId = &accepted.trigger;
    let key = RunKey::new(trigger);
    wait_until(app, Scope::run(trigger), Instant::now() + SYNC_RUN_WAIT, |view| {
        let run = view.get(&key)?;
        Ok(run.and_then(|run| run.value.result))
    })
    .await
}

/// Converts an error to Flink's status and message where Flink's clients expect them.
fn to_flink_error(error: ApiError, jar_id: &str) -> ApiError {
    const INVOCATION: &str = "org.apache.flink.client.program.ProgramInvocationException: ";
    match error {
        ApiError::Rest(rest) if rest.status() == StatusCode::NOT_FOUND => missing_jar(jar_id).into(),
        ApiError::Rest(rest) if has_code(&rest, ErrorCode::NoEntryClass) => {
            RestError::internal(format!(
                "{COMPLETION}{INVOCATION}Neither a 'Main-Class', nor a 'program-class' entry was found in the jar \
                 file."
            ))
            .into()
        }
        ApiError::Rejected(rejection) if rejection.class == Class::JobIdInUse => {
            RestError::handler(StatusCode::BAD_REQUEST, NOT_EXECUTED)
                .caused_by(&format!(
                    "org.apache.flink.runtime.client.DuplicateJobSubmissionException: Job has already been \
                     submitted. {}",
                    rejection.text
                ))
                .into()
        }
        other => other,
    }
}

/// Builds the error for a failed main(), with its exit status and the first line of the recorded stderr tail. If main()
/// was started, the error points to the full output.
fn main_failed(job: &JobId, cause: &FailureCause) -> RestError {
    if cause.stack_trace.contains("No jobs included in application.") {
        return RestError::handler(StatusCode::BAD_REQUEST, "No jobs included in application.");
    }
    let mut lines = cause.stack_trace.lines();
    let exit = lines.next().unwrap_or_default();
    let detail = lines.next().map(|line| format!(": {line}")).unwrap_or_default();
    let was_started = ["exit code ", "killed by signal "].iter().any(|how| exit.starts_with(how));
    let log = if was_started {
        format!(" (for the full output, see GET /jobs/{job}/attempts/latest/stderr)")
    } else {
        String::new()
    };
    RestError::handler(StatusCode::BAD_REQUEST, NOT_EXECUTED)
        .caused_by(&format!("{}: {exit}{detail}{log}", cause.class))
}
