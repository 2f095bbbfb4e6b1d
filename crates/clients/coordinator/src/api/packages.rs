//! Handles creating a package from a multipart body, listing the packages on disk, and reading a manifest.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use client_runtime::body::declared_length;
use client_runtime::node_api::error::{ApiError, bad_request, disk_failed, not_found};
use package_files::DiskState;
use records::PackageId;
use serde_json::json;
use server_runtime::Form;

use crate::api::create_query::PutQuery;
use crate::copies::repair::quick_damage;
use crate::create::create_from_form;
use crate::state::PackageNode;

pub(super) async fn put_package(
    State(node): State<Arc<PackageNode>>,
    Path((name, version)): Path<(String, String)>,
    query: Result<Query<PutQuery>, QueryRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let Query(query) = query.map_err(|e| bad_request(e.body_text()))?;
    let actor = query.actor();
    let params = query.create(package, declared_length(request.headers()).unwrap_or(0))?;
    let body = Form::of(request).await.map_err(|e| bad_request(e.to_string()))?;
    let status = create_from_form(node, params, body, actor).await?;
    Ok(axum::Json(status).into_response())
}

pub(super) async fn list(State(node): State<Arc<PackageNode>>) -> Result<Response, ApiError> {
    let found = node.on_disk(package_files::PackageStore::list).await.map_err(disk_failed)?;
    let mut listed = Vec::new();
    for package in found {
        let mut entry = json!(package);
        if matches!(package.state, DiskState::Published { .. })
            && let Ok(package_id) = PackageId::new(&package.name, &package.version)
            && let Some(damage) = quick_damage(&node, &package_id).await
        {
            entry["damage"] = json!(damage);
        }
        listed.push(entry);
    }
    Ok(axum::Json(listed).into_response())
}

pub(super) async fn manifest(
    State(node): State<Arc<PackageNode>>,
    Path((name, version)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let found = node.on_disk(move |store| store.installed(&package.name, &package.version)).await;
    match found.map_err(disk_failed)? {
        Some(found) => Ok(axum::Json(found.manifest).into_response()),
        None => Err(not_found(format!("{name}:{version} is not on this node"))),
    }
}
