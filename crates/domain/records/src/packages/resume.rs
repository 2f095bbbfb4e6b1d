//! Continues a create or register operation on another node when its client repeats the request.
//!
//! The operation keeps its id, so the nodes keep what they have staged, hashed or adopted for it. The new epoch fences
//! the former coordinator.

use kv_client::Stored;

use super::lost::{check_lost, has_live_copy, replace_coordinator};
use super::package_of_op;
use super::reserve::{Reserve, Targets};
use crate::keys::PackageKey;
use crate::names::PackageId;
use crate::nodes;
use crate::plan::Plan;
use crate::rank::rank;
use crate::record::{NodeRef, Package, PackageOrigin, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// Returns the package if it is CREATING, its coordinator is lost, and no node can finish it without the client.
/// Scope: [`crate::Scope::package`].
pub fn stalled(view: &View, package: &PackageId) -> Result<Option<Stored<Package>>, Rejection> {
    let found = view.get(&PackageKey::new(package))?.filter(|found| found.state == PackageState::Creating);
    let Some(found) = found else { return Ok(None) };
    let continues = nodes::is_alive(view, &found.coordinator)?
        || (found.origin != PackageOrigin::Register && has_live_copy(view, package, &found)?);
    Ok((!continues).then_some(found))
}

/// Returns true if the package is CREATING under a coordinator that is registered. A request for it is then rejected, even
/// if that node no longer responds: only its lease can tell whether it is alive. Scope: [`crate::Scope::package`].
pub fn is_coordinated(view: &View, package: &PackageId) -> Result<bool, Rejection> {
    match view.get(&PackageKey::new(package))? {
        Some(found) if found.state == PackageState::Creating => nodes::is_alive(view, &found.coordinator),
        _ => Ok(false),
    }
}

/// Returns true if `request` asks for the operation `found` again. A create is recognised by `request_id` and its
/// content, and a register operation by its directory and nodes. Scope: [`crate::Scope::nodes`].
pub fn is_repeated(
    view: &View,
    found: &Package,
    request: &Reserve,
    request_id: Option<&str>,
) -> Result<bool, Rejection> {
    if found.origin != request.origin {
        return Ok(false);
    }
    if found.origin != PackageOrigin::Register {
        let digests = found.manifest.as_ref().zip(request.manifest.as_ref());
        let has_same_content = digests.is_none_or(|(stored, (offered, _))| stored == offered);
        return Ok(has_same_content && request_id.is_some() && request_id == found.request.as_deref());
    }
    let is_target = |node: &String| found.targets.contains(node);
    let has_same_nodes = match &request.targets {
        Targets::Live => nodes::live_nodes(view)?.iter().all(|(live_node, _)| is_target(&live_node.node)),
        Targets::Named(names) => {
            names.iter().all(is_target) && found.targets.iter().all(|target| names.contains(target))
        }
        Targets::Some(_) => false,
    };
    Ok(has_same_nodes && found.from == request.from)
}

/// T2'': makes `me` the coordinator of a [`stalled`] operation, and returns the new epoch. A create goes back to its
/// upload, so the targets wait for the next [`super::announce`]. Scope: [`crate::Scope::package`].
pub fn resume(view: &View, package: &PackageId, op: &str, me: &NodeRef) -> Result<Plan<u64>, Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.state == PackageState::Creating && found.coordinator == *me {
        return Ok(Plan::already(found.epoch));
    }
    check_lost(view, package, &found)?;
    if stalled(view, package)?.is_none() {
        return Err(Rejection::wrong_state(format!("{package}: a node that has a copy finishes the create")));
    }
    let uploading = found.origin != PackageOrigin::Register && found.manifest.is_some();
    replace_coordinator(view, &key, &found, Package { uploading, ..found.value.clone() }, me)
}

/// Returns the target that copies a create's files while they are uploaded, and that should [`resume`] it. Every process
/// computes the same result, before and after the coordinator is lost. Scope: [`crate::Scope::nodes`].
pub fn standby(view: &View, found: &Package) -> Result<Option<String>, Rejection> {
    let mut nodes = nodes::live_nodes(view)?;
    nodes.retain(|(id, _)| id.node != found.coordinator.node && found.targets.contains(&id.node));
    let best =
        nodes.into_iter().min_by_key(|(id, node)| (node.disk_problem.is_some(), rank(&found.op, &id.node)));
    Ok(best.map(|(id, _)| id.node))
}
