//! Bounds the CPU and the memory of lists. Each runs under a permit, and equal ones share a response.

pub(crate) mod relay;
mod sharing;

use std::future::pending;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use fair_queue::Flow;
use flink_api::query::Query;
use http::Method;
use records::kinds::KINDS;

use self::relay::relay;
use self::sharing::Batches;
use crate::state::AppState;
use crate::state::capacity::Caller;

/// How a list is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The response depends only on the URL and on the teams that the user may read.
    Shared,
    /// The response may depend on anything else, such as the user's name.
    Personal,
    /// A read that a verdict or a run's status may need. It must not wait behind the same caller's other lists.
    Status,
}

/// Returns `None` unless the request's work grows with the number of records.
fn kind_of(request: &Request) -> Option<Kind> {
    Some(match request.extensions().get::<MatchedPath>()?.as_str() {
        "/records/ranges" => Kind::Status,
        _ if request.method() != Method::GET => return None,
        "/records" if selects_whole_kind(request) => Kind::Status,
        "/jobs" | "/jobs/overview" | "/run-async" | "/overview" | "/nodes" => Kind::Shared,
        "/taskmanagers" | "/jars" | "/icp" | "/deployments" | "/schedules" | "/quotas" | "/records/runs"
        | "/records/jobs" | "/records/live" | "/ui/runs" | "/ui/nodes" | "/ui/nodes/{node}" | "/ui/jars"
        | "/ui/packages" | "/ui/deployments" | "/ui/schedules" | "/ui/quotas" => Kind::Personal,
        "/ui" => Kind::Status,
        _ => return None,
    })
}

fn selects_whole_kind(request: &Request) -> bool {
    let is_kind = |item: &str| KINDS.iter().any(|kind| kind.prefix == item.trim());
    let query = Query::parse(request.uri().query());
    query.is_ok_and(|query| query.get("select").is_some_and(|items| items.split(',').any(is_kind)))
}

/// True if [`limit`] applies to the request.
pub(crate) fn is_list(request: &Request) -> bool {
    kind_of(request).is_some()
}

/// The state of [`limit`] for one router.
pub(crate) struct Lists {
    app: AppState,
    batches: Batches,
}

impl Lists {
    pub(crate) fn new(app: &AppState) -> Arc<Self> {
        Arc::new(Self { app: app.clone(), batches: Batches::default() })
    }
}

/// Limits lists, as a middleware. Put it inside access control, which identifies the caller and checks each response.
pub(crate) async fn limit(State(lists): State<Arc<Lists>>, request: Request, next: Next) -> Response {
    match kind_of(&request) {
        // Boxed, so that other requests do not pay for the size of this future.
        Some(kind) => Box::pin(serve(&lists, kind, request, next)).await,
        None => next.run(request).await,
    }
}

async fn serve(Lists { app, batches }: &Lists, kind: Kind, request: Request, next: Next) -> Response {
    let caller = Caller::of(&request);
    let flow = if kind == Kind::Status { Flow::control_of(&caller) } else { Flow::of(&caller) };
    let pool = &app.capacity.lists;
    if kind == Kind::Shared {
        let batch = batches.join(&request);
        batch.wait_for_turn().await;
        match app.permit_unless(pool, &caller, flow, batch.started()).await {
            Err(error) => return error.into_response(),
            Ok(Some(permit)) if batch.start() => return batch.run(request, next, permit).await,
            Ok(permit) => drop(permit),
        }
        if let Some(response) = batch.response().await {
            return response;
        }
    }
    match app.permit_unless(pool, &caller, flow, pending()).await {
        Ok(permit) => relay(next.run(request).await, permit),
        Err(error) => error.into_response(),
    }
}
