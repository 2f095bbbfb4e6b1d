//! Cleans up after lost coordinators (T2, T2') and dead nodes (N4), and removes unused private packages.
//!
//! The caller chooses the grace period. The preconditions make an early or repeated call harmless.

use kv_client::{Stored, TypedKey};

use super::publish::{MAX_GUARDED_COPIES, purge};
use super::{package_of_op, start_removal};
use crate::keys::{CopyKey, NodeKey, PackageKey, PinKey, below};
use crate::names::PackageId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{CopyState, NodeRef, Package, PackageOrigin, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// T2: rolls back a create operation whose coordinator is lost. Scope: [`crate::Scope::package`].
pub fn coordinator_lost(view: &View, package: &PackageId, op: &str) -> Result<Plan<()>, Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.state == PackageState::Purging {
        return Ok(Plan::already(()));
    }
    check_lost(view, package, &found)?;
    let coordinator = NodeKey::new(&found.coordinator.node);
    let txn = TxnBuilder::new().if_not_created_at(&coordinator, found.coordinator.incarnation);
    purge(view, &key, &found, txn, &format!("coordinator {} was lost", found.coordinator.node))
}

/// True if a create operation names `me` as its coordinator but is not running there.
///
/// This happens if the response to the reservation was lost, or if the store was unavailable during a rollback. No
/// other process may end such an operation while its coordinator is alive, so each coordinator periodically finds them
/// and calls [`super::abort`].
pub fn is_stranded(package: &Package, me: &NodeRef, is_running: impl Fn(&str) -> bool) -> bool {
    package.state == PackageState::Creating && package.coordinator == *me && !is_running(&package.op)
}

/// T2': makes `me` the coordinator of a create operation whose coordinator is lost, and returns the new epoch. Some
/// live node must hold a verified copy. Scope: [`crate::Scope::package`].
pub fn take_over(view: &View, package: &PackageId, op: &str, me: &NodeRef) -> Result<Plan<u64>, Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.state == PackageState::Creating && found.coordinator == *me {
        return Ok(Plan::already(found.epoch));
    }
    check_lost(view, package, &found)?;
    if !has_live_copy(view, package, &found)? {
        return Err(Rejection::wrong_state(format!("{package}: no live node has a copy; create it again")));
    }
    replace_coordinator(view, &key, &found, found.value.clone(), me)
}

/// Fails unless the package is CREATING and its coordinator is no longer registered.
pub(super) fn check_lost(view: &View, package: &PackageId, found: &Package) -> Result<(), Rejection> {
    if found.state != PackageState::Creating {
        return Err(Rejection::wrong_state(format!("{package} is not being created")));
    }
    if nodes::is_alive(view, &found.coordinator)? {
        return Err(Rejection::wrong_state(format!(
            "{package}: coordinator {} is still alive",
            found.coordinator.node
        )));
    }
    Ok(())
}

/// True if the package is announced and a live node has a verified copy.
pub(super) fn has_live_copy(view: &View, package: &PackageId, found: &Package) -> Result<bool, Rejection> {
    let mut held = false;
    for (row, copy) in view.under::<CopyKey>(&below(CopyKey::PREFIX, package))? {
        let writer = NodeRef::new(row.node, copy.incarnation);
        held |= copy.op == found.op && copy.state == CopyState::Present && nodes::is_alive(view, &writer)?;
    }
    Ok(held && found.manifest.is_some() && !found.uploading)
}

/// Writes `record` with `me` as its coordinator, and returns the next epoch. The targets of a create that failed to fetch
/// may only have lost their source, so their records are deleted and they try again.
pub(super) fn replace_coordinator(
    view: &View,
    key: &PackageKey,
    found: &Stored<Package>,
    record: Package,
    me: &NodeRef,
) -> Result<Plan<u64>, Rejection> {
    let mut txn = TxnBuilder::new()
        .if_unchanged(key, found)
        .if_not_created_at(&NodeKey::new(&found.coordinator.node), found.coordinator.incarnation)
        .if_created_at(&NodeKey::new(&me.node), me.incarnation);
    if found.origin != PackageOrigin::Register {
        let rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, &key.package))?;
        let failed = rows.iter().filter(|(_, copy)| copy.state == CopyState::Failed);
        for (row, copy) in failed.take(MAX_GUARDED_COPIES) {
            txn = txn.if_unchanged(row, copy).delete(row);
        }
    }
    let epoch = found.epoch + 1;
    Ok(txn.put_package(view, key, &Package { epoch, coordinator: me.clone(), ..record }).returning(epoch))
}

/// N4: deletes the copy record of a node that is not registered. A node that has returned updates its own record.
/// Scope: [`crate::Scope::package`].
pub fn dead_copy(view: &View, package: &PackageId, node: &str) -> Result<Plan<()>, Rejection> {
    let key = CopyKey::new(package, &node.to_owned());
    let Some(row) = view.get(&key)? else { return Ok(Plan::already(())) };
    if nodes::current(view, node)?.is_some() {
        return Err(Rejection::not_yet(format!("node {node} is alive and updates its own copy record")));
    }
    Ok(TxnBuilder::new()
        .if_absent(&NodeKey::new(&node.to_owned()))
        .if_unchanged(&key, &row)
        .delete(&key)
        .returning(()))
}

/// Starts the removal of a READY private package that no job pins: its run lost the admission race, or its job has
/// ended. Scope: [`crate::Scope::package`].
pub fn sweep_private(view: &View, package: &PackageId) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    let Some(found) = view.get(&key)? else { return Ok(Plan::already(())) };
    if found.state >= PackageState::Removing {
        return Ok(Plan::already(()));
    }
    if found.origin != PackageOrigin::Private || found.state != PackageState::Ready {
        return Err(Rejection::wrong_state(format!("{package} is not a private package that is READY")));
    }
    let pins = below(PinKey::PREFIX, package);
    if view.count(&pins)? > 0 {
        return Err(Rejection::not_yet(format!("a job still needs {package}")));
    }
    Ok(start_removal(view, TxnBuilder::new(), &key, &found, "its job has ended")
        .if_prefix_empty(&pins)
        .returning(()))
}
