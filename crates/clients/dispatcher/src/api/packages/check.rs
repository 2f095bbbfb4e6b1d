//! Handles `POST /icp/:name/:version/check`, which verifies every copy of a package against its manifest.
//!
//! 1. Read the package linearizably, require READY, and remember its operation id.
//! 2. Ask all nodes with a copy concurrently, each with a timeout. A node that does not respond is UNREACHABLE.
//! 3. Read the package again. If its operation or state changed, fail with 409 CHANGED_DURING_CHECK.
//!
//! The handler writes nothing. With `repair`, a node with a corrupt copy updates its own record, and its agent replaces
//! the copy.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::node_api::{Verified, VerifiedFile, WHOLE};
use flink_api::respond;
use http::StatusCode;
use kv_client::{Stored, TypedKey};
use records::keys::{CopyKey, NodeKey, PackageKey, below, encode_value};
use records::packages::ready_package;
use records::record::Package;
use records::{Class, PackageId, Rejection, Scope, View};
use rest_types::{Checked, ErrorResponse, FileRow, RepairRow};

use crate::api::openapi::inputs::PackagePath;
use crate::api::packages::forward::path_of;
use crate::error::ApiError;
use crate::limits::{CHECK_ANSWER, CHECK_BYTES_PER_SECOND, CHECK_LONGEST};
use crate::params::{flag_of, parameters_of, timeout_of};
use crate::services::fan_out::call_all;
use crate::services::jar_packages::text_of;
use crate::state::AppState;

/// A node that has a record of a copy of the package.
struct Holder {
    node: String,
    /// The node's address, or `None` if it is down.
    address: Option<String>,
    /// The recorded state of the copy, unless it is PRESENT.
    recorded_state: Option<String>,
}

/// The findings of one node.
struct NodeReport {
    rows: Vec<FileRow>,
    repair: Option<RepairRow>,
}

/// Verifies a package's checksums on every node.
///
/// Each node with a copy hashes all of its files and compares them with the manifest. Nothing is changed without
/// `repair`.
#[utoipa::path(post, path = "/icp/{name}/{version}/check", tag = "packages", operation_id = "icp_check",
    params(PackagePath, ("repair" = Option<bool>, Query, description = "Replace damaged copies"),
        ("timeout_ms" = Option<u64>, Query, description = "The timeout for each node. Defaults to 30 seconds plus one second for every 16 MiB")),
    responses((status = 200, description = "The findings for each copy", body = Checked),
        (status = 404, description = "The package does not exist", body = ErrorResponse),
        (status = 409, description = "UNIT_NOT_READY or CHANGED_DURING_CHECK", body = ErrorResponse)))]
pub(crate) async fn check(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let package_id = PackageId::new(&name, &version)?;
    let query = parameters_of(&request, &["repair", "timeout_ms"])?;
    let repair = flag_of(&query, "repair")?;
    let requested_limit = timeout_of(&query)?;
    let before = app.fresh(Scope::version(&package_id)).await?;
    let package = ready_package(&before, &package_id)?;
    let Some(found) = before.get(&PackageKey::new(&package_id))? else {
        return Err(Rejection::not_found(format!("there is no package {package_id}")).into());
    };
    let limit = requested_limit.unwrap_or_else(|| default_timeout(found.bytes));
    let holders = holders(&before, &package_id, &package.op)?;
    let requests =
        holders.iter().map(|holder| verify_copy(&app, &package_id, &package.op, holder, repair, limit));
    let reports = call_all(requests).await;
    let after = app.fresh(Scope::version(&package_id)).await?;
    unchanged(&package_id, &found, after.get(&PackageKey::new(&package_id))?.as_ref())?;
    let repairs = repair.then(|| reports.iter().filter_map(|report| report.repair.clone()).collect());
    let rows = reports.into_iter().flat_map(|report| report.rows).collect();
    let checked = Checked::new(package_id.clone(), found.value, rows, repairs);
    tracing::info!(package = %package_id, clean = checked.clean, nodes = holders.len(), repair, "verified the package's copies");
    Ok(respond::ok(&checked))
}

/// Returns the default timeout for a node to verify a package of this size.
fn default_timeout(bytes: u64) -> Duration {
    (CHECK_ANSWER + Duration::from_secs(bytes / CHECK_BYTES_PER_SECOND)).min(CHECK_LONGEST)
}

fn holders(view: &View, package: &PackageId, op: &str) -> Result<Vec<Holder>, Rejection> {
    let mut holders = Vec::new();
    for (key, copy) in view.under::<CopyKey>(&below(CopyKey::PREFIX, package))? {
        if copy.op != op {
            continue;
        }
        let address = view.readable(&NodeKey::new(&key.node))?.and_then(|node| node.value.node_address);
        let state = serde_json::to_value(copy.state).ok().and_then(|word| word.as_str().map(str::to_owned));
        let recorded_state = state.filter(|word| word != "PRESENT");
        holders.push(Holder { node: key.node, address, recorded_state });
    }
    Ok(holders)
}

/// Fails if the package was replaced or removed during the check.
fn unchanged(
    package: &PackageId,
    before: &Package,
    after: Option<&Stored<Package>>,
) -> Result<(), Rejection> {
    let change = match after {
        Some(after) if after.op != before.op => "it was replaced",
        Some(after) if after.state != before.state => "it is being removed",
        Some(_) => return Ok(()),
        None => "it was removed",
    };
    Err(Rejection::new(Class::ChangedDuringCheck, format!("{package} changed during the check: {change}")))
}

async fn verify_copy(
    app: &AppState,
    package: &PackageId,
    op: &str,
    holder: &Holder,
    repair: bool,
    limit: Duration,
) -> NodeReport {
    let whole = |state: &str, detail| FileRow::new(&holder.node, WHOLE, state, detail);
    let unreachable = |reason| NodeReport { rows: vec![whole("UNREACHABLE", Some(reason))], repair: None };
    let Some(address) = &holder.address else { return unreachable("the node is not alive".into()) };
    let path = format!("{}/verify?op={}&repair={repair}", path_of(package), encode_value(op));
    let response = match app.nodes.post(address, &path, limit).await {
        Ok(response) if response.status == StatusCode::OK => response.body,
        Ok(response) => {
            let text = text_of(&response.body);
            return unreachable(format!("the node responded with {}: {text}", response.status.as_u16()));
        }
        Err(error) => return unreachable(error.to_string()),
    };
    let verified: Verified = match serde_json::from_value(response) {
        Ok(verified) => verified,
        Err(error) => return unreachable(format!("failed to parse the node's response: {error}")),
    };
    let row = |row: VerifiedFile| FileRow::new(&holder.node, &row.file, row.state.as_str(), row.detail);
    let mut rows: Vec<_> = verified.rows.into_iter().map(row).collect();
    if verified.left_off > 0
        && let Some(last) = rows.last()
    {
        rows.push(whole(&last.state, Some(format!("and {} more files", verified.left_off))));
    }
    if rows.is_empty() {
        rows.push(whole("OK", None));
    }
    if let Some(recorded_state) = &holder.recorded_state {
        rows.iter_mut().filter(|row| row.file == WHOLE).for_each(|row| {
            row.detail = Some(format!("the copy is recorded as {recorded_state}"));
        });
    }
    let repair = verified.repair.map(|repair| RepairRow::new(&holder.node, repair.state, repair.uses));
    NodeReport { rows, repair }
}
