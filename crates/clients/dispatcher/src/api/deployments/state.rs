//! Lists and prunes the checkpoints and other files that applications leave in `engine.flink.state-dir`.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::respond;
use records::Rejection;
use records::deployments::check_name;
use records::pruning::Selection;
use records::record::TimeLimit;
use rest_types::{ErrorResponse, StateReport};

use crate::error::{ApiError, bad_request};
use crate::params::{QueryParameters as _, parameters_of, query_parameters};
use crate::services::deployments::read;
use crate::services::pruning::Inventory;
use crate::state::AppState;

const DEFAULT_MIN_AGE: Duration = Duration::from_secs(3600);

query_parameters! {
    /// Selects the entries of the state directory that count as unused.
    struct SelectionParameters {
        /// Keep the state of jobs that have ended, and orphans that were written, within this time, such as `0s` or `7d`. The default is `1h`
        "older-than" => older_than: String,
        /// Select only the directory of this deployment, which may be deleted
        "deployment" => deployment: String,
        /// Count as unused what no record accounts for, such as the state of deleted deployments and ended applications
        "orphans" => orphans: bool,
    }
}

/// Lists the state directory, with the size of each entry and what needs it.
///
/// A prune with the same parameters would delete the entries with the status `unused`.
#[utoipa::path(get, path = "/state", tag = "deployments", operation_id = "state_list", params(SelectionParameters),
    responses((status = 200, description = "The entries", body = StateReport),
        (status = 409, description = "No live node has a state directory", body = ErrorResponse),
        (status = 502, description = "The node failed to read the storage", body = ErrorResponse)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let selection = selection_of(SelectionParameters::of(&request)?)?;
    Ok(respond::ok(&Inventory::take(&app, selection).await?.report()?))
}

/// Deletes the unused entries of the state directory.
///
/// An entry that could not be deleted has the status `failed`. A retry is safe.
#[utoipa::path(post, path = "/state/prune", tag = "deployments", operation_id = "state_prune", params(SelectionParameters),
    responses((status = 200, description = "The entries, including the deleted ones", body = StateReport),
        (status = 409, description = "No live node has a state directory", body = ErrorResponse),
        (status = 502, description = "The node failed to reach the storage", body = ErrorResponse)))]
pub(crate) async fn prune(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let selection = selection_of(SelectionParameters::of(&request)?)?;
    Ok(respond::ok(&Inventory::take(&app, selection).await?.prune().await?))
}

/// Deletes the unused state of a deployment's earlier jobs.
///
/// Unlike `POST /state/prune`, the deployment's owner may call it. It deletes no orphans.
#[utoipa::path(post, path = "/deployments/{name}/prune-state", tag = "deployments", operation_id = "deployment_prune_state",
    params(("name" = String, Path, description = "The deployment's name"),
        ("older-than" = Option<String>, Query, description = "Keep the state of jobs that have ended, and orphans that were written, within this time. The default is `1h`")),
    responses((status = 200, description = "The deployment's entries, including the deleted ones", body = StateReport),
        (status = 404, description = "There is no such deployment", body = ErrorResponse),
        (status = 409, description = "No live node has a state directory", body = ErrorResponse),
        (status = 502, description = "The node failed to reach the storage", body = ErrorResponse)))]
pub(crate) async fn prune_deployment(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let parameters = SelectionParameters::among(&parameters_of(&request, &["older-than"])?)?;
    let selection = selection_of(SelectionParameters { deployment: Some(name.clone()), ..parameters })?;
    read(&app, &name).await?.ok_or_else(|| {
        Rejection::not_found(format!(
            "there is no deployment {name}; an admin can prune what it has left with --orphans"
        ))
    })?;
    Ok(respond::ok(&Inventory::take(&app, selection).await?.prune().await?))
}

fn selection_of(parameters: SelectionParameters) -> Result<Selection, ApiError> {
    let min_age = match &parameters.older_than {
        None => DEFAULT_MIN_AGE,
        Some(text) => syntax::duration::parse(text).map_err(|_| {
            bad_request(format!("older-than: expected a duration such as 0s, 30m or 7d, found {text:?}"))
        })?,
    };
    let mut selection = Selection { orphans: parameters.orphans == Some(true), ..Selection::default() };
    match &parameters.deployment {
        None => selection.others = Some(TimeLimit::from(min_age)),
        Some(name) => {
            check_name(name)?;
            selection.deployments.insert(name.to_owned(), min_age.into());
        }
    }
    Ok(selection)
}
