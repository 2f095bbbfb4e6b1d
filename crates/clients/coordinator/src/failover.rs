//! Replaces the coordinator of a create or a registration after its node has lost its registration.
//!
//! The new coordinator increments the epoch in the package's record, so the store rejects late writes of the former one.
//! The operation id stays the same, so nodes keep their partial files. The first of these that applies ends the operation:
//!
//! - A node that holds the complete package finishes the create ([`take_over`]).
//! - The client repeats its request, and another node resumes the operation ([`resume_stalled`]). That is preferably the
//!   [standby](crate::standby), which has copied the upload. A different request of the same owner rolls the operation back.
//! - A dispatcher rolls it back after `icp.grace`.

use std::sync::Arc;

use client_runtime::session::ActiveSession;
use records::keys::PackageKey;
use records::packages::{self, Reserve, coordinator_lost, is_repeated, resume, stalled};
use records::record::PackageRef;
use records::{Class, Rejection, Scope, View};

use crate::copies::{CopyError, EnsureError};
use crate::limits::CREATE_DEADLINE;
use crate::operation::Operation;
use crate::state::PackageNode;
use crate::transfer::error::{CreateError, reason_of};

/// Makes this node the coordinator of a create, and runs its last step, Finish. This node must hold the complete package.
pub(crate) async fn take_over(
    node: &Arc<PackageNode>,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<(), EnsureError> {
    let PackageRef { id, op, .. } = package;
    let scope = Scope::version(id);
    let epoch =
        session.commit(&*node.kv, &scope, |view| packages::take_over(view, id, op, &session.me)).await?;
    let view = View::load(&*node.kv, scope).await.map_err(|e| Rejection::not_yet(e.to_string()))?;
    let request = view.get(&PackageKey::new(id))?.and_then(|found| found.request.clone());
    let operation =
        Operation::taken_over(node.clone(), package, epoch, CREATE_DEADLINE).with_request(request);
    tracing::info!(package = %id, op, epoch, "took over a package create");
    let outcome = operation.wait_and_mark_ready().await;
    match operation.finish_or_roll_back(outcome).await {
        Ok(_) => Ok(()),
        Err(CreateError::Rejected(rejection)) => Err(EnsureError::Rejected(rejection)),
        Err(error) => {
            let timeout = operation.timeout;
            tracing::warn!(package = %id, ?timeout, "failed to finish a package create that was taken over");
            Err(CopyError { code: "UNDONE", why: reason_of(&error) }.into())
        }
    }
}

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
    let _lock = node.copy_locks.of(&package_id.to_string()).lock_owned().await;
    let Some(view) = load().await else { return Ok(None) };
    let Some(found) = stalled(&view, package_id)? else { return Ok(None) };
    request.actor.check(&view, &PackageKey::new(package_id))?;
    let (op, lost) = (&found.op, &found.coordinator.node);
    let package = PackageRef::new(package_id.clone(), op.clone());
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
