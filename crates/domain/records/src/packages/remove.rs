//! Starts the removal of a package: a safe one that waits for its jobs (T5: READY -> REMOVING), or a forced one (T6:
//! any state -> PURGING).

use kv_client::{Stored, TypedKey};
use serde::Serialize;

use super::held::{held_by, held_error, unless_held};
use super::publish::settle_request;
use super::refs::{Refs, refs};
use super::register::was_ready;
use super::{existing, start_removal};
use crate::keys::{PackageKey, PinKey, below};
use crate::names::PackageId;
use crate::ownership::Actor;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Package, PackageState, ReqOutcome};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// A request to remove a package.
#[derive(Debug, Clone)]
pub struct Remove {
    /// The package to remove.
    pub package: PackageId,
    /// If set, the package is removed only if it has this operation id.
    pub op: Option<String>,
    /// The reason, which is stored in the package's record.
    pub reason: String,
}

/// A removal in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Removal {
    /// The package's operation id, with which a caller waits for the removal of exactly this package.
    pub op: String,
    /// The package's new state.
    pub state: PackageState,
    /// The references to the package. A forced removal does not wait for them.
    pub refs: Refs,
}

/// What a removal would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Preview {
    /// The package name.
    pub name: String,
    /// The package version.
    pub version: String,
    /// The id of the operation that created the package.
    pub op: String,
    /// The package's current state.
    pub from: PackageState,
    /// The state that the removal would set.
    pub to: PackageState,
    /// Jobs and running uses that a safe removal would wait for.
    pub waits_for: Vec<String>,
    /// Running uses that a forced removal would end.
    pub ends: Vec<String>,
    /// Nodes that would delete their copies. A node that is down does so when it returns.
    pub deletes: Vec<String>,
    /// The references to the package.
    pub refs: Refs,
}

/// T5: starts a safe removal. It is idempotent, and fails with 409 `IN_PROGRESS` while the package is CREATING, and
/// with `WRONG_STATE` while a schedule or a deployment holds it. Scope: [`crate::Scope::package`].
pub fn remove(view: &View, request: &Remove) -> Result<Plan<Removal>, Rejection> {
    let (key, found) = find(view, request)?;
    let removal = |state| {
        let refs = Refs { status: state, ..refs(view, &request.package)? };
        Ok::<_, Rejection>(Removal { op: found.op.clone(), state, refs })
    };
    match found.state {
        PackageState::Removing | PackageState::Purging => Ok(Plan::already(removal(found.state)?)),
        PackageState::Creating => Err(Rejection::new(
            Class::InProgress,
            format!(
                "{} is being created by node {}: wait, or force the removal",
                request.package, found.coordinator.node
            ),
        )),
        PackageState::Ready => {
            let Some(txn) = unless_held(view, &request.package)? else {
                return Err(held_error(view, view, &request.package)?);
            };
            let txn = start_removal(view, txn, &key, &found, &request.reason);
            Ok(txn.returning(removal(PackageState::Removing)?))
        }
    }
}

/// Fails as [`remove`] does for a package that is held, but names only the holders in `shown`: the part of `view` that the
/// user may read. Scope: [`crate::Scope::package`].
pub fn check_unheld(view: &View, shown: &View, request: &Remove) -> Result<(), Rejection> {
    let (_, found) = find(view, request)?;
    if found.state == PackageState::Ready && !held_by(view, &request.package)?.is_empty() {
        return Err(held_error(view, shown, &request.package)?);
    }
    Ok(())
}

/// Like [`remove`], for a user. The jobs of several users can have the package of one local file, and
/// its removal would keep the others from changing their jobs. `shown` is as for [`check_unheld`].
pub fn remove_as(
    view: &View,
    shown: &View,
    request: &Remove,
    actor: &Actor,
) -> Result<Plan<Removal>, Rejection> {
    let package = &request.package;
    actor.check(view, &PackageKey::new(package))?;
    if actor.is_restricted()
        && super::is_content_named(package)
        && view.count(&below(PinKey::PREFIX, package))? > 0
    {
        return Err(Rejection::wrong_state(format!(
            "package {package} is a local file of a job, and is removed by itself when no job needs it"
        )));
    }
    check_unheld(view, shown, request)?;
    remove(view, request)
}

/// T6: makes the nodes delete their copies immediately, even if jobs run on them. A coordinator that is still creating
/// the package is fenced. Scope: [`crate::Scope::package`] and the request.
///
/// A restricted user must own the package, and no job may have pinned it: the removal would kill that job.
pub fn force_remove_as(view: &View, request: &Remove, actor: &Actor) -> Result<Plan<Removal>, Rejection> {
    let (key, found) = find(view, request)?;
    actor.check_force_remove(view, &request.package)?;
    let pins = below(PinKey::PREFIX, &request.package);
    let state = PackageState::Purging;
    let held = Refs { status: state, ..refs(view, &request.package)? };
    let outcome = Removal { op: found.op.clone(), state, refs: held };
    if found.state == PackageState::Purging {
        return Ok(Plan::already(outcome));
    }
    let mut record = found.value.clone();
    record.aborted = found.state == PackageState::Creating;
    record.state = PackageState::Purging;
    record.error = Some(request.reason.clone());
    let mut txn = TxnBuilder::new()
        .if_unchanged(&key, &found)
        .when(actor.is_restricted(), |txn| txn.if_prefix_empty(&pins));
    if found.state == PackageState::Creating {
        txn = settle_request(view, txn, &found, ReqOutcome::Failed(request.reason.clone()))?;
    }
    Ok(txn.put_package(view, &key, &record).delete_prefix(&pins).returning(outcome))
}

/// Fails if the package has been READY. Followed by [`force_remove_as`] on the same view, it aborts a create operation
/// without ever removing a package that jobs may use. Scope: [`crate::Scope::package`].
pub fn check_abortable(view: &View, request: &Remove) -> Result<(), Rejection> {
    let (_, found) = find(view, request)?;
    if was_ready(&found) {
        return Err(Rejection::wrong_state(format!(
            "{} is already created: remove it instead",
            request.package
        )));
    }
    Ok(())
}

/// Returns what [`remove`] or [`force_remove_as`] would do, or the error that it would return, without writing.
/// Scope: [`crate::Scope::package`].
pub fn preview(view: &View, request: &Remove, forced: bool) -> Result<Preview, Rejection> {
    let plan =
        if forced { force_remove_as(view, request, &Actor::ANONYMOUS)? } else { remove(view, request)? };
    let Removal { op, state, .. } = plan.into_result(view.revision());
    let refs = refs(view, &request.package)?;
    let running = refs.uses.iter().map(|hold| format!("{} on {}", hold.holder, hold.node)).collect();
    let waits = state == PackageState::Removing;
    Ok(Preview {
        name: request.package.name.clone(),
        version: request.package.version.clone(),
        op,
        from: refs.status,
        to: state,
        waits_for: if waits { refs.holders() } else { Vec::new() },
        ends: if waits { Vec::new() } else { running },
        deletes: refs.nodes.iter().map(|hold| hold.node.clone()).collect(),
        refs,
    })
}

fn find(view: &View, request: &Remove) -> Result<(PackageKey, Stored<Package>), Rejection> {
    let found = existing(view, &request.package)?;
    if request.op.as_ref().is_some_and(|op| *op != found.op) {
        return Err(Rejection::not_found(format!(
            "package {} was removed and created again",
            request.package
        )));
    }
    Ok((PackageKey::new(&request.package), found))
}
