//! Receives the files of a package whose file list was sent first.
//!
//! The client uploads each file that no node has. Any dispatcher forwards it to the coordinator of the create.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_rest::{RestError, respond};
use http::StatusCode;
use records::keys::{NodeKey, UnitKey, encode_segment, encode_value};
use records::record::{Unit, UnitState};
use records::{Scope, UnitId, nodes};

use crate::api::openapi::{Missing, Received, Refused, UnitPath};
use crate::api::packages::coordinator::path_of;
use crate::error::{self, ApiError};
use crate::params::{number_of, parameters_of};
use crate::state::AppState;

/// `GET /icp/:name/:version/upload?op=`: what is still to be sent.
#[utoipa::path(get, path = "/icp/{name}/{version}/upload", tag = "packages", operation_id = "icp_upload",
    params(UnitPath, ("op" = String, Query, description = "The operation that the create answered")),
    responses((status = 200, description = "What is still to be sent", body = Missing),
        (status = 404, description = "No such operation: its request's outcome tells", body = Refused),
        (status = 409, description = "Nothing is to be sent any more", body = Refused)))]
pub async fn missing(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let unit = UnitId::new(&name, &version)?;
    let (op, _) = which(&request, &["op"])?;
    let address = coordinator_of(&app, &unit, &op).await?;
    let path = format!("{}/upload?op={}", path_of(&unit), encode_value(&op));
    Ok(app.nodes.pass_get(&address, &path).await.map_err(RestError::from)?)
}

/// `PUT /icp/:name/:version/files/:blake3?op=&offset=`: the bytes of one file from `offset` on.
#[utoipa::path(put, path = "/icp/{name}/{version}/files/{digest}", tag = "packages", operation_id = "icp_upload_file",
    params(UnitPath, ("digest" = String, Path, description = "The file's hash, as listed"),
        ("op" = String, Query, description = "The operation that the create answered"),
        ("offset" = Option<u64>, Query, description = "The first byte that is sent: what is received so far")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = 200, description = "Taken", body = Received),
        (status = 400, description = "More than listed, or broken off: what came is kept", body = Refused),
        (status = 404, description = "No such operation, or a hash that is not listed", body = Refused),
        (status = 409, description = "OFFSET: send from the byte that it names; OVER", body = Refused),
        (status = 422, description = "HASH: other bytes than listed, nothing is kept", body = Refused)))]
pub async fn put_file(
    State(app): State<AppState>,
    Path((name, version, digest)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let unit = UnitId::new(&name, &version)?;
    let (op, offset) = which(&request, &["op", "offset"])?;
    let address = coordinator_of(&app, &unit, &op).await?;
    let (digest, op) = (encode_segment(&digest), encode_value(&op));
    let path = format!("{}/files/{digest}?op={op}&offset={offset}", path_of(&unit));
    let answer = app.nodes.put_body(&address, &path, request).await;
    // What came is kept there: the client asks what is missing and goes on.
    let answer = answer.map_err(RestError::from)?;
    Ok(respond::json(answer.status, &answer.body))
}

fn which(request: &Request, known: &[&str]) -> Result<(String, u64), ApiError> {
    let query = parameters_of(request, known)?;
    let missing = "op: the operation that the create answered is missing";
    let op = query.non_empty("op").ok_or_else(|| RestError::new(StatusCode::BAD_REQUEST, missing))?;
    Ok((op.to_owned(), number_of(&query, "offset", "a number of bytes")?.unwrap_or(0)))
}

/// Where the coordinator of a create listens.
async fn coordinator_of(app: &AppState, unit: &UnitId, op: &str) -> Result<String, ApiError> {
    let view = app.fresh(Scope::package(unit)).await?;
    let found = view.get(&UnitKey::new(unit))?.filter(|found| found.op == op);
    let Some(found) = found else {
        let text = format!("operation {op} of {unit} is over: its request's outcome says how it ended");
        return Err(RestError::new(StatusCode::NOT_FOUND, text).into());
    };
    if found.state != UnitState::Creating {
        return Err(RestError::new(StatusCode::CONFLICT, no_longer(unit, &found)).into());
    }
    let node = view.get(&NodeKey::new(&found.coordinator.node))?;
    let address = node.and_then(|node| node.value.node_address);
    match address.filter(|_| nodes::is_alive(&view, &found.coordinator).unwrap_or(false)) {
        Some(address) => Ok(address),
        None => {
            let coordinator = &found.coordinator.node;
            let text =
                format!("node {coordinator}, which creates {unit}, is lost: the create is undone soon");
            Err(error::retry_later(RestError::new(StatusCode::SERVICE_UNAVAILABLE, text)).into())
        }
    }
}

fn no_longer(unit: &UnitId, found: &Unit) -> String {
    match (found.state, &found.error) {
        (UnitState::Ready, _) => format!("{unit} is READY: nothing is to be sent any more"),
        (_, Some(why)) => format!("the create of {unit} was given up: {why}"),
        (_, None) => format!("{unit} is no longer being created"),
    }
}
