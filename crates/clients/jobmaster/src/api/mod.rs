//! Routes the node's HTTP API, which dispatchers and other nodes call to transfer packages and read job output.
//!
//! Paths that start with `...` are below `/packages/{name}/{version}`. A dispatcher's package routes pass their parameters
//! and responses through, so `docs/openapi.json` describes most of them.
//!
//! | route | purpose |
//! |---|---|
//! | `PUT ...`, `POST ...` | create a package from a multipart body or a file list, with this node as the coordinator |
//! | `GET .../upload`, `PUT .../files/{digest}` | list what an upload lacks; upload one file from an offset |
//! | `GET /uploads/{op}`, `GET /uploads/{op}/{digest}` | what an upload has received so far, for the create's standby |
//! | `POST .../register`, `GET .../inspection` | coordinate a register; the files that this node found for one |
//! | `POST .../verify`, `POST .../pull` | verify or fetch this node's copy |
//! | `GET /packages`, `GET .../manifest` | what is on disk, regardless of the records |
//! | `POST /classes/find` | the files of a package that have a class |
//! | `POST /blobs/have`, `GET /blobs/{digest}` | which of these files this node has; download one |
//! | `GET /jobs/{job}/attempts/{attempt}/{stream}` | an attempt's output |
//! | `GET /jobs/{job}/attempts/{attempt}/files` | list an attempt's working directory; download a file of it |
//! | `GET /attempts`, `POST /attempts/{job}/kill` | the running attempts with their deadlines; kill those of a job |
//! | `GET /samples` | the latest sample of each deployment's job |
//! | `GET /jobs/{job}/attempts/{attempt}/metrics` | the metrics report of an attempt of a JobManager or TaskManager |
//! | `POST /state/list`, `POST /state/delete` | the entries of `engine.flink.state-dir`; delete some of them |
//! | `POST /state/occupied` | whether an earlier deployment or run has left files in a directory |
//! | `POST /state/earlier` | what the deployments of a name have left, and their newest savepoint or checkpoint |
//! | `POST /state/start` | whether an application could start from a savepoint, and which directories it needs |
//! | `GET /reconcilers` | this node's recent rounds, after a probe of its Flink cluster and of the dispatchers |
//!
//! An error is `{"errors": ["MESSAGE"], "reason": "CODE"}`. The node reads the rest of a rejected body, so that a client
//! that is still sending receives the error.

pub(crate) mod access;
mod attempts;
pub(crate) mod blobs;
pub(crate) mod create_query;
pub(crate) mod error;
mod flink_metrics;
mod flink_state;
pub(crate) mod logs;
pub(crate) mod maintenance;
mod packages;
mod register;
pub(crate) mod uploads;
mod work_files;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use client_runtime::body::check_length;
use client_runtime::node_api::MAX_FILE_LIST_BYTES;
use rest_types::Reconcilers;
use serde::Deserialize;

use crate::api::error::ApiError;
use crate::state::NodeState;

/// Returns the node API's routes, without the probes and `/metrics`.
pub(crate) fn routes(node: Arc<NodeState>) -> Router {
    let file_list = || (middleware::from_fn(check_list_length), DefaultBodyLimit::max(MAX_FILE_LIST_BYTES));
    Router::new()
        .route("/packages", get(packages::list))
        .route("/reconcilers", get(reconcilers))
        .route("/attempts", get(attempts::list))
        .route("/attempts/{job}/kill", post(attempts::kill))
        .route("/samples", get(samples))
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
        .route("/classes/find", post(packages::find_class))
        .route("/blobs/{digest}", get(blobs::blob))
        .route("/packages/{name}/{version}/verify", post(maintenance::verify))
        .route("/packages/{name}/{version}/pull", post(maintenance::pull))
        .route("/jobs/{job}/attempts/{attempt}/{stream}", get(logs::output))
        .route("/jobs/{job}/attempts/{attempt}/metrics", get(flink_metrics::report))
        .route("/jobs/{job}/attempts/{attempt}/files", get(work_files::read))
        .route("/state/list", post(flink_state::list))
        .route("/state/occupied", post(flink_state::occupied))
        .route("/state/earlier", post(flink_state::earlier))
        .route("/state/start", post(flink_state::start))
        .route("/state/delete", post(flink_state::delete))
        .layer(middleware::map_response(error::rejection_as_json))
        .layer(middleware::from_fn(server_runtime::rejected_body::read_rest))
        .with_state(node)
}

/// Rejects a list by its declared length. `DefaultBodyLimit` only counts the bytes as they arrive.
async fn check_list_length(request: Request, next: Next) -> Result<Response, ApiError> {
    check_length(request.headers(), MAX_FILE_LIST_BYTES)
        .map_err(|error| ApiError::new(error.status(), "BAD_REQUEST", error.errors().concat()))?;
    Ok(next.run(request).await)
}

async fn reconcilers(State(node): State<Arc<NodeState>>) -> Response {
    let flink = async {
        if let Some(flink) = &node.flink {
            flink.probe(&node.rounds).await;
        }
    };
    tokio::join!(flink, node.witnesses.probe(&node.rounds));
    axum::Json(Reconcilers::local(node.rounds.all())).into_response()
}

#[derive(Deserialize)]
struct SamplesQuery {
    #[serde(default)]
    after: u64,
}

async fn samples(State(node): State<Arc<NodeState>>, Query(query): Query<SamplesQuery>) -> Response {
    axum::Json(node.samples.after(query.after)).into_response()
}
