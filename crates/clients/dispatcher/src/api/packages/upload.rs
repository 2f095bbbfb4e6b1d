//! Receives the files of a package whose file list was sent first.
//!
//! The client uploads the missing files, alone or in batches. Any dispatcher forwards them to the coordinator of the create.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::node_api::{ForwardError, NodeError};
use flink_api::{RestError, respond};
use http::StatusCode;
use records::keys::{NodeKey, PackageKey, encode_segment, encode_value};
use records::record::{Package, PackageState};
use records::{PackageId, Scope, View, nodes};
use rest_types::{ErrorResponse, Missing, Received, ReceivedFiles};

use crate::api::openapi::inputs::{Binary, PackagePath};
use crate::api::packages::forward::path_of;
use crate::error::{ApiError, bad_request, unavailable};
use crate::params::{number_of, parameters_of};
use crate::state::AppState;
use crate::state::capacity::Caller;

/// Lists the files that a create still needs.
#[utoipa::path(get, path = "/icp/{name}/{version}/upload", tag = "packages", operation_id = "icp_upload",
    params(PackagePath, ("op" = String, Query, description = "The operation id from the create's response")),
    responses((status = 200, description = "The files that remain to be uploaded", body = Missing),
        (status = 404, description = "The operation is unknown or has ended; repeat the create with its request id to get the outcome", body = ErrorResponse),
        (status = 409, description = "The package is no longer being created", body = ErrorResponse),
        (status = 503, description = "The coordinator was lost; repeat the create with its request id to continue on another node", body = ErrorResponse)))]
pub(crate) async fn missing(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let (op, _) = op_and_offset(&request, &["op"])?;
    let address = coordinator_of(&app, &package, &op).await?;
    let path = format!("{}/upload?op={}", path_of(&package), encode_value(&op));
    Ok(app.nodes.pass_get(&address, &path).await.map_err(RestError::from)?)
}

/// Uploads one file of a package that is being created.
///
/// The body is the file's content from `offset` on. The node verifies the hash when the file is complete.
#[utoipa::path(put, path = "/icp/{name}/{version}/files/{digest}", tag = "packages", operation_id = "icp_upload_file",
    params(PackagePath, ("digest" = String, Path, description = "The file's BLAKE3 hash from the file list"),
        ("op" = String, Query, description = "The operation id from the create's response"),
        ("offset" = Option<u64>, Query, description = "The offset of the body's first byte. It must equal `received`, and defaults to 0")),
    request_body(content = inline(Binary), content_type = "application/octet-stream"),
    responses((status = 200, description = "The bytes were stored", body = Received),
        (status = 400, description = "The body exceeds the listed size, or was interrupted (BROKEN); resume at `received`", body = ErrorResponse),
        (status = 404, description = "The operation is unknown, or the hash is not in its file list", body = ErrorResponse),
        (status = 409, description = "OFFSET: resume at the offset in the message. OVER: the create has ended, or another upload of the file replaced this one", body = ErrorResponse),
        (status = 422, description = "HASH: the content does not match the hash and was discarded", body = ErrorResponse)))]
pub(crate) async fn put_file(
    State(app): State<AppState>,
    Path((name, version, digest)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let package = PackageId::new(&name, &version)?;
    let (op, offset) = op_and_offset(&request, &["op", "offset"])?;
    let route = format!("files/{}?op={}&offset={offset}", encode_segment(&digest), encode_value(&op));
    // After a failure the node keeps the bytes that it received, so the client can resume.
    forward(&app, &package, &op, &route, request).await
}

/// Uploads several small files of a package that is being created.
///
/// The body is a batch of at most 256 files and 1 MiB: for each file its size, as four bytes in big-endian order, and then its
/// content. The node identifies each file by its hash, and ignores one that is not in the file list.
#[utoipa::path(put, path = "/icp/{name}/{version}/files", tag = "packages", operation_id = "icp_upload_files",
    params(PackagePath, ("op" = String, Query, description = "The operation id from the create's response")),
    request_body(content = inline(Binary), content_type = "application/octet-stream"),
    responses((status = 200, description = "The files that were stored", body = ReceivedFiles),
        (status = 400, description = "The batch is malformed or too large, or was interrupted (BROKEN); none of its files was stored", body = ErrorResponse),
        (status = 404, description = "The operation is unknown", body = ErrorResponse),
        (status = 409, description = "OVER: the create has ended", body = ErrorResponse)))]
pub(crate) async fn put_batch(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let package = PackageId::new(&name, &version)?;
    let (op, _) = op_and_offset(&request, &["op"])?;
    forward(&app, &package, &op, &format!("files?op={}", encode_value(&op)), request).await
}

/// Streams the request's body to `route`, below the package's path at the coordinator of the create.
async fn forward(
    app: &AppState,
    package: &PackageId,
    op: &str,
    route: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let _permit = app.upload_permit(Caller::of(&request)).await?;
    // A stale address is harmless, because only a node that runs the upload accepts its files.
    let cached = coordinator_in(&app.mirror.views().borrow(), package, op).ok();
    let address = match cached {
        Some(address) => address,
        None => coordinator_of(app, package, op).await?,
    };
    let response = app.nodes.put_body(&address, &format!("{}/{route}", path_of(package)), request).await;
    let may_be_stale = match &response {
        Ok(response) => response.status == StatusCode::NOT_FOUND,
        Err(error) => matches!(error, ForwardError::Node(NodeError::NotReached { .. })),
    };
    if may_be_stale {
        // The records explain what has become of the create.
        coordinator_of(app, package, op).await?;
    }
    let response = response.map_err(RestError::from)?;
    Ok(respond::json(response.status, &response.body))
}

fn op_and_offset(request: &Request, known: &[&str]) -> Result<(String, u64), ApiError> {
    let query = parameters_of(request, known)?;
    let missing = "op is required: pass the operation id from the create's response";
    let op = query.non_empty("op").ok_or_else(|| bad_request(missing))?;
    Ok((op.to_owned(), number_of(&query, "offset", "a number of bytes")?.unwrap_or(0)))
}

/// Returns the address of the node that coordinates a create.
async fn coordinator_of(app: &AppState, package: &PackageId, op: &str) -> Result<String, ApiError> {
    coordinator_in(&app.fresh(Scope::operation(package)).await?, package, op)
}

fn coordinator_in(view: &View, package: &PackageId, op: &str) -> Result<String, ApiError> {
    let found = view.get(&PackageKey::new(package))?.filter(|found| found.op == op);
    let Some(found) = found else {
        let text = format!(
            "operation {op} of {package} is unknown or has ended; repeat the create with its request id to get the outcome"
        );
        return Err(RestError::new(StatusCode::NOT_FOUND, text).into());
    };
    if found.state != PackageState::Creating {
        return Err(RestError::new(StatusCode::CONFLICT, not_creating_message(package, &found)).into());
    }
    let node = view.get(&NodeKey::new(&found.coordinator.node))?;
    let address = node.and_then(|node| node.value.node_address);
    match address.filter(|_| nodes::is_alive(view, &found.coordinator).unwrap_or(false)) {
        Some(address) => Ok(address),
        None => {
            let coordinator = &found.coordinator.node;
            let text = format!(
                "lost node {coordinator}, which coordinates the create of {package}; repeat the create with its \
                 request id to continue on another node"
            );
            Err(unavailable(text).into())
        }
    }
}

fn not_creating_message(package: &PackageId, found: &Package) -> String {
    match (found.state, &found.error) {
        (PackageState::Ready, _) => format!("{package} is READY and needs no more files"),
        (_, Some(reason)) => format!("the create of {package} was aborted: {reason}"),
        (_, None) => format!("{package} is no longer being created"),
    }
}
