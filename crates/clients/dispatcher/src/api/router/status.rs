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

use super::{RestService, check_routable, own_routes, reverse_proxy};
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

/// The limits of a replica. Unlike a dispatcher, it limits all requests, because its memory belongs to the store.
struct Limits {
    app: AppState,
    lists: Arc<Lists>,
    requests: Pool,
    long_polls: Pool,
}

/// True if the request may wait for a change, and so take long without using the CPU.
fn is_long_poll(request: &Request) -> bool {
    canonical(request.uri().path()).starts_with("/run-async/") && has_parameter(request, &["wait"])
}

/// True for a query of one run's status that does not wait.
pub(crate) fn is_light(request: &Request) -> bool {
    let trigger = canonical(request.uri().path()).strip_prefix("/run-async/");
    trigger.is_some_and(|trigger| !trigger.contains('/'))
        && request.method() == Method::GET
        && !has_parameter(request, &["wait"])
}

/// True if the path is at or below one of [`ROOTS`].
pub(crate) fn is_status_path(path: &str) -> bool {
    canonical(path).split('/').nth(1).is_some_and(|root| ROOTS.contains(&root))
}

/// Builds the service. A `gate` decides on every request, as on a dispatcher.
pub(crate) fn service(app: AppState, gate: Option<Gate>) -> RestService {
    let limits = Limits {
        app: app.clone(),
        lists: Lists::new(&app),
        requests: Pool::new(Work::Read, MAX_REQUESTS, "status requests", REQUEST_WAIT),
        long_polls: Pool::new(Work::Read, MAX_LONG_POLLS, "long polls", LONG_POLL_WAIT),
    };
    let router = flink_routes::routes()
        .merge(own_routes())
        .fallback(params::fallback)
        .layer(middleware::from_fn_with_state(Arc::new(limits), admit))
        .with_state(app.clone())
        .layer(middleware::from_fn_with_state(gate, access::enforce))
        .layer(middleware::from_fn(server_runtime::rejected_body::read_rest));
    reverse_proxy::wrap(&app, RestService::new(router))
}

/// Serves a request within its limit, if its route is one of [`SERVED`].
async fn admit(State(limits): State<Arc<Limits>>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    // Without a route, the fallback responds with a dispatcher's 404.
    if request.method() != Method::GET || route.is_some_and(|route| !SERVED.contains(&route)) {
        return Box::pin(not_served(&limits.app, request.method(), route)).await.into_response();
    }
    if let Err(error) = check_routable(&request) {
        return error.into_response();
    }
    if lists::is_list(&request) {
        return lists::limit(State(limits.lists.clone()), request, next).await;
    }
    let pool = if is_long_poll(&request) { &limits.long_polls } else { &limits.requests };
    match limits.app.permit(pool, Caller::of(&request)).await {
        Ok(permit) => relay(next.run(request).await, permit),
        Err(error) => error.into_response(),
    }
}

/// Returns 405 for a write, and 501 for a read that needs a node or a Flink cluster.
async fn not_served(app: &AppState, method: &Method, route: Option<&str>) -> RestError {
    let text = format!(
        "a replica serves only the read-only status routes; send {method} {} to a dispatcher{}",
        route.unwrap_or("on this path"),
        dispatchers(app).await
    );
    if method == Method::GET {
        RestError::new(StatusCode::NOT_IMPLEMENTED, text)
    } else {
        RestError::new(StatusCode::METHOD_NOT_ALLOWED, text)
            .with_header(ALLOW, HeaderValue::from_static("GET"))
    }
}

/// Names the registered dispatchers at the end of an error. A stale read is enough, and needs no quorum.
async fn dispatchers(app: &AppState) -> String {
    let view = app.view(Scope::nodes(), Freshness::Stale).await;
    let Some(nodes) = view.ok().and_then(|view| live(&view).ok()) else { return String::new() };
    let urls: Vec<_> = nodes.iter().filter_map(|(_, node)| node.rest_url()).take(NAMED_DISPATCHERS).collect();
    if urls.is_empty() { " (none is registered)".to_owned() } else { format!(": {}", urls.join(", ")) }
}
