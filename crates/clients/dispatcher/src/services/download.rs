//! Streams one file of a package from a node that holds it.

use std::sync::Arc;

use axum::response::Response;
use client_runtime::node_api::{NodeError, sources};
use flink_api::RestError;
use http::{HeaderMap, StatusCode};
use records::keys::{ManifestKey, PackageKey};
use records::ownership::Actor;
use records::packages::ready_package;
use records::record::{Manifest, PackageRef, PackageState};
use records::{PackageId, Rejection, Scope, View};

use crate::error::ApiError;
use crate::state::AppState;
use crate::state::file_lists::Hashes;

/// Streams the file, or the requested `range` of it, from the first node that can provide it, if the actor may read it.
/// With the package's operation id `op`, the package may also be REMOVING, because the jobs that pin
/// it still need its files.
pub(crate) async fn file_of(
    app: &AppState,
    actor: &Actor,
    package_id: &PackageId,
    op: Option<&str>,
    digest: &str,
    range: HeaderMap,
) -> Result<Response, ApiError> {
    let view = app.fresh(Scope::nodes().and_key(&PackageKey::new(package_id)).and_copies(package_id)).await?;
    let package = view.get(&PackageKey::new(package_id))?;
    if let Some(package) = &package {
        app.check_package_readable(actor, package_id, package)?;
    }
    match op.zip(package) {
        Some((op, found)) if found.op != op => {
            return Err(
                Rejection::not_found(format!("{package_id} does not have the operation id {op:?}")).into()
            );
        }
        Some((_, found)) if found.state == PackageState::Removing => {}
        _ => drop(ready_package(&view, package_id)?),
    }
    let addresses = holders_of(app, &view, package_id, digest).await?;
    let path = format!("/blobs/{digest}");
    let (mut failures, mut unreached) = (Vec::new(), 0);
    for address in addresses {
        match app.nodes.pass_get_with(&address, &path, range.clone()).await {
            Ok(response)
                if response.status().is_success()
                    || response.status() == StatusCode::RANGE_NOT_SATISFIABLE =>
            {
                return Ok(response);
            }
            Ok(response) => failures.push(format!("{address} responded with {}", response.status())),
            Err(error) => {
                unreached += usize::from(matches!(error, NodeError::NotReached { .. }));
                failures.push(error.to_string());
            }
        }
    }
    // Another dispatcher may reach the holders.
    let is_cut_off = unreached > 0 && unreached == failures.len();
    let status = if is_cut_off { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_GATEWAY };
    let failures =
        if failures.is_empty() { "no node with a copy is alive".to_owned() } else { failures.join("; ") };
    let text = format!("failed to download the file of {package_id} from any node: {failures}; try again");
    Err(RestError::new(status, text).into())
}

/// Streams the file at `path` in a package that a run pins. The caller has checked the right to that run.
pub(crate) async fn file_at(app: &AppState, package: &PackageRef, path: &str) -> Result<Response, ApiError> {
    let (package_id, key) = (&package.id, PackageKey::new(&package.id));
    let found = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
    let manifest = manifest_of(app, found.and_then(|found| found.value.manifest)).await?;
    let file = manifest.and_then(|manifest| manifest.files.into_iter().find(|file| file.path == path));
    let file = file.ok_or_else(|| Rejection::not_found(format!("package {package_id} was removed")))?;
    file_of(app, &Actor::ANONYMOUS, package_id, Some(&package.op), &file.hash, HeaderMap::new()).await
}

async fn manifest_of(app: &AppState, digest: Option<String>) -> Result<Option<Manifest>, ApiError> {
    let Some(key) = digest.map(|digest| ManifestKey { digest }) else { return Ok(None) };
    Ok(app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.map(|stored| stored.value))
}

/// Returns the addresses of the nodes that hold the package. Fails if the package does not contain the file.
async fn holders_of(
    app: &AppState,
    view: &View,
    package: &PackageId,
    digest: &str,
) -> Result<Vec<String>, ApiError> {
    let none = || Rejection::not_found(format!("{package} has no file with hash {digest}"));
    let found = view.get(&PackageKey::new(package))?.ok_or_else(none)?;
    let list = found.manifest.as_deref().ok_or_else(none)?;
    let hashes = match app.file_lists.get(list) {
        Some(hashes) => hashes,
        None => {
            let manifest = manifest_of(app, Some(list.to_owned())).await?.ok_or_else(none)?;
            let hashes: Hashes = Arc::new(manifest.files.into_iter().map(|file| file.hash).collect());
            app.file_lists.insert(list, hashes.clone());
            hashes
        }
    };
    if !hashes.contains(digest) {
        return Err(none().into());
    }
    Ok(sources(view, package, &found, "")?)
}
