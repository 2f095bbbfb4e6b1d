//! Routes the part of the node API that concerns packages. Dispatchers and other nodes call it.
//!
//! Paths that start with `...` are below `/packages/{name}/{version}`. A dispatcher's package routes pass their parameters
//! and responses through, so `docs/openapi.json` describes most of them.
//!
//! | route | purpose |
//! |---|---|
//! | `PUT ...`, `POST ...` | create a package from a multipart body or a file list, with this node as the coordinator |
//! | `GET .../upload`, `PUT .../files/{digest}` | list what an upload lacks; upload one file from an offset |
//! | `PUT .../files` | upload a batch of small files |
//! | `GET /uploads/{op}`, `GET /uploads/{op}/{digest}` | what an upload has received so far, for the create's standby |
//! | `POST .../register`, `GET .../inspection` | coordinate a register; the files that this node found for one |
//! | `POST .../verify`, `POST .../pull` | verify or fetch this node's copy |
//! | `GET /packages`, `GET .../manifest` | what is on disk, regardless of the records |
//! | `POST /blobs/have`, `GET /blobs/{digest}` | which of these files this node has; download one |
//! | `POST /blobs/batch` | download a batch of small files |

mod blobs;
mod create_query;
mod error;
mod maintenance;
mod packages;
mod register;
mod uploads;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request};
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use client_runtime::body::check_length;
use client_runtime::node_api::MAX_FILE_LIST_BYTES;
use client_runtime::node_api::error::ApiError;

use crate::state::PackageNode;

/// Returns the routes for packages, blobs and uploads. The node serves them on its port, behind its authorization.
pub fn routes(node: Arc<PackageNode>) -> Router {
    let file_list = || (middleware::from_fn(check_list_length), DefaultBodyLimit::max(MAX_FILE_LIST_BYTES));
    Router::new()
        .route("/packages", get(packages::list))
        .route(
            "/packages/{name}/{version}",
            put(packages::put_package)
                .layer(DefaultBodyLimit::disable())
                .merge(post(uploads::begin).layer(file_list())),
        )
        .route("/packages/{name}/{version}/upload", get(uploads::missing))
        .route(
            "/packages/{name}/{version}/files/{digest}",
            put(uploads::put_file).layer(DefaultBodyLimit::disable()),
        )
        .route("/packages/{name}/{version}/files", put(uploads::put_batch))
        .route("/uploads/{op}", get(blobs::received))
        .route("/uploads/{op}/{digest}", get(blobs::received_bytes))
        .route("/blobs/have", post(uploads::have).layer(file_list()))
        .route("/packages/{name}/{version}/manifest", get(packages::manifest))
        .route("/packages/{name}/{version}/register", post(register::post))
        .route("/packages/{name}/{version}/inspection", get(register::inspection))
        .route("/blobs/batch", post(blobs::blobs).layer(file_list()))
        .route("/blobs/{digest}", get(blobs::blob))
        .route("/packages/{name}/{version}/verify", post(maintenance::verify))
        .route("/packages/{name}/{version}/pull", post(maintenance::pull))
        .with_state(node)
}

/// Rejects a list by its declared length. `DefaultBodyLimit` only counts the bytes as they arrive.
async fn check_list_length(request: Request, next: Next) -> Result<Response, ApiError> {
    check_length(request.headers(), MAX_FILE_LIST_BYTES)
        .map_err(|error| ApiError::new(error.status(), "BAD_REQUEST", error.errors().concat()))?;
    Ok(next.run(request).await)
}
