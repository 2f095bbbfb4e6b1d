//! Builds the read-only part of the REST API that a replica serves.
//!
//! It is a dispatcher's router behind a dispatcher's access control, so paths, rules and responses cannot diverge. A
//! filter between the two rejects every request that is not listed here.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use flink_api::RestError;
use flink_api::path::canonical;
use http::header::ALLOW;
use http::{HeaderValue, Method, StatusCode};
use records::Scope;
use records::nodes::live;
use server_runtime::overload::Work;

use super::{RestService, own_routes, reject_unroutable, reverse_proxy};
use crate::access::{self, Gate};
use crate::api::flink_routes;
use crate::api::lists::relay::relay;
use crate::api::lists::{self, Lists};
use crate::api::paging::has_parameter;
use crate::params;
use crate::state::capacity::{Caller, Pool};
use crate::state::{AppState, Freshness};

/// The first path segments that a replica leaves to this service. Some have no route in [`SERVED`]: the replica would
/// respond to those that the path does not exist, or that a valid token is no credential.
const ROOTS: [&str; 11] = [
    "deployments",
    "icp",
    "jars",
    "jobs",
    "nodes",
    "quotas",
    "records",
    "run-async",
    "schedules",
    "secrets",
    "teams",
];

/// The `GET` routes whose handlers read only the store.
const SERVED: &[&str] = &[
    "/icp",
    "/icp/{name}",
    "/icp/{name}/{version}",
    "/icp/{name}/{version}/refs",
    "/jobs",
    "/jobs/overview",
    "/jobs/{jobid}",
    "/jobs/{jobid}/accumulators",
    "/jobs/{jobid}/checkpoints",
    "/jobs/{jobid}/checkpoints/config",
    "/jobs/{jobid}/config",
    "/jobs/{jobid}/creator",
    "/jobs/{jobid}/exceptions",
    "/jobs/{jobid}/execution-result",
    "/jobs/{jobid}/history",
    "/jobs/{jobid}/jobmanager/config",
    "/jobs/{jobid}/metrics",
    "/jobs/{jobid}/plan",
    "/jobs/{jobid}/status",
    "/nodes",
    "/run-async",
    "/run-async/{triggerid}",
    "/run-async/{triggerid}/history",
];

/// The maximum number of dispatchers that an error names.
const NAMED_DISPATCHERS: usize = 3;

/// The maximum number of requests in flight besides lists, each until its response is sent. This bounds their memory.
const MAX_REQUESTS: usize = 32;
/// How long such a request waits for a permit. It outlasts an election.
const REQUEST_WAIT: Duration = Duration::from_secs(5);
/// The maximum number of long polls. They have their own pool, so that they cannot lock out other requests.
const MAX_LONG_POLLS: usize = 128;
const LONG_POLL_WAIT: Duration = Duration::from_secs(1);

/// The pools that only a replica has, because its memory belongs to the store.
struct Pools {
    app: AppState,
    requests: Pool,
    long_polls: Pool,
}

/// True if the request may wait for a change, and so take long without using the CPU.
fn is_long_poll(request: &Request) -> bool {
    canonical(request.uri().path()).starts_with("/run-async/") && has_parameter(request, &["wait"])
}

/// True if the path is at or below one of [`ROOTS`].
pub(crate) fn is_status_path(path: &str) -> bool {
    canonical(path).split('/').nth(1).is_some_and(|root| ROOTS.contains(&root))
}

/// Builds the service. A `gate` decides on every request, as on a dispatcher.
pub(crate) fn service(app: AppState, gate: Option<Gate>) -> RestService {
    let pools = Pools {
        app: app.clone(),
        requests: Pool::new(Work::Read, MAX_REQUESTS, "status requests", REQUEST_WAIT),
        long_polls: Pool::new(Work::Read, MAX_LONG_POLLS, "long polls", LONG_POLL_WAIT),
    };
    let router = flink_routes::routes()
        .merge(own_routes())
        .fallback(params::fallback)
        .layer(middleware::from_fn_with_state(Lists::new(&app), lists::limit))
        .layer(middleware::from_fn_with_state(Arc::new(pools), limit_others))
        .layer(middleware::from_fn(reject_unroutable))
        .layer(middleware::from_fn_with_state(app.clone(), only_status))
        .with_state(app.clone())
        .layer(middleware::from_fn_with_state(gate, access::enforce))
        .layer(middleware::from_fn(server_runtime::rejected_body::read_rest));
    reverse_proxy::wrap(&app, RestService::new(router))
}

/// Limits the requests that are not lists.
async fn limit_others(State(pools): State<Arc<Pools>>, request: Request, next: Next) -> Response {
    if lists::is_list(&request) {
        return next.run(request).await;
    }
    let pool = if is_long_poll(&request) { &pools.long_polls } else { &pools.requests };
    match pools.app.permit(pool, Caller::of(&request)).await {
        Ok(permit) => relay(next.run(request).await, permit),
        Err(error) => error.into_response(),
    }
}

/// Rejects writes with 405, and reads that need a node or a Flink cluster with 501.
async fn only_status(State(app): State<AppState>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let is_get = request.method() == Method::GET;
    // Without a route, the fallback responds with a dispatcher's 404.
    if is_get && route.is_none_or(|route| SERVED.contains(&route)) {
        return next.run(request).await;
    }
    let action = format!("{} {}", request.method(), route.unwrap_or("on this path"));
    let text = format!(
        "a replica serves only the read-only status routes; send {action} to a dispatcher{}",
        dispatchers(&app).await
    );
    let error = if is_get {
        RestError::new(StatusCode::NOT_IMPLEMENTED, text)
    } else {
        RestError::new(StatusCode::METHOD_NOT_ALLOWED, text)
            .with_header(ALLOW, HeaderValue::from_static("GET"))
    };
    error.into_response()
}

/// Names the registered dispatchers at the end of an error. A stale read is enough, and needs no quorum.
async fn dispatchers(app: &AppState) -> String {
    let view = app.view(Scope::nodes(), Freshness::Stale).await;
    let Some(nodes) = view.ok().and_then(|view| live(&view).ok()) else { return String::new() };
    let urls: Vec<_> = nodes.iter().filter_map(|(_, node)| node.rest_url()).take(NAMED_DISPATCHERS).collect();
    if urls.is_empty() { " (none is registered)".to_owned() } else { format!(": {}", urls.join(", ")) }
}
