//! Serves a repeated query of a run's status at a replica without the router, whose layers cost more than the query.
//!
//! It uses the same access rules and the same read as the route does. It only ever returns a 200 for a run that has not changed.
//! Every other request goes to the router, which repeats the checks, and builds, audits and throttles the errors.

use axum::response::Response;
use http::Method;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use records::TriggerId;
use records::ownership::Actor;
use tokio::time::timeout;

use crate::access::{Gate, RECHECK_INTERVAL};
use crate::admission::parse::trigger_id::parse_trigger;
use crate::api::run_async::status::repeat;
use crate::state::AppState;

/// Returns `None` if the router must serve the request.
pub(crate) async fn respond(app: &AppState, gate: Option<&Gate>, head: &Parts) -> Option<Response> {
    let remembered =
        app.statuses.get(&trigger_of(head)?).filter(|remembered| remembered.rendered.is_some())?;
    let response = async {
        let actor = match gate {
            Some(gate) => gate.reader_of_status(head).await?,
            None => Actor::ANONYMOUS,
        };
        repeat(app, actor, &remembered).await
    };
    // A request that takes longer, as during an election, needs its rights checked again.
    timeout(RECHECK_INTERVAL, response).await.ok()?
}

/// Returns the trigger id of a plain `GET /run-async/ID`.
fn trigger_of(head: &Parts) -> Option<TriggerId> {
    let segment = head.uri.path().strip_prefix("/run-async/")?;
    let is_plain = head.method == Method::GET
        && head.uri.query().is_none()
        && !segment.contains('/')
        && !head.headers.contains_key("x-forwarded-prefix");
    if !is_plain {
        return None;
    }
    parse_trigger(&percent_decode_str(segment).decode_utf8().ok()?).ok()
}
