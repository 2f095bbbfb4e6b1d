//! Routes the node's HTTP API, which dispatchers and other nodes call to transfer packages and read job output.

pub(crate) mod access;
pub(crate) mod blobs;
pub(crate) mod create_query;
pub(crate) mod error;
pub(crate) mod logs;
pub(crate) mod maintenance;
mod packages;
mod register;
pub(crate) mod uploads;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use cluster_member::body::check_length;
use cluster_member::node_api::MAX_FILE_LIST_BYTES;
use serde_json::json;

use crate::api::error::ApiError;
use crate::state::Host;

/// Returns the node API's routes, without the probes and `/metrics`.
pub fn routes(host: Arc<Host>) -> Router {
    let file_list = || (middleware::from_fn(check_list_length), DefaultBodyLimit::max(MAX_FILE_LIST_BYTES));
    Router::new()
        .route("/packages", get(packages::list))
        .route("/reconcilers", get(reconcilers))
        .route(
            "/packages/{name}/{version}",
            put(packages::put_package)
                .layer(DefaultBodyLimit::disable())
                .merge(post(uploads::begin).layer(file_list())),
        )
        .route("/packages/{name}/{version}/upload", get(uploads::missing))
        .route(
            "/packages/{name}/{version}/files/{digest}",
            put(uploads::put_file).layer(DefaultBodyLimit::disable()),
        )
        .route("/uploads/{op}", get(blobs::received))
        .route("/uploads/{op}/{digest}", get(blobs::received_bytes))
        .route("/blobs/have", post(uploads::have).layer(file_list()))
        .route("/packages/{name}/{version}/manifest", get(packages::manifest))
        .route("/packages/{name}/{version}/register", post(register::post))
        .route("/packages/{name}/{version}/inspection", get(register::inspection))
        .route("/blobs/{digest}", get(blobs::blob))
        .route("/packages/{name}/{version}/verify", post(maintenance::verify))
        .route("/packages/{name}/{version}/pull", post(maintenance::pull))
        .route("/jobs/{job}/attempts/{attempt}/{stream}", get(logs::output))
        .layer(middleware::map_response(error::rejection_as_json))
        .layer(middleware::from_fn(process_kit::refused::read_rest))
        .with_state(host)
}

/// Rejects a list by its declared length. `DefaultBodyLimit` only counts the bytes as they arrive.
async fn check_list_length(request: Request, next: Next) -> Result<Response, ApiError> {
    check_length(request.headers(), MAX_FILE_LIST_BYTES)
        .map_err(|error| ApiError::new(error.status(), "BAD_REQUEST", error.errors().concat()))?;
    Ok(next.run(request).await)
}

async fn reconcilers(State(host): State<Arc<Host>>) -> Response {
    if let Some(flink) = &host.flink {
        flink.probe(&host.rounds).await;
    }
    axum::Json(json!({ "reconcilers": host.rounds.all() })).into_response()
}
