//! Handles operator requests to verify this node's copy of a package, or to pull one.
//!
//! A verification writes nothing unless it is asked to repair. Then the record of a damaged copy becomes CORRUPT, and
//! the package agent replaces the copy (`copies::repair`). A pull fetches a package in the same way as a starting
//! job.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, bad_request};
use client_runtime::node_api::{Repair, Verified, VerifiedFile, WHOLE};
use client_runtime::session::ActiveSession;
use package_files::{FileState, StoreError, VerifyReport};
use records::keys::PackageKey;
use records::packages::ready_package;
use records::record::{Package, PackageRef};
use records::{PackageId, Rejection, Scope};
use rest_types::Pulled;
use serde::Deserialize;
use tokio::sync::oneshot;

use crate::copies::repair::{describe_damage, mark_corrupt};
use crate::copies::{Requester, ensure, manifest_of};
use crate::limits::{CREATE_DEADLINE_MAX, PULL_DEADLINE, VERIFY_ROWS};
use crate::state::{PackageNode, request_session};

/// The query of a verification.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VerifyQuery {
    op: Option<String>,
    repair: Option<bool>,
}

/// The query of a pull.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PullQuery {
    timeout_ms: Option<u64>,
}

/// Returns a session for one request. It is lost when the node's registration ends.
fn session_of(node: &PackageNode) -> Result<ActiveSession, ApiError> {
    request_session(node).ok_or_else(not_registered)
}

fn not_registered() -> ApiError {
    let text = "this node is not registered in the store; try again";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_REGISTERED", text)
}

/// Handles `POST /packages/{name}/{version}/verify?op=OP[&repair=true]`: hashes this node's copy.
pub(crate) async fn verify(
    State(node): State<Arc<PackageNode>>,
    Path((name, version)): Path<(String, String)>,
    query: Result<Query<VerifyQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let id = PackageId::new(&name, &version)?;
    let Query(query) = query.map_err(|e| bad_request(e.body_text()))?;
    let op = query.op.filter(|op| !op.is_empty());
    let op = op.ok_or_else(|| bad_request("op is missing: pass the operation id of the copy to verify"))?;
    let package = PackageRef::new(id, op);
    let session = session_of(&node)?;
    let _done = session.lost.clone().drop_guard();
    let found = load_record(&node, &session, &package).await?;
    let (files, checked) = verify_copy(&node, &session, &package, &found).await?;
    let mut response = Verified { op: package.op.clone(), files, rows: vec![], left_off: 0, repair: None };
    let damage = add_damage(&mut response, checked);
    if let Some(damage) = damage.filter(|_| query.repair == Some(true)) {
        let is_corrupt = mark_corrupt(&node, &session, &package, &damage).await?;
        let uses = node.usage_counts.running(&package.op);
        let state = match (is_corrupt, uses) {
            (false, _) => "NONE",
            (true, 0) => "BEGUN",
            (true, _) => "WAITING",
        };
        response.repair = Some(Repair { state: state.into(), uses });
    }
    Ok(axum::Json(response).into_response())
}

/// Loads the package's record. Fails if the package has another operation id by now.
async fn load_record(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<Package, ApiError> {
    let view = session.load(&*node.kv, Scope::default().and_key(&PackageKey::new(&package.id))).await?;
    let found = view.get(&PackageKey::new(&package.id))?.map(|found| found.value);
    match found {
        Some(found) if found.op == package.op => Ok(found),
        Some(found) => {
            let text = format!("{} now has operation id {}, not {}", package.id, found.op, package.op);
            Err(Rejection::fenced(text).into())
        }
        None => Err(Rejection::not_found(format!("there is no package {}", package.id)).into()),
    }
}

/// Compares the copy with the manifest in the store. Verifications of one package run one at a time, even if the caller
/// of the first has disconnected.
async fn verify_copy(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
    found: &Package,
) -> Result<(usize, Result<Option<VerifyReport>, StoreError>), ApiError> {
    let manifest = manifest_of(node, session, found).await?;
    let files = manifest.files().len();
    let lock = node.verifications.of(&package.op).lock_owned().await;
    let (store, package) = (node.store.clone(), package.clone());
    let checked = blocking(move || {
        let _lock = lock;
        let PackageId { name, version, .. } = &package.id;
        store.verify_against(name, version, &package.op, &manifest)
    });
    Ok((files, checked.await))
}

/// Adds the damaged files to `response`. Returns a summary of the damage, if any.
fn add_damage(response: &mut Verified, checked: Result<Option<VerifyReport>, StoreError>) -> Option<String> {
    let whole = |state, detail: String| VerifiedFile { file: WHOLE.into(), state, detail: Some(detail) };
    match checked {
        Ok(Some(report)) => {
            let damaged =
                report.damage().map(|(path, state)| VerifiedFile { file: path.into(), state, detail: None });
            response.rows = damaged.collect();
            response.left_off = response.rows.len().saturating_sub(VERIFY_ROWS);
            response.rows.truncate(VERIFY_ROWS);
            describe_damage(&report)
        }
        Ok(None) => {
            let text = "this node has no copy with this operation id on disk";
            response.rows = vec![whole(FileState::Missing, text.into())];
            Some(text.into())
        }
        Err(error) => {
            response.rows = vec![whole(FileState::Unreadable, error.to_string())];
            Some(error.to_string())
        }
    }
}

/// Handles `POST /packages/{name}/{version}/pull[?timeout_ms=N]`: responds when the package is PRESENT here.
pub(crate) async fn pull(
    State(node): State<Arc<PackageNode>>,
    Path((name, version)): Path<(String, String)>,
    query: Result<Query<PullQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let Query(query) = query.map_err(|e| bad_request(e.body_text()))?;
    let limit = query.timeout_ms.map_or(PULL_DEADLINE, Duration::from_millis).min(CREATE_DEADLINE_MAX);
    if limit.is_zero() {
        return Err(bad_request("invalid timeout_ms=0: expected a positive number of milliseconds"));
    }
    let pulled = tokio::time::timeout(limit, pull_now(&node, &package)).await;
    let found = pulled.unwrap_or_else(|_| {
        let text =
            format!("{package} is not on node {} after {limit:?}; the node keeps fetching it", node.name);
        Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text))
    })?;
    Ok(axum::Json(Pulled::new(package, found, &node.name)).into_response())
}

async fn pull_now(node: &Arc<PackageNode>, package_id: &PackageId) -> Result<Package, ApiError> {
    let session = session_of(node)?;
    let view = session.load(&*node.kv, Scope::version(package_id)).await?;
    let package = ready_package(&view, package_id)?;
    let found = load_record(node, &session, &package).await?;
    // A separate task, so that the fetch continues if the caller disconnects.
    let (sender, outcome) = oneshot::channel();
    let node = node.clone();
    tokio::spawn(async move {
        let done = tokio::select! {
            done = ensure(&node, &session, &package, Requester::Node) => done,
            () = session.lost.cancelled() => Err(Rejection::fenced("this node lost its registration").into()),
        };
        session.lost.cancel();
        let _ = sender.send(done);
    });
    match outcome.await {
        Ok(Ok(())) => Ok(found),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "PANICKED", "the pull task panicked")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh() -> Verified {
        Verified { op: "op".into(), files: 5000, rows: vec![], left_off: 0, repair: None }
    }

    #[test]
    fn an_answer_names_what_is_wrong_and_no_more_than_so_much() {
        let mut clean = VerifyReport::default();
        clean.files.insert("good".into(), FileState::Ok);
        let mut response = fresh();
        assert_eq!(add_damage(&mut response, Ok(Some(clean.clone()))), None);
        assert!(response.rows.is_empty());
        let mut damaged = clean;
        damaged.files.extend((0..VERIFY_ROWS + 3).map(|n| (format!("f{n:05}"), FileState::Corrupt)));
        let mut response = fresh();
        let words = add_damage(&mut response, Ok(Some(damaged))).unwrap();
        assert_eq!(words, "f00000 CORRUPT, f00001 CORRUPT, f00002 CORRUPT and 1000 more");
        assert_eq!((response.rows.len(), response.left_off), (VERIFY_ROWS, 3));
        let mut response = fresh();
        assert!(add_damage(&mut response, Ok(None)).is_some());
        assert_eq!((response.rows[0].file.as_str(), response.rows[0].state), (WHOLE, FileState::Missing));
    }
}
