//! Handles `GET /icp/:name/:version/files/:hash`, which downloads one file of a package.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use http::header;
use records::PackageId;
use rest_types::ErrorResponse;

use crate::api::openapi::inputs::{Binary, PackagePath};
use crate::error::ApiError;
use crate::params::{actor_of, parameters_of};
use crate::services::download::file_of;
use crate::state::AppState;

/// Downloads one file of a package.
///
/// `GET /records?select=/icp/manifest/DIGEST`, with the `digest` of the package, lists its files and their hashes.
/// Send `Range: bytes=N-` to resume an interrupted download.
#[utoipa::path(get, path = "/icp/{name}/{version}/files/{digest}", tag = "packages", operation_id = "icp_file",
    params(PackagePath, ("digest" = String, Path, description = "The file's BLAKE3 hash from the manifest"),
        ("op" = Option<String>, Query, description = "The package's operation id. With it, a REMOVING package is served too"),
        ("range" = Option<String>, Header, description = "`bytes=N-` starts the download at offset N")),
    responses((status = 200, description = "The file's content", content_type = "application/octet-stream", body = inline(Binary)),
        (status = 206, description = "The file's content from the requested offset", content_type = "application/octet-stream", body = inline(Binary)),
        (status = 403, description = "The package has the files of a job that the caller may not change", body = ErrorResponse),
        (status = 404, description = "The package does not exist or does not contain the file", body = ErrorResponse),
        (status = 409, description = "UNIT_NOT_READY", body = ErrorResponse),
        (status = 416, description = "RANGE: the offset is beyond the end of the file", body = ErrorResponse),
        (status = 502, description = "No live node could provide the file", body = ErrorResponse)))]
pub(crate) async fn file(
    State(app): State<AppState>,
    Path((name, version, digest)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let query = parameters_of(&request, &["op"])?;
    let range = request
        .headers()
        .get(header::RANGE)
        .map(|range| (header::RANGE, range.clone()))
        .into_iter()
        .collect();
    file_of(&app, &actor_of(&request), &package, query.get("op"), &digest, range).await
}
