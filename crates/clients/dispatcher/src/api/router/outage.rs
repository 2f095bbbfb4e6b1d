//! Serves the requests that accept stale data from a second router while the store is unavailable.
//!
//! That router has the same handlers and access control, on a state whose client reads the last known records.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::{Router, middleware};
use http::{Method, StatusCode};
use rest_types::{ACCEPT_STALE_HEADER, STALE_HEADER};
use tokio::time::sleep;
use tower::{ServiceExt as _, service_fn};

use super::{RestService, limit_routable, own_routes, reverse_proxy};
use crate::access::{self, Gate};
use crate::api::lists::Lists;
use crate::error::unavailable;
use crate::state::AppState;
use crate::state::outage::StoreContact;

/// How long a request waits for the store during an outage, which may have ended since the last probe.
const HEAD_START: Duration = Duration::from_millis(250);

struct Routers {
    online: Router,
    /// Built at its first use, because most processes never need it.
    stale: LazyLock<Router, Box<dyn FnOnce() -> Router + Send>>,
    contact: Arc<StoreContact>,
}

/// Returns the routes for an outage. Flink's are not among them, because its clients would take stale data for current.
pub(crate) fn routes(stale: &AppState, gate: Option<Gate>) -> Router {
    Router::from(own_routes())
        .fallback(async || unavailable("the store is unavailable, and this route has no stale form"))
        .layer(middleware::from_fn_with_state(Lists::new(stale), limit_routable))
        .with_state(stale.clone())
        .layer(middleware::from_fn_with_state(gate, access::enforce))
}

/// Builds the REST service from both routers.
pub(crate) fn service(
    app: &AppState,
    online: Router,
    stale: impl FnOnce() -> Router + Send + 'static,
) -> RestService {
    let routers =
        Arc::new(Routers { online, stale: LazyLock::new(Box::new(stale)), contact: app.contact.clone() });
    reverse_proxy::wrap(app, RestService::new(service_fn(move |request| serve(routers.clone(), request))))
}

async fn serve(routers: Arc<Routers>, request: Request) -> Result<Response, !> {
    if is_operation(&request) && routers.contact.outage_ms().is_some() {
        return routers.stale.clone().oneshot(request).await;
    }
    if !accepts_stale(&request) {
        return routers.online.clone().oneshot(request).await;
    }
    // Boxed, so that other requests do not pay for the size of this future.
    Box::pin(serve_or_fall_back(&routers, request)).await
}

/// Serves a request from the last known records if the store does not respond.
async fn serve_or_fall_back(routers: &Routers, request: Request) -> Result<Response, !> {
    let (online, contact) = (routers.online.clone(), &routers.contact);
    let (head, body) = request.into_parts();
    let again = Request::from_parts(head.clone(), Body::empty());
    let outage = async {
        sleep(HEAD_START).await;
        contact.until_outage().await
    };
    let age_ms = tokio::select! {
        biased;
        Ok(response) = online.oneshot(Request::from_parts(head, body)) => match contact.outage_ms() {
            Some(age_ms) if response.status() == StatusCode::SERVICE_UNAVAILABLE => age_ms,
            _ => return Ok(response),
        },
        age_ms = outage => age_ms,
    };
    Ok(([(STALE_HEADER, age_ms)], routers.stale.clone().oneshot(again).await?).into_response())
}

/// True for a kill, and for a login to the console.
fn is_operation(request: &Request) -> bool {
    let path = request.uri().path();
    request.method() == Method::POST && (path.starts_with("/outage/") || path == "/ui/login")
}

/// A page of the console marks stale data itself. A long poll must wait for the store.
fn accepts_stale(request: &Request) -> bool {
    let path = request.uri().path();
    let is_page = path == "/ui" || path.starts_with("/ui/");
    request.method() == Method::GET
        && (is_page || path == "/outage" || request.headers().contains_key(ACCEPT_STALE_HEADER))
        && !["/ui/store", "/ui/login/", "/records/changes"].iter().any(|root| path.starts_with(root))
}
