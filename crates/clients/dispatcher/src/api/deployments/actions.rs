//! Suspends, resumes, restarts, rescales, rolls back and deletes a deployment, and takes its savepoints.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::query::Query;
use flink_api::respond;
use records::deployments::{Change, Changed, check_name};
use records::jobs::{TakeSavepoint, request_savepoint};
use records::keys::JobKey;
use records::{Rejection, Scope};
use rest_types::ErrorResponse;

use super::request::{StartParameters, change_request, check_state, commit};
use super::scale::scale;
use crate::error::ApiError;
use crate::params::{QueryParameters as _, above_zero, actor_of, flag_of, parameters_of};
use crate::services::deployments::{no_deployment, read};
use crate::state::AppState;

/// Suspends, resumes, restarts, rescales or rolls back a deployment, or takes a savepoint of its job.
///
/// The response comes once the request is stored. `resume`, `restart` and `rollback` can name other state to start from.
/// `scale` changes the running job, and `reset-scale` restarts it with the parallelism of its program.
#[utoipa::path(post, path = "/deployments/{name}/{action}", tag = "deployments", operation_id = "deployment_action",
    params(("name" = String, Path, description = "The deployment's name"),
        ("action" = String, Path, description = "`suspend`, `resume`, `restart`, `rollback`, `savepoint`, `scale` or `reset-scale`"),
        ("parallelism" = Option<u32>, Query, description = "For `scale`, the new parallelism"),
        ("operator" = Option<String>, Query, description = "For `scale`, the id, the name or a part of the name of one operator. The default is all that are not fixed at 1"),
        ("to" = Option<u32>, Query, description = "For `rollback`, the generation whose run to return to. The default is the last healthy one with another run"),
        StartParameters),
    responses((status = 200, description = "The request is stored", body = Changed),
        (status = 404, description = "There is no such deployment, action or generation", body = ErrorResponse),
        (status = 409, description = "The deployment's state does not allow it", body = ErrorResponse)))]
pub(crate) async fn act(
    State(app): State<AppState>,
    Path((name, action)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let (query, change) = match action.as_str() {
        "savepoint" => return savepoint(&app, &name, &parameters_of(&request, &["request-id"])?).await,
        "scale" => {
            let query = parameters_of(&request, &["parallelism", "operator"])?;
            return scale(&app, &name, &query, &actor_of(&request)).await;
        }
        "reset-scale" => (parameters_of(&request, &["request-id"])?, Change::ResetScaling),
        "suspend" => (parameters_of(&request, &["request-id"])?, Change::Suspend),
        "resume" => (parameters_of(&request, StartParameters::NAMES)?, Change::Resume),
        "restart" => (parameters_of(&request, StartParameters::NAMES)?, Change::Restart),
        "rollback" => {
            let query = parameters_of(&request, &[StartParameters::NAMES, &["to"]].concat())?;
            let change = Change::Rollback(above_zero(&query, "to")?);
            (query, change)
        }
        _ => {
            return Err(Rejection::not_found(
                "the actions are suspend, resume, restart, rollback, savepoint, scale and reset-scale",
            )
            .into());
        }
    };
    if !matches!(change, Change::Suspend) {
        app.check_submit_enabled()?;
    }
    check_name(&name)?;
    let mut request = change_request(&app, name, change, &query, actor_of(&request)).await?;
    let known = read(&app, &request.name).await?;
    check_state(&app, &mut request, known.as_ref()).await?;
    Ok(respond::ok(&commit(&app, &request, known.as_ref()).await?))
}

async fn savepoint(app: &AppState, name: &str, query: &Query) -> Result<Response, ApiError> {
    let record = read(app, name).await?.ok_or_else(|| no_deployment(name))?;
    let job = record.job().ok_or_else(|| Rejection::wrong_state(format!("deployment {name} has no job")))?;
    let id = query.get("request-id").map_or_else(|| format!("{:016x}", rand::random::<u64>()), Into::into);
    let dir = record.policy.savepoint_dir.clone();
    let request = TakeSavepoint { job: job.clone(), id, stops: false, dir, now_ms: now_ms() };
    let (scope, status_route) =
        (Scope::default().and_key(&JobKey::new(job)), format!("GET /jobs/{job}/snapshots"));
    app.commit_only_write(&scope, &status_route, |view| request_savepoint(view, &request)).await?;
    let changed =
        Changed { generation: record.desired, starts_from: record.describe_start(), ..Changed::default() };
    Ok(respond::ok(&changed))
}

/// Deletes a deployment once its job has stopped as for an upgrade.
///
/// Its savepoints and the records of its runs stay. If the savepoint keeps failing, the deployment stays too.
#[utoipa::path(delete, path = "/deployments/{name}", tag = "deployments", operation_id = "deployment_delete",
    params(("name" = String, Path, description = "The deployment's name"),
        ("force" = Option<bool>, Query, description = "Cancel the job without a savepoint. This also deletes a damaged record")),
    responses((status = 200, description = "The request is stored", body = Changed),
        (status = 404, description = "There is no such deployment", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["force"])?;
    check_name(&name)?;
    let change = if flag_of(&query, "force")? { Change::ForceDelete } else { Change::Delete };
    let request = change_request(&app, name, change, &query, actor_of(&request)).await?;
    Ok(respond::ok(&commit(&app, &request, None).await?))
}
