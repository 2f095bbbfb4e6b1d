//! Handles `POST /icp/:name/:version/register`, which makes a package from files that are already on the nodes.
//!
//! A random live node coordinates. Its response, including the findings for each node, is returned unchanged.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use cluster_member::node_api::{NodeError, actor_query};
use flink_rest::{RestError, respond};
use http::StatusCode;
use records::UnitId;
use records::keys::encode_value;

use crate::api::openapi::{Refused, Registered, UnitPath};
use crate::error;
use crate::error::ApiError;
use crate::limits::DEPLOY_DEADLINE;
use crate::params::{actor_of, parameters_of};
use crate::state::AppState;

/// The query parameters of a register. They are forwarded to the coordinator.
const PARAMETERS: &[&str] = &["nodes", "from", "expect", "timeout_ms"];
/// The time that a coordinator may need after its timeout to roll back.
const ROLLBACK_TIME: Duration = Duration::from_secs(10);

/// Creates a package from files that are already on the nodes.
///
/// Each node hashes its files. The package becomes READY only if they are identical on all of the nodes.
#[utoipa::path(post, path = "/icp/{name}/{version}/register", tag = "packages", operation_id = "icp_register",
    params(UnitPath,
        ("nodes" = Option<String>, Query, description = "The nodes that have the files: `all` live server nodes (default), or comma-separated names"),
        ("from" = Option<String>, Query, description = "A directory under `icp.register-from` to copy the files from. Defaults to using the files in `<work-dir>/icp/NAME/VERSION` in place"),
        ("expect" = Option<String>, Query, description = "The manifest digest that the files must have"),
        ("timeout_ms" = Option<u64>, Query, description = "The timeout in milliseconds. Defaults to 5 minutes")),
    responses((status = 200, description = "The package is READY", body = Registered),
        (status = 404, description = "CONTENT_MISSING: no node has any file", body = Refused),
        (status = 409, description = "NOT_EQUAL or UNUSABLE, with `rows`; EXISTS, IN_PROGRESS or REMOVING", body = Refused)))]
pub async fn register(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let unit = UnitId::new(&name, &version)?;
    let query = parameters_of(&request, PARAMETERS)?;
    let mut passed = Vec::new();
    let mut within = DEPLOY_DEADLINE;
    for (parameter, value) in query.iter() {
        if parameter == "timeout_ms" {
            let wrong = || {
                let text = format!("timeout_ms: expected milliseconds, found \"{value}\"");
                RestError::new(StatusCode::BAD_REQUEST, text)
            };
            within = Duration::from_millis(value.parse().map_err(|_| wrong())?);
        }
        passed.push(format!("{parameter}={}", encode_value(value)));
    }
    let passed = passed.join("&") + &actor_query(&actor_of(&request));
    let mut last = error::no_server_node();
    for (_, node) in app.live_servers().await? {
        let Some(address) = node.value.node_address else { continue };
        match app.nodes.post_register(&address, &unit, &passed, within.saturating_add(ROLLBACK_TIME)).await {
            Ok(response) => return Ok(respond::json(response.status, &response.body)),
            // The request was not sent, so it is safe to try the next node.
            Err(error @ NodeError::NotReached { .. }) => last = error.into(),
            Err(error @ NodeError::Lost { .. }) => {
                let text = format!("{error}; outcome unknown: check GET /icp/{name}/{version}");
                return Err(RestError::new(StatusCode::BAD_GATEWAY, text).into());
            }
        }
    }
    Err(last.into())
}
