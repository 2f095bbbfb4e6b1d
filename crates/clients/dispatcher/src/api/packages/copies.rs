//! Reports a package's references and a node's packages, and pulls a package to a node.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use package_files::{DiskState, OnDisk};
use records::keys::{NodeKey, PackageKey};
use records::names::check_node;
use records::nodes::nodes_line;
use records::packages::{Found, Published, Refs, node_packages, refs as plan_refs};
use records::{PackageId, Rejection, Scope, View, mod_revision};
use rest_types::{ErrorResponse, NodePackages, Pulled};
use serde::Deserialize;
use serde_json::Value;

use crate::api::openapi::inputs::PackagePath;
use crate::api::packages::forward::path_of;
use crate::error::{ApiError, bad_request};
use crate::limits::{CREATE_DEADLINE, NODE_ANSWER};
use crate::params::{QueryParameters as _, Stale, parameters_of, timeout_of};
use crate::state::AppState;

/// Lists the schedules, deployments, jobs and nodes that hold a package.
#[utoipa::path(get, path = "/icp/{name}/{version}/refs", tag = "packages", operation_id = "icp_refs",
    params(PackagePath, Stale),
    responses((status = 200, description = "The package's references", body = Refs),
        (status = 404, description = "The package does not exist", body = ErrorResponse)))]
pub(crate) async fn refs(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let package = PackageId::new(&name, &version)?;
    let freshness = Stale::of(&request)?.freshness();
    let view = app.view(Scope::version(&package), freshness).await?;
    Ok(respond::ok(&plan_refs(&view, &package)?))
}

/// Copies a package to a node.
///
/// The request returns when the node has fetched and verified all files.
#[utoipa::path(post, path = "/icp/{name}/{version}/pull", tag = "packages", operation_id = "icp_pull",
    params(PackagePath, ("node" = String, Query, description = "The node that fetches the package"),
        ("timeout_ms" = Option<u64>, Query, description = "The timeout in milliseconds. Defaults to 5 minutes")),
    responses((status = 200, description = "The node holds the package", body = Pulled),
        (status = 404, description = "The package or the node does not exist", body = ErrorResponse),
        (status = 409, description = "UNIT_NOT_READY or OCCUPIED", body = ErrorResponse),
        (status = 502, description = "NO_SOURCE: no live node could provide the files", body = ErrorResponse),
        (status = 504, description = "TIMEOUT: the node continues the transfer in the background", body = ErrorResponse)))]
pub(crate) async fn pull(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let package_id = PackageId::new(&name, &version)?;
    let query = parameters_of(&request, &["node", "timeout_ms"])?;
    let limit = timeout_of(&query)?.unwrap_or(CREATE_DEADLINE);
    let view = app.fresh(Scope::nodes().and_key(&PackageKey::new(&package_id))).await?;
    let Some(node) = query.non_empty("node") else {
        let text = format!("node is required: name the node to pull {package_id} to; {}", nodes_line(&view)?);
        return Err(bad_request(text).into());
    };
    let address = node_address(&view, node)?;
    let path = format!("{}/pull?timeout_ms={}", path_of(&package_id), limit.as_millis());
    let response = app.nodes.post(&address, &path, limit + NODE_ANSWER).await.map_err(|error| {
        let text = format!("node {node}: {error}; outcome unknown: check GET /nodes/{node}/icp");
        RestError::new(StatusCode::BAD_GATEWAY, text)
    })?;
    tracing::info!(package = %package_id, node, status = response.status.as_u16(), "package pull ended");
    Ok(respond::json(response.status, &response.body))
}

/// Returns the address of a live node.
fn node_address(view: &View, name: &str) -> Result<String, ApiError> {
    check_node(name)?;
    let Some(node) = view.get(&NodeKey { node: name.to_owned() })? else {
        let text = format!("there is no live node {name}; {}", nodes_line(view)?);
        return Err(Rejection::not_found(text).into());
    };
    match node.value.node_address.clone() {
        Some(address) if node.runs_jobs() => Ok(address),
        _ => {
            let text = format!("{name} is not a node and holds no packages; {}", nodes_line(view)?);
            Err(bad_request(text).into())
        }
    }
}

/// Lists the packages on a node.
///
/// The response compares the store's records with the node's disk. `drift` marks each package for which they disagree.
#[utoipa::path(get, path = "/nodes/{node}/icp", tag = "nodes", operation_id = "node_icp",
    params(("node" = String, Path, description = "The node's name"), Stale),
    responses((status = 200, description = "The node's packages", body = NodePackages),
        (status = 404, description = "The node does not exist", body = ErrorResponse)))]
pub(crate) async fn on_node(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    check_node(&node)?;
    let freshness = Stale::of(&request)?.freshness();
    let view = app.packages_and_nodes(freshness).await?;
    let alive = view.get(&NodeKey { node: node.clone() })?;
    let (status, disk, disk_error) = match alive {
        None => ("OFFLINE", None, Some("the node is not alive".to_owned())),
        Some(_) => match disk_of(&app, &node_address(&view, &node)?).await {
            Ok(disk) => ("ALIVE", Some(disk), None),
            Err(reason) => ("UNREACHABLE", None, Some(reason)),
        },
    };
    // Read the records again, so that changes made during the request to the node are not reported as drift.
    let view = match disk {
        Some(_) => app.packages_and_nodes(freshness).await?,
        None => view,
    };
    let found: Option<Vec<Found>> =
        disk.as_ref().map(|disk| disk.iter().map(|it| found(it.package.clone())).collect());
    let mut packages = node_packages(&view, &node, found.as_deref())?;
    if app.audience.is_limited() {
        // The disk also has the packages that the view hides.
        packages.retain(|row| {
            PackageId::new(&row.name, &row.version)
                .is_ok_and(|package_id| mod_revision(&view, &PackageKey { package: package_id }) > 0)
        });
    }
    for Listed { package, damage } in disk.into_iter().flatten() {
        let row = packages.iter_mut().find(|row| row.name == package.name && row.version == package.version);
        if let Some((row, damage)) = row.filter(|row| row.status == Some("PRESENT") && !row.drift).zip(damage)
        {
            (row.drift, row.why) =
                (true, Some(format!("the copy is recorded as PRESENT, but is damaged: {damage}")));
        }
    }
    if status == "OFFLINE" && packages.is_empty() {
        let text = format!("there is no node {node}; {}", nodes_line(&view)?);
        return Err(Rejection::not_found(text).into());
    }
    Ok(respond::ok(&NodePackages { node, status: status.to_owned(), packages, disk_error }))
}

/// One entry of a node's `GET /packages`.
#[derive(Deserialize)]
struct Listed {
    #[serde(flatten)]
    package: OnDisk,
    /// The damage that the node's quick check found.
    damage: Option<String>,
}

/// Lists the packages on a node's disk.
async fn disk_of(app: &AppState, address: &str) -> Result<Vec<Listed>, String> {
    let listed: Value = app.nodes.get_json(address, "/packages").await.map_err(|error| error.to_string())?;
    serde_json::from_value(listed).map_err(|error| {
        format!("failed to parse the response of node {address}: {error}; it may run a different version")
    })
}

fn found(listed: OnDisk) -> Found {
    let published = match listed.state {
        DiskState::Published { op, digest, bytes, files, tentative: _ } => {
            Some(Published { op, digest: digest.to_string(), bytes, files: files as u64 })
        }
        DiskState::Unregistered => None,
    };
    Found { name: listed.name, version: listed.version, published }
}
