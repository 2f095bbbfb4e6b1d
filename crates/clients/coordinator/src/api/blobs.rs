//! Serves package files to other nodes, by content hash.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, bad_request, disk_failed, not_found};
use futures_util::TryStreamExt;
use package_files::peer::HOLDERS_HEADER;
use package_files::{Digest, batch, read_chunks};
use rest_types::ErrorResponse;
use tokio::fs::File;

use crate::api::error::no_upload;
use crate::state::PackageNode;

/// Files smaller than this are served to every node, without fan-out.
const FAN_OUT_MIN_BYTES: u64 = 1 << 20;

fn busy(holders: &[String]) -> Response {
    let text = format!("the file is being served to {}: fetch it from there", holders.join(", "));
    let headers = [(HOLDERS_HEADER, holders.join(",")), (header::RETRY_AFTER.as_str(), "1".to_owned())];
    let body = Json(ErrorResponse::new("BUSY", text));
    (StatusCode::SERVICE_UNAVAILABLE, headers, body).into_response()
}

/// Handles `GET /blobs/{hash}`, with an optional range. A large file is served to only two nodes at a time. Further
/// nodes are redirected to those two, so that a package spreads as a tree.
pub(crate) async fn blob(
    State(node): State<Arc<PackageNode>>,
    Path(digest): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let digest: Digest = digest.parse().map_err(bad_request)?;
    let file = open_blob(&node, digest).await?;
    serve(&node, digest, file, &headers).await
}

/// Handles `POST /blobs/batch`: serves those of the files with the given hashes that this node has and that fit into a batch.
pub(crate) async fn blobs(
    State(node): State<Arc<PackageNode>>,
    digests: Result<Json<Vec<Digest>>, JsonRejection>,
) -> Result<Response, ApiError> {
    let Json(mut digests) = digests.map_err(|e| bad_request(e.body_text()))?;
    digests.truncate(batch::MAX_FILES);
    let packed =
        node.on_disk(move |store| batch::pack(digests.iter().filter_map(|digest| store.blob(digest)))).await;
    node.metrics.blob_bytes.inc_by(packed.file_bytes);
    Ok(packed.body.into_response())
}

/// Handles `GET /uploads/{op}`: lists how many bytes of each file this node has received, for the create's standby.
pub(crate) async fn received(
    State(node): State<Arc<PackageNode>>,
    Path(op): Path<String>,
) -> Result<Response, ApiError> {
    let upload = node.uploads.get(&op).ok_or_else(|| no_upload(&op))?;
    Ok(Json(blocking(move || upload.progress()).await).into_response())
}

/// Handles `GET /uploads/{op}/{hash}`, with an optional range: serves what this node has received of a file.
pub(crate) async fn received_bytes(
    State(node): State<Arc<PackageNode>>,
    Path((op, digest)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let digest: Digest = digest.parse().map_err(bad_request)?;
    let upload = node.uploads.get(&op).ok_or_else(|| no_upload(&op))?;
    let partial = match upload.part(&digest) {
        Some(part) => File::open(part).await.ok(),
        None => None,
    };
    let file = match partial {
        Some(file) => file,
        None => open_blob(&node, digest).await?,
    };
    serve(&node, digest, file, &headers).await
}

async fn open_blob(node: &PackageNode, digest: Digest) -> Result<File, ApiError> {
    let path = node.on_disk(move |store| store.blob(&digest)).await;
    let path = path.ok_or_else(|| not_found(format!("no file with hash {digest} is on this node")))?;
    File::open(path).await.map_err(disk_failed)
}

/// Responds with the bytes that the file has now, or with the requested range of them.
async fn serve(
    node: &PackageNode,
    digest: Digest,
    file: File,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let size = file.metadata().await.map_err(disk_failed)?.len();
    if size >= FAN_OUT_MIN_BYTES
        && let Some(holders) = node.fan_out.others(digest, headers)
    {
        return Ok(busy(&holders));
    }
    let from = match headers.get(header::RANGE) {
        None => None,
        Some(range) => Some(range_start(range.to_str().unwrap_or_default(), size)?),
    };
    let start = from.unwrap_or(0);
    let sent = node.metrics.blob_bytes.clone();
    let chunks = read_chunks(file.into_std().await, start..size);
    let body = Body::from_stream(chunks.inspect_ok(move |chunk| {
        sent.inc_by(chunk.len() as u64);
    }));
    let length = (header::CONTENT_LENGTH, (size - start).to_string());
    let kind = (header::CONTENT_TYPE, "application/octet-stream".to_owned());
    Ok(match from {
        None => (StatusCode::OK, [length, kind], body).into_response(),
        Some(start) => {
            let last = size.saturating_sub(1);
            let range = (header::CONTENT_RANGE, format!("bytes {start}-{last}/{size}"));
            (StatusCode::PARTIAL_CONTENT, [length, kind, range], body).into_response()
        }
    })
}

/// Parses `bytes=N-`, the only form that a resumed fetch needs.
fn range_start(range: &str, size: u64) -> Result<u64, ApiError> {
    let start = range.strip_prefix("bytes=").and_then(|r| r.strip_suffix('-')).and_then(|n| n.parse().ok());
    match start {
        Some(start) if start <= size => Ok(start),
        Some(_) => Err(ApiError::new(
            StatusCode::RANGE_NOT_SATISFIABLE,
            "RANGE",
            format!("the range starts after the end of the file, which has {size} bytes"),
        )),
        None => Err(bad_request(format!("invalid range {range:?}: expected bytes=N-"))),
    }
}
