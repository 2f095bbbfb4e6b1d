//! Routes the node's HTTP API, which dispatchers and other nodes call to transfer packages and read job output.
//!
//! The crate `coordinator` adds the routes for packages, blobs and uploads.
//!
//! | route | purpose |
//! |---|---|
//! | `POST /classes/find` | the files of a package that have a class |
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
mod classes;
mod flink_metrics;
mod flink_state;
pub(crate) mod logs;
mod work_files;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, middleware};
use client_runtime::node_api::error::rejection_as_json;
use rest_types::Reconcilers;
use serde::Deserialize;

use crate::state::NodeState;

/// Returns the node API's routes, without the probes and `/metrics`.
pub(crate) fn routes(node: Arc<NodeState>) -> Router {
    Router::new()
        .route("/reconcilers", get(reconcilers))
        .route("/attempts", get(attempts::list))
        .route("/attempts/{job}/kill", post(attempts::kill))
        .route("/samples", get(samples))
        .route("/classes/find", post(classes::find))
        .route("/jobs/{job}/attempts/{attempt}/{stream}", get(logs::output))
        .route("/jobs/{job}/attempts/{attempt}/metrics", get(flink_metrics::report))
        .route("/jobs/{job}/attempts/{attempt}/files", get(work_files::read))
        .route("/state/list", post(flink_state::list))
        .route("/state/occupied", post(flink_state::occupied))
        .route("/state/earlier", post(flink_state::earlier))
        .route("/state/start", post(flink_state::start))
        .route("/state/delete", post(flink_state::delete))
        .with_state(node.clone())
        .merge(coordinator::routes(node.packages.clone()))
        .layer(middleware::map_response(rejection_as_json))
        .layer(middleware::from_fn(server_runtime::rejected_body::read_rest))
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
