//! Has the holders of a stored JAR confirm their copies, before a submission relies on them in place of its own bytes (P3).
//!
//! Each holder hashes its copy, as for `icp check --repair`. So a damaged copy is also recorded as CORRUPT and replaced.

use std::time::Duration;

use client_runtime::node_api::{NodeClient, Verified};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use records::View;
use records::keys::{NodeKey, PackageKey, encode_segment, encode_value};
use records::packages::RecordedCopies;
use records::record::PackageRef;
use tokio::time::{Instant, timeout_at};

use crate::error::ApiError;
use crate::limits::CHECK_BYTES_PER_SECOND;
use crate::state::AppState;

/// How long a holder may take to respond, without the time to read its copy.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other holders are awaited once enough have confirmed, so that their damage is recorded before a job starts.
const LINGER: Duration = Duration::from_millis(200);
/// The most holders that are asked. Every node that has run a job of a backfill holds its JAR.
const MAX_ASKED: usize = 8;

/// True if the nodes have confirmed as many copies as a new package with `needed` copies would have. `view` has the
/// package, its copies and the nodes.
pub(super) async fn has_confirmed_copies(
    app: &AppState,
    view: &View,
    package: &PackageRef,
    needed: u32,
) -> Result<bool, ApiError> {
    app.confirmations.recent_or(&package.op, Box::pin(confirm(app, view, package, needed))).await
}

async fn confirm(app: &AppState, view: &View, package: &PackageRef, needed: u32) -> Result<bool, ApiError> {
    let package_id = &package.id;
    let Some(found) = view.readable(&PackageKey::new(package_id))? else { return Ok(false) };
    let recorded = RecordedCopies::of(view, package_id, &found)?;
    let limit = TIMEOUT + Duration::from_secs(found.bytes / CHECK_BYTES_PER_SECOND);
    let mut responses = FuturesUnordered::new();
    for node in recorded.holders.iter().take(MAX_ASKED) {
        if let Some(address) = view.readable(&NodeKey::new(node))?.and_then(|node| node.value.node_address) {
            // A task of its own, so that a slow holder still repairs its copy.
            responses.push(tokio::spawn(verify(
                app.nodes.clone(),
                node.clone(),
                address,
                package.clone(),
                limit,
            )));
        }
    }
    let (mut intact, mut deadline, mut is_confirmed) = (Vec::new(), Instant::now() + limit, false);
    while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
        intact.extend(response.ok().flatten());
        if !is_confirmed && recorded.suffice(view, package_id, needed, &intact)? {
            is_confirmed = true;
            deadline = deadline.min(Instant::now() + LINGER);
        }
    }
    if !is_confirmed {
        tracing::info!(package = %package_id, recorded = recorded.holders.len(), confirmed = intact.len(), needed, "too few nodes confirmed their copy of a JAR");
    }
    Ok(is_confirmed)
}

/// Returns the node's name if its copy is intact.
async fn verify(
    client: NodeClient,
    node: String,
    address: String,
    PackageRef { id: package, op, .. }: PackageRef,
    limit: Duration,
) -> Option<String> {
    let (name, version) = (encode_segment(&package.name), encode_segment(&package.version));
    let path = format!("/packages/{name}/{version}/verify?op={}&repair=true", encode_value(&op));
    let response = client.post(&address, &path, limit).await.ok().filter(|it| it.status.is_success())?;
    let verified: Verified = serde_json::from_value(response.body).ok()?;
    verified.rows.is_empty().then_some(node)
}
