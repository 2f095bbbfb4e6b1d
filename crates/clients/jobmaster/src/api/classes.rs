//! Finds the files of a package that have a class.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use client_runtime::node_api::ClassQuery;
use client_runtime::node_api::error::{ApiError, disk_failed};

use crate::engine::package_class::holders;
use crate::state::NodeState;

/// Handles `POST /classes/find`.
pub(super) async fn find(
    State(node): State<Arc<NodeState>>,
    axum::Json(ClassQuery { package, class }): axum::Json<ClassQuery>,
) -> Result<Response, ApiError> {
    let found = node.packages.on_disk(move |store| {
        let (name, version) = (&package.id.name, &package.id.version);
        let files = store.class_path(name, version, &package.op).map_err(disk_failed)?;
        let root = store.layout().package(name, version).map_err(disk_failed)?;
        holders(&class, &root, &files).map_err(disk_failed)
    });
    Ok(axum::Json(found.await?).into_response())
}
