//! Handles a request for a package whose coordinator is lost, so that the client does not wait for `icp.grace`.
//!
//! A repeated request continues the operation on this node. A new request of its owner rolls it back first.

use records::keys::PackageKey;
use records::packages::{Reserve, coordinator_lost, is_repeated, resume, stalled};
use records::record::PackageRef;
use records::{Class, Scope, View};

use crate::packages::operation::Operation;
use crate::transfer::error::CreateError;

/// An operation that this node has taken over for a repeated request.
pub(crate) struct Resumed {
    /// The operation, under its original id and a new epoch.
    pub operation: Operation,
    /// The nodes that should hold the package.
    pub targets: Vec<String>,
}

/// Resumes or rolls back the stalled operation that holds the name, if there is one. After `None`, the caller reserves
/// the name for `new`, which also reports any other obstacle.
pub(crate) async fn resume_stalled(
    new: &Operation,
    request: &Reserve,
) -> Result<Option<Resumed>, CreateError> {
    match try_resume(new, request).await {
        // Another process got there first.
        Err(CreateError::Rejected(rejection))
            if matches!(rejection.class, Class::WrongState | Class::Fenced) =>
        {
            Ok(None)
        }
        outcome => outcome,
    }
}

async fn try_resume(new: &Operation, request: &Reserve) -> Result<Option<Resumed>, CreateError> {
    let Operation { node, package: package_id, .. } = new;
    let load = async || View::load(&*node.kv, Scope::operation(package_id)).await.ok();
    let Some(view) = load().await else { return Ok(None) };
    if stalled(&view, package_id)?.is_none() {
        return Ok(None);
    }
    // The planner cannot tell two requests on one node apart, so the second must read the result of the first.
    let _lock = node.turns.of(&package_id.to_string()).lock_owned().await;
    let Some(view) = load().await else { return Ok(None) };
    let Some(found) = stalled(&view, package_id)? else { return Ok(None) };
    request.actor.check(&view, &PackageKey::new(package_id))?;
    let (op, lost) = (&found.op, &found.coordinator.node);
    let package = PackageRef { id: package_id.clone(), op: op.clone() };
    // Created before the write: the package agent rolls back this node's operations that are not running.
    let mut operation = Operation::taken_over(node.clone(), &package, found.epoch, new.timeout)
        .with_request(found.request.clone());
    let scope = operation.scope();
    if !is_repeated(&view, &found, request, new.request.as_deref())? {
        // The reservation rejects a file list that reuses the request id, and the first list can still resume the create.
        if new.request.is_some()
            && new.request == found.request
            && request.manifest.is_some()
            && found.manifest.is_some()
        {
            return Ok(None);
        }
        operation.commit(&scope, |view| coordinator_lost(view, package_id, op)).await?;
        tracing::info!(package = %package_id, op, lost, "rolled back an operation whose coordinator is lost");
        return Ok(None);
    }
    operation.epoch =
        operation.commit(&scope, |view| resume(view, package_id, op, &request.coordinator)).await?;
    tracing::info!(package = %package_id, op, lost, epoch = operation.epoch, "resumed an operation whose coordinator is lost");
    Ok(Some(Resumed { operation, targets: found.targets.clone() }))
}
