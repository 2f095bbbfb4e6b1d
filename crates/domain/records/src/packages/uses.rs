//! Records running uses. A use is a key, attached to the node's lease, that exists while something runs on a copy.
//!
//! The transaction that creates it also checks the package's state and the copy's record, so the files cannot be
//! deleted between the check and the start.

use kv_types::{LeaseId, Revision};

use super::{not_ready, package_of_op};
use crate::keys::{CopyKey, JobOwnerKey, NodeKey, PinKey, UseKey};
use crate::names::{JobId, PackageId};
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{CopyState, NodeRef, PackageState, Use};
use crate::rejection::Rejection;
use crate::view::View;

/// A request to begin a use of a node's copy.
#[derive(Debug, Clone)]
pub struct BeginUse {
    /// The package's name and version.
    pub package: PackageId,
    /// The package's operation id at the job's admission.
    pub op: String,
    /// The node that uses its copy.
    pub me: NodeRef,
    /// The node's lease.
    pub lease: LeaseId,
    /// The holder: a job id, or the name of another user of the copy.
    pub holder: String,
    /// The job, if the holder is one. Its pin allows a start while the package is REMOVING.
    pub job: Option<JobId>,
    /// The epoch of the job's owner. It fences a write that arrives after the job was released, which would otherwise
    /// leak the use for as long as the node is alive.
    pub epoch: Option<Revision>,
    /// The job's attempt number.
    pub attempt: u32,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

/// Begins a use. Scope: [`crate::Scope::package`] and the job's owner ([`crate::Scope::and_key`]).
pub fn begin_use(view: &View, request: &BeginUse) -> Result<Plan<()>, Rejection> {
    nodes::check_alive(view, &request.me)?;
    let owner = request.job.as_ref().zip(request.epoch).map(|(job, epoch)| (JobOwnerKey::new(job), epoch));
    if let Some((key, epoch)) = &owner
        && view.get(key)?.is_none_or(|owner| owner.create_revision != *epoch)
    {
        return Err(Rejection::fenced(format!("job {}: epoch {epoch} is no longer current", key.job)));
    }
    let reject = |reason: &str| Err(not_ready(&request.package, reason));
    let Ok((package_key, package)) = package_of_op(view, &request.package, &request.op) else {
        return reject("no longer exists");
    };
    let copy_key = CopyKey::new(&request.package, &request.me.node);
    let copy = view.get(&copy_key)?.filter(|copy| copy.op == request.op);
    let pin_key = request.job.as_ref().map(|job| PinKey::new(&request.package, job));
    let pin = match &pin_key {
        Some(key) => view.get(key)?.filter(|pin| pin.op == request.op),
        None => None,
    };
    let pinned = pin.is_some();
    match package.state {
        PackageState::Ready => {}
        PackageState::Removing if pinned => {}
        PackageState::Removing => return reject("is being removed"),
        PackageState::Creating => return reject("is being created"),
        PackageState::Purging => return reject("is being deleted"),
    }
    let copy = match copy {
        Some(copy) if copy.state == CopyState::Present => copy,
        Some(copy) if copy.state == CopyState::Draining && pinned => copy,
        // The package is usable, but this copy is being fetched or was just found damaged. That must not fail the job,
        // which can start elsewhere, or here later.
        _ => {
            return Err(Rejection::not_yet(format!(
                "package {} is not currently available on node {}",
                request.package, request.me.node
            )));
        }
    };
    let key = UseKey::new(&request.package, &request.me.node, &request.holder);
    let found = view.get(&key)?;
    let record = Use {
        op: request.op.clone(),
        incarnation: request.me.incarnation,
        attempt: request.attempt,
        since_ms: request.now_ms,
        extra: Default::default(),
    };
    if found.as_ref().is_some_and(|found| found.value == record) {
        return Ok(Plan::already(()));
    }
    let txn = TxnBuilder::new()
        .if_created_at(&NodeKey::new(&request.me.node), request.me.incarnation)
        .if_unchanged(&package_key, &package)
        .if_unchanged(&copy_key, &copy)
        .if_unchanged(&key, found.as_ref());
    let txn = match (&pin_key, &pin) {
        (Some(key), Some(pin)) => txn.if_unchanged(key, pin),
        _ => txn,
    };
    let txn = match &owner {
        Some((key, epoch)) => txn.if_created_at(key, *epoch),
        None => txn,
    };
    Ok(txn.put_leased(&key, &record, request.lease).returning(()))
}

/// Ends a use by this incarnation of the node, once its processes are gone. This is for holders other than jobs, whose
/// uses end with [`crate::jobs::ended`] or [`crate::jobs::release_job`]. Scope: [`crate::Scope::package`].
pub fn end_use(view: &View, package: &PackageId, me: &NodeRef, holder: &str) -> Result<Plan<()>, Rejection> {
    let key = UseKey::new(package, &me.node, &holder.to_owned());
    match view.get(&key)? {
        Some(found) if found.incarnation == me.incarnation => {
            Ok(TxnBuilder::new().if_unchanged(&key, &found).delete(&key).returning(()))
        }
        _ => Ok(Plan::already(())),
    }
}
