//! Chooses and calls the node that coordinates the creation of a package.

use axum::extract::Request;
use axum::response::Response;
use cluster_member::node_api::{MAX_FILE_LIST_BYTES, NodeError, NodeResponse};
use flink_rest::{RestError, respond};
use http::StatusCode;
use records::keys::encode_segment;
use records::packages::{PackageStatus, stalled, standby};
use records::{Scope, UnitId};
use rest_model::ErrorCode;
use serde::Deserialize as _;

use crate::body::text_body;
use crate::error;
use crate::error::ApiError;
use crate::services::holders::warn_if_under_replicated;
use crate::state::AppState;

/// Returns the address of a node that responds to a probe. The probe is needed because a streamed body cannot be
/// retried.
pub async fn reachable_server(app: &AppState) -> Result<String, ApiError> {
    first_reachable(app, None).await
}

/// Like [`reachable_server`]. If the package's create has lost its coordinator, prefers the node that has its files.
async fn coordinator_for(app: &AppState, unit: &UnitId) -> Result<String, ApiError> {
    let view = app.fresh(Scope::package(unit)).await?;
    // The node reports an unreadable record.
    let found = stalled(&view, unit).ok().flatten();
    first_reachable(app, found.and_then(|found| standby(&view, &found).ok().flatten())).await
}

async fn first_reachable(app: &AppState, preferred: Option<String>) -> Result<String, ApiError> {
    let mut servers = app.live_servers().await?;
    servers.sort_by_key(|(name, _)| Some(name) != preferred.as_ref());
    let mut last = error::no_server_node();
    for (_, node) in servers {
        let Some(address) = node.value.node_address else { continue };
        match app.nodes.pass_get(&address, "/livez").await {
            Ok(reply) if reply.status().is_success() => return Ok(address),
            Ok(reply) => {
                last = RestError::new(
                    StatusCode::BAD_GATEWAY,
                    format!("node {address} responded with {}", reply.status()),
                )
            }
            Err(error) => last = error.into(),
        }
    }
    Err(last.into())
}

/// Relays the coordinator's response to a create. Adds a `Warning` if the package is READY on fewer than two live
/// nodes.
pub fn created(unit: &UnitId, reply: &NodeResponse) -> Response {
    let response = respond::json(reply.status, &reply.body);
    match PackageStatus::deserialize(&reply.body) {
        Ok(status) if reply.status == StatusCode::OK => {
            warn_if_under_replicated(response, &unit.to_string(), &status.holders())
        }
        _ => response,
    }
}

/// Starts a create from a JSON file list, for `PUT /icp/:name/:version`.
pub async fn begin(
    app: &AppState,
    unit: &UnitId,
    passed: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let list = text_body(request, MAX_FILE_LIST_BYTES, "the list of files").await?.into();
    let address = coordinator_for(app, unit).await?;
    let reply = app.nodes.post_json(&address, &format!("{}?{passed}", path_of(unit)), list).await;
    let reply = reply.map_err(|error| unknown(&error, unit))?;
    Ok(created(unit, &reply))
}

/// Returns the 502 for a change that a node did not respond to, whose outcome is unknown.
pub fn unknown(error: &NodeError, unit: &UnitId) -> RestError {
    let text = format!("{error}; outcome unknown: check GET /icp/{}/{}", unit.name, unit.version);
    error::with_code(RestError::new(StatusCode::BAD_GATEWAY, text), ErrorCode::CoordinatorLost.code())
}

/// Returns the package's path in the node API.
pub fn path_of(unit: &UnitId) -> String {
    format!("/packages/{}/{}", encode_segment(&unit.name), encode_segment(&unit.version))
}
