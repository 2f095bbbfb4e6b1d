//! Deletes a run. One transaction replaces it with a tombstone, so that a late retry cannot recreate it.
//!
//! The job of a completed run is not affected. The job of a run in progress is cancelled in the same transaction.

use kv_client::Stored;
use kv_types::LeaseId;

use crate::jobs::{Cancel, CancelResponse, cancel_live};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, RunKey, RunOwnerKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Phase, RecordedOptions, Run, RunToken, TokenEnd};
use crate::rejection::Rejection;
use crate::view::View;

/// A request to delete a run.
#[derive(Debug, Clone)]
pub struct Delete {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The retention lease for the tombstone. 0 keeps it forever.
    pub token_retention: LeaseId,
    /// The retention lease for the job's record, if this request ends the job. 0 keeps the record forever.
    pub job_retention: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

/// The result of [`delete()`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deleted {
    /// The run's job.
    pub job: JobId,
    /// True if there is nothing to wait for. Otherwise the caller waits until [`is_settled`].
    pub settled: bool,
}

/// Deletes a run. It is idempotent while the tombstone exists. After that, and for an unknown run, it fails with 404.
/// Scope: [`crate::Scope::run`] and the run's job (load the run first).
pub fn delete(view: &View, request: &Delete) -> Result<Plan<Deleted>, Rejection> {
    let (run_key, token_key) = (RunKey::new(&request.trigger), RunTokenKey::new(&request.trigger));
    let token = view.get(&token_key)?;
    let Some(run) = view.get(&run_key)? else { return delete_token(view, request, &token_key, token) };
    let mut tombstone = RunToken::of(&run, TokenEnd::Deleted, request.now_ms);
    // No retry is compared with a tombstone, so it records only what the token has.
    tombstone.options = RecordedOptions::default();
    if let Some(RunToken { options, is_held, extra, .. }) = token.as_deref().cloned() {
        tombstone = RunToken { options, is_held, extra, ..tombstone };
    }
    let txn = TxnBuilder::new()
        .if_unchanged(&run_key, &run)
        .if_unchanged(&token_key, token.as_ref())
        .put_leased(&token_key, &tombstone, lease_of(&tombstone, request))
        .delete_run(&request.trigger, Some(&run.value))
        .delete(&RunOwnerKey::new(&request.trigger));
    let (txn, settled) = stop_job(view, request, txn, &run)?;
    Ok(txn.returning(Deleted { job: run.job.clone(), settled }))
}

/// A tombstone stays held like the token that it replaces, because the job keeps running.
fn lease_of(tombstone: &RunToken, request: &Delete) -> LeaseId {
    if tombstone.is_held { 0 } else { request.token_retention }
}

/// Handles a run of which only the token is left: its record has expired, or it was already deleted.
fn delete_token(
    view: &View,
    request: &Delete,
    key: &RunTokenKey,
    token: Option<Stored<RunToken>>,
) -> Result<Plan<Deleted>, Rejection> {
    let Some(token) = token else {
        return Err(Rejection::not_found(format!("there is no run {}", request.trigger)));
    };
    let job = token.job.clone();
    if token.end == TokenEnd::Deleted {
        let settled = is_settled(view, &job)?;
        return Ok(Plan::already(Deleted { job, settled }));
    }
    let mut record = token.value.clone();
    record.end = TokenEnd::Deleted;
    record.ended_at_ms = request.now_ms;
    let txn = TxnBuilder::new().if_unchanged(key, &token).if_absent(&RunKey::new(&request.trigger));
    Ok(txn.put_leased(key, &record, lease_of(&record, request)).returning(Deleted { job, settled: true }))
}

fn stop_job(
    view: &View,
    request: &Delete,
    txn: TxnBuilder,
    run: &Stored<Run>,
) -> Result<(TxnBuilder, bool), Rejection> {
    if run.phase == Phase::Completed {
        return Ok((txn, true));
    }
    let job = view.get(&JobKey::new(&run.job))?.filter(|job| !job.state.is_terminal());
    let Some(job) = job else { return Ok((txn, true)) };
    let cancel = Cancel {
        job: run.job.clone(),
        reason: "its run was deleted".into(),
        retention: request.job_retention,
        now_ms: request.now_ms,
    };
    let (txn, outcome) = cancel_live(view, txn, &job, &cancel, false)?;
    Ok((txn, outcome == CancelResponse::Canceled))
}

/// True if there is nothing left to wait for after a delete. That is the case if the job has ended, if it has no cancel
/// request (its run had completed), or if it has no owner (the cancel request keeps it from starting again). Scope: the
/// job ([`crate::Scope::and_job`]).
pub fn is_settled(view: &View, job: &JobId) -> Result<bool, Rejection> {
    if view.created_at(&JobCancelKey::new(job))?.is_none()
        || view.created_at(&JobOwnerKey::new(job))?.is_none()
    {
        return Ok(true);
    }
    Ok(view.get(&JobKey::new(job))?.is_none_or(|job| job.state.is_terminal()))
}
