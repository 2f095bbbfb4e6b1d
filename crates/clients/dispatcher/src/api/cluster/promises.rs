//! Handles `POST /promises`, which works without the store.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::respond;
use http::uri::Authority;
use records::names::check_node;
use rest_types::{ErrorResponse, PromiseRequest, Promised};

use crate::body::text_body;
use crate::error::{ApiError, bad_request};
use crate::params::parameters_of;
use crate::state::AppState;

const MAX_BODY_BYTES: usize = 4096;

/// Promises a node not to move its jobs.
///
/// Nodes send this while they cannot renew their lease. A promise lasts for the lease's TTL. Besides admins, the
/// certificates of nodes and dispatchers may use this route.
#[utoipa::path(post, path = "/promises", tag = "nodes", operation_id = "node_promises",
    request_body = PromiseRequest,
    responses((status = 200, description = "The promises that are granted", body = Promised),
        (status = 400, description = "The body is invalid", body = ErrorResponse)))]
pub(crate) async fn promise(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let body = text_body(request, MAX_BODY_BYTES, "the body").await?;
    let PromiseRequest { mut leases, node, address, .. } =
        serde_json::from_str(&body).map_err(|error| bad_request(format!("the body: {error}")))?;
    if leases.len() > PromiseRequest::MAX_LEASES {
        let text = format!("leases: expected at most {}, found {}", PromiseRequest::MAX_LEASES, leases.len());
        return Err(bad_request(text).into());
    }
    // An odd name or address must not cost the node its promises.
    if let Some((node, address)) = node.zip(address)
        && check_node(&node).is_ok()
        && address.parse::<Authority>().is_ok()
    {
        app.contact.note_node(node, address);
    }
    Ok(respond::ok(&app.promises.with(|promises, now_ms| {
        leases.retain(|lease| promises.promise(*lease, now_ms));
        Promised { witness: promises.id().to_owned(), leases }
    })))
}
