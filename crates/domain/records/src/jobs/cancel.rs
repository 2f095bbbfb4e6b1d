//! Cancels a job.
//!
//! A job without an owner ends immediately. Otherwise the request is stored under `/job-cancel/<job>` until the owner
//! has stopped the job, or until the owner is lost and a dispatcher ends it.

use kv_client::Stored;
use kv_types::LeaseId;

use super::{Ending, terminate};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey};
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{CancelIntent, Job, JobState};
use crate::rejection::Rejection;
use crate::view::View;

/// The reason of a job that `job kill` has ended.
pub const KILLED_BY_ADMIN: &str = "killed by an admin during an outage of the store";

/// A request to cancel a job.
#[derive(Debug, Clone)]
pub struct Cancel {
    /// The job to cancel.
    pub job: JobId,
    /// The reason, which becomes the text of the job's exit.
    pub reason: String,
    /// The retention lease for the job's record, if this request ends the job. 0 keeps the record forever.
    pub retention: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

impl Cancel {
    pub(crate) fn intent(&self, force: bool) -> CancelIntent {
        CancelIntent { reason: self.reason.clone(), at_ms: self.now_ms, force, extra: Default::default() }
    }
}

/// The result of a cancel request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelResponse {
    /// The request is stored, and the owner will stop the job.
    Asked,
    /// The job is CANCELED.
    Canceled,
}

/// Cancels a job. Fails with 404 if it is unknown, and with 409 if it is FINISHED or FAILED. Scope: the job
/// ([`crate::Scope::and_job`]).
pub fn request_cancel(view: &View, request: &Cancel) -> Result<Plan<CancelResponse>, Rejection> {
    plan_cancel(view, request, false)
}

/// Like [`request_cancel`]. With `force`, the stored request does not wait for a node that becomes unreachable.
pub(super) fn plan_cancel(
    view: &View,
    request: &Cancel,
    force: bool,
) -> Result<Plan<CancelResponse>, Rejection> {
    let found = view.get(&JobKey::new(&request.job))?;
    let found = found.ok_or_else(|| Rejection::not_found(format!("Job {} not found", request.job)))?;
    match found.state {
        JobState::Canceled => Ok(Plan::already(CancelResponse::Canceled)),
        state if state.is_terminal() => {
            Err(Rejection::wrong_state(format!("Job {} is already {}", request.job, state.as_str())))
        }
        _ => {
            let key = JobCancelKey::new(&request.job);
            let is_owned = view.created_at(&JobOwnerKey::new(&request.job))?.is_some();
            match view.get(&key)?.filter(|_| is_owned) {
                Some(intent) if force && !intent.force => {
                    let stronger = CancelIntent { force, ..intent.value.clone() };
                    let txn = TxnBuilder::new().if_unchanged(&key, &intent).put(&key, &stronger);
                    Ok(txn.returning(CancelResponse::Asked))
                }
                Some(_) => Ok(Plan::already(CancelResponse::Asked)),
                None => {
                    let (txn, outcome) = cancel_live(view, TxnBuilder::new(), &found, request, force)?;
                    Ok(txn.returning(outcome))
                }
            }
        }
    }
}

/// Returns the writes that ask for the end of a live job, or none if it has a cancel request.
pub(crate) fn store_cancel_request(
    view: &View,
    id: &JobId,
    job: &Stored<Job>,
    reason: String,
    now_ms: u64,
) -> Result<TxnBuilder, Rejection> {
    let key = JobCancelKey::new(id);
    if view.created_at(&key)?.is_some() {
        return Ok(TxnBuilder::new());
    }
    let intent = CancelIntent { reason, at_ms: now_ms, force: false, extra: Default::default() };
    Ok(TxnBuilder::new()
        .if_unchanged(&JobKey::new(id), job)
        .if_absent(&key)
        .put(&key, &intent)
        .wake_node(id, job))
}

/// Adds the cancellation of an active job to `txn`.
pub(crate) fn cancel_live(
    view: &View,
    txn: TxnBuilder,
    found: &Stored<Job>,
    request: &Cancel,
    force: bool,
) -> Result<(TxnBuilder, CancelResponse), Rejection> {
    let owner_key = JobOwnerKey::new(&request.job);
    let Some(owner) = view.get(&owner_key)? else {
        let end = Ending::canceled(&request.reason, request.retention, request.now_ms);
        return Ok((
            terminate(txn.if_absent(&owner_key), &request.job, found, end),
            CancelResponse::Canceled,
        ));
    };
    let key = JobCancelKey::new(&request.job);
    if view.get(&key)?.is_some() {
        return Ok((txn, CancelResponse::Asked));
    }
    let txn = txn
        .if_created_at(&owner_key, owner.create_revision)
        .if_unchanged(&JobKey::new(&request.job), found)
        .if_absent(&key)
        .put(&key, &request.intent(force))
        .wake_node(&request.job, found);
    Ok((txn, CancelResponse::Asked))
}
