//! Handles `GET /records/runs` and `GET /records/jobs`, through which `metactl` lists without access to the store.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::respond;
use records::listing::{ExportedPage, Kind, Order};

use crate::api::paging::{ListParameters, PageRequest, RunListParameters};
use crate::error::ApiError;
use crate::params::Stale;
use crate::state::AppState;

/// Reads the stored records of one page of runs and of their jobs.
#[utoipa::path(get, path = "/records/runs", tag = "about", operation_id = "run_records",
    params(ListParameters, Stale, RunListParameters),
    responses((status = 200, description = "The records", body = ExportedPage)))]
pub(crate) async fn runs(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    serve(&app, request, Kind::Runs).await
}

/// Reads the stored records of one page of jobs.
#[utoipa::path(get, path = "/records/jobs", tag = "about", operation_id = "job_records",
    params(ListParameters, Stale),
    responses((status = 200, description = "The records", body = ExportedPage)))]
pub(crate) async fn jobs(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    serve(&app, request, Kind::Jobs).await
}

async fn serve(app: &AppState, request: Request, kind: Kind) -> Result<Response, ApiError> {
    let wanted = PageRequest::parse(&request, kind, Order::Id)?;
    Ok(respond::ok(&wanted.read(app).await?.export()))
}
