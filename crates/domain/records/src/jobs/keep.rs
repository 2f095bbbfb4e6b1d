//! Handles *kept* jobs, which keep running while their node cannot reach the store (`on-lost-store: keep`).
//!
//! Once main() has started, the owner key of such a job has no lease. It names the node and keeps its epoch through an
//! outage of any length, so the job is neither placed nor claimed. Only the same node on the same work directory can
//! report that the attempt is still running ([`resume`]), has ended ([`super::ended`], [`super::main_failed`]) or was
//! lost ([`super::release_job`]). An operator can end the job without the node ([`cancel_by_force`]).

use std::collections::BTreeMap;

use kv_client::Stored;

use super::cancel::plan_cancel;
use super::owner::owned;
use super::{Cancel, CancelResponse, Ending, JobView, terminate};
use crate::keys::NodeKey;
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{JobOwner, NodeRef, OnLostStore};
use crate::rejection::Rejection;
use crate::view::View;

/// The key that selects [`OnLostStore`], in a run's and in a dispatcher's configuration.
pub const ON_LOST_STORE: &str = "on-lost-store";

/// Reads [`ON_LOST_STORE`] from a run's configuration, or uses `default`. An error names the key and the valid values.
pub fn on_lost_store(
    configuration: &BTreeMap<String, String>,
    default: &str,
) -> Result<OnLostStore, Rejection> {
    match configuration.get(ON_LOST_STORE).map_or(default, String::as_str).trim() {
        "kill" => Ok(OnLostStore::Kill),
        "keep" => Ok(OnLostStore::Keep),
        other => Err(Rejection::bad_request(format!("{ON_LOST_STORE} = \"{other}\": expected kill or keep"))),
    }
}

/// True for the owner key of a kept job whose attempt has started. Such a key has neither a lease nor a fence.
pub fn is_kept(owner: &Stored<JobOwner>) -> bool {
    owner.lease == 0 && owner.fence.is_none()
}

/// Transfers a kept attempt that is still running to the node's new incarnation. The epoch does not change, because
/// main() is not restarted. The new incarnation must already hold a use of each of the job's packages.
/// Scope: [`crate::Scope::start`] and the nodes.
pub fn resume(view: &View, job: &JobId, epoch: i64, me: &NodeRef) -> Result<Plan<()>, Rejection> {
    let mut owned = owned(view, job, epoch)?;
    let is_mine = owned.owner.node == me.node && is_kept(&owned.owner);
    let node = nodes::registration(view, me)?;
    if !is_mine || node.work_dir != owned.owner.work_dir {
        return Err(Rejection::fenced(format!(
            "job {job} is kept on node {}; this process has another name or work directory",
            owned.owner.node
        )));
    }
    if owned.owner.incarnation == me.incarnation {
        return Ok(Plan::already(()));
    }
    owned.started()?;
    let read = owned.owner.clone();
    owned.owner.value.incarnation = me.incarnation;
    let txn = owned.packages_in_use(view, job)?.if_unchanged(&owned.owner_key, &read);
    let txn = txn.if_created_at(&NodeKey::new(&me.node), me.incarnation);
    Ok(txn.put(&owned.owner_key, &owned.owner.value).returning(()))
}

/// Returns the wait reason of a kept job whose node is unreachable, and `None` for any other job. Scope: the nodes.
pub fn lost_host(view: &View, job: &JobView) -> Result<Option<String>, Rejection> {
    let Some(owner) = job.owner.as_ref().filter(|_| job.is_kept) else { return Ok(None) };
    if nodes::is_alive(view, owner)? {
        return Ok(None);
    }
    let node = &owner.node;
    Ok(Some(format!(
        "waiting for node {node}, which is unreachable and may still be running the job ({ON_LOST_STORE}: keep): bring \
         the node back with its work directory, move the job with metactl node declare-dead {node}, or end it with \
         metactl job cancel --force"
    )))
}

/// Cancels a job without waiting for its node.
///
/// A kept job whose node is unreachable becomes CANCELED immediately. That ends its epoch, so the node kills the job's
/// processes when it returns. Any other job is cancelled as by [`super::request_cancel`]; if its node is lost before it
/// has stopped, a dispatcher calls this function again. Scope: the job ([`crate::Scope::and_job`]) and the
/// nodes.
pub fn cancel_by_force(view: &View, request: &Cancel) -> Result<Plan<CancelResponse>, Rejection> {
    let lost_epoch = match super::job(view, &request.job)? {
        Some(job) => lost_host(view, &job)?.and(job.epoch),
        None => None,
    };
    let Some(epoch) = lost_epoch else { return plan_cancel(view, request, true) };
    let owned = owned(view, &request.job, epoch)?;
    let node = &owned.owner.node;
    let reason = format!(
        "{}, by force: node {node} was unreachable, and kills the job's processes only when it returns",
        request.reason
    );
    let end = Ending::canceled(&reason, request.retention, request.now_ms);
    // A concurrent `resume` rewrites the owner key, and so fails this precondition.
    let txn = terminate(TxnBuilder::new(), &request.job, &owned.found, end);
    let txn = owned.end_uses(txn.if_unchanged(&owned.owner_key, &owned.owner), &request.job);
    Ok(txn.delete(&owned.owner_key).returning(CancelResponse::Canceled))
}
