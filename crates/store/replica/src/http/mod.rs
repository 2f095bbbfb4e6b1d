//! Serves plain HTTP on the client port: etcd's HTTP endpoints, `GET /kv/KEY` for curl, and the routes of an extension.

pub(crate) mod extension;
mod kv;
pub(crate) mod local_store;
mod probes;
pub(crate) mod scrape;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use serde::Serialize;
use server_runtime::Metrics;

use crate::context::Context;
use crate::context::gate::is_grpc;
use crate::{CLUSTER_VERSION, ETCD_VERSION};

const TEXT: &str = "text/plain; charset=utf-8";

/// Builds the HTTP routes of the client port.
pub(crate) fn routes(context: Arc<Context>, metrics: Metrics) -> Router {
    Router::new()
        .route("/version", any(version))
        .route("/kv/{*key}", get(kv::read))
        .with_state(context.clone())
        .merge(ops_routes(context, metrics))
}

/// In a secured cluster, requires a credential on every route of `router` and on its fallback.
pub(crate) fn gated(router: Router, context: &Arc<Context>) -> Router {
    if context.policy.secured { router.layer(from_fn_with_state(context.clone(), gate)) } else { router }
}

async fn gate(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    match context.admit_path(&request) {
        Ok(()) => next.run(request).await,
        Err(status) if is_grpc(&request) => status.into_http(),
        Err(status) => kv::denied(&status),
    }
}

/// Builds the routes for metrics and probes, which reveal no keys. The metrics port serves only these.
pub(crate) fn ops_routes(context: Arc<Context>, metrics: Metrics) -> Router {
    Router::new().merge(metrics.route()).merge(probes::routes(context))
}

/// The body of `/version`. The fields are in etcd's order, because scripts parse the body with sed.
#[derive(Serialize)]
struct Versions {
    etcdserver: &'static str,
    etcdcluster: &'static str,
    storage: &'static str,
}

async fn version(method: Method) -> Response {
    if method != Method::GET {
        return only_get();
    }
    let versions =
        Versions { etcdserver: ETCD_VERSION, etcdcluster: CLUSTER_VERSION, storage: CLUSTER_VERSION };
    axum::Json(versions).into_response()
}

/// Returns etcd's response to a method other than GET.
fn only_get() -> Response {
    let headers = [(header::ALLOW, "GET"), (header::CONTENT_TYPE, TEXT)];
    (StatusCode::METHOD_NOT_ALLOWED, headers, "Method Not Allowed\n").into_response()
}
