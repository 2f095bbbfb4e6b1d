//! Handles `GET /run-async/:triggerid/history`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::Scope;
use records::history::Timeline;
use records::keys::{RunKey, RunTokenKey};
use records::record::TokenEnd;
use rest_types::ErrorResponse;

use crate::admission::parse::trigger_id::parse_trigger;
use crate::api::run_async::response::not_found;
use crate::error::ApiError;
use crate::params::{QueryParameters as _, Stale};
use crate::services::history::of_run;
use crate::state::AppState;

/// Returns the timeline of a run: its events, its job's attempts and its failure.
///
/// It is available as long as the job's record, even after the run's details have expired.
#[utoipa::path(get, path = "/run-async/{triggerid}/history", tag = "runs", operation_id = "run_history",
    params(("triggerid" = String, Path, description = "The trigger id, percent-encoded"), Stale),
    responses((status = 200, description = "The run's timeline", body = Timeline),
        (status = 404, description = "The run does not exist or was deleted", body = ErrorResponse),
        (status = 410, description = "The record of the run's job has expired", body = ErrorResponse)))]
pub(crate) async fn history(
    State(app): State<AppState>,
    Path(trigger): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let trigger = parse_trigger(&trigger)?;
    let freshness = Stale::of(&request)?.freshness();
    let view = app.view(Scope::run(&trigger), freshness).await?;
    let job = match view.get(&RunKey::new(&trigger))? {
        Some(run) => run.value.job,
        None => match view.get(&RunTokenKey::new(&trigger))? {
            Some(token) if token.end == TokenEnd::Deleted => {
                let reason = format!("it was deleted; for its job, see GET /jobs/{}/history", token.job);
                return Err(not_found(&trigger, &reason).into());
            }
            Some(token) => token.value.job,
            None => return Err(not_found(&trigger, "there is no such run").into()),
        },
    };
    let expired = || {
        RestError::new(StatusCode::GONE, format!("run \"{trigger}\": its history expired with its job {job}"))
    };
    let timeline = of_run(&app, &trigger, &job, freshness).await?.ok_or_else(expired)?;
    Ok(respond::ok(&timeline))
}
