//! Keeps a completed run and its token from expiring while the job lives (P3).
//!
//! Such records are *held*: they have no lease, and a mark in `extra`. A run is held when it completes. A node
//! may not write runs, so a dispatcher calls [`release`] after the job's end, which starts the retention. [`hold`] covers
//! the records that were written with a lease, as earlier releases do.

use meta_client::{Kv, KvError, Stored, TypedKey as _};
use meta_types::{LeaseId, Revision};

use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::ownership::inherit;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, Phase, Run, RunResult, RunToken, StatedRequest, TokenEnd};
use crate::refusal::Rejection;
use crate::scan::KeyScan;
use crate::view::View;

/// Holds the run and the token of a live job, and returns true if they are held afterwards. A token that has expired is
/// rebuilt. Scope: [`crate::Scope::run`] and the job.
pub fn hold(view: &View, id: &JobId, now_ms: u64) -> Result<Plan<bool>, Rejection> {
    let job_key = JobKey::new(id);
    let Some(job) = view.get(&job_key)?.filter(|job| !job.state.is_terminal() && !job.role().is_auxiliary())
    else {
        return Ok(Plan::already(false));
    };
    let (run_key, token_key) = (RunKey::new(&job.trigger), RunTokenKey::new(&job.trigger));
    let (run, token) = (view.get(&run_key)?, view.get(&token_key)?);
    Ok(match (run, token) {
        (_, Some(token)) if token.lease == 0 && token.is_held() => Plan::already(true),
        (run, Some(token)) => rewrite(&job.trigger, run.as_ref(), &token, None).returning(true),
        (Some(_), None) => Plan::already(false),
        (None, None) => {
            let txn =
                TxnBuilder::new().if_absent(&run_key).if_absent(&token_key).if_unchanged(&job_key, &job);
            txn.put(&token_key, &rebuilt_token(id, &job, now_ms)).returning(true)
        }
    })
}

/// Attaches a held run and its token to the retention leases if their job has ended. Returns true if they are still
/// held. Scope: [`crate::Scope::run`] and the token's job.
pub fn release(
    view: &View,
    trigger: &TriggerId,
    run_retention: LeaseId,
    token_retention: LeaseId,
) -> Result<Plan<bool>, Rejection> {
    let Some(token) = view.get(&RunTokenKey::new(trigger))?.filter(|token| token.is_held()) else {
        return Ok(Plan::already(false));
    };
    let job = view.get(&JobKey::new(&token.job))?;
    if job.is_some_and(|job| job.trigger == *trigger && !job.state.is_terminal()) {
        return Ok(Plan::already(true));
    }
    let run = view.get(&RunKey::new(trigger))?;
    Ok(rewrite(trigger, run.as_ref(), &token, Some((run_retention, token_retention))).returning(false))
}

/// Puts both records with these leases, or as held without any.
fn rewrite(
    trigger: &TriggerId,
    run: Option<&Stored<Run>>,
    token: &Stored<RunToken>,
    leases: Option<(LeaseId, LeaseId)>,
) -> TxnBuilder {
    let ((run_lease, token_lease), key) = (leases.unwrap_or_default(), RunTokenKey::new(trigger));
    let mut record = token.value.clone();
    record.set_held(leases.is_none());
    let txn = TxnBuilder::new().if_unchanged(&key, token).if_unchanged(&RunKey::new(trigger), run);
    let txn = txn.put_leased(&key, &record, token_lease);
    let Some(run) = run.filter(|run| run.phase == Phase::Completed) else { return txn };
    let mut record = run.value.clone();
    record.set_held(leases.is_none());
    txn.put_completed_run(trigger, &record, run_lease)
}

fn rebuilt_token(id: &JobId, job: &Job, now_ms: u64) -> RunToken {
    let stated = StatedRequest {
        program_args: Some(job.spec.args.clone()),
        savepoint_path: job.spec.savepoint_path.clone(),
        flink_configuration: Some(job.spec.configuration.clone()),
        ..StatedRequest::default()
    };
    let mut token = RunToken {
        stated,
        job: id.clone(),
        // Only a delete ends a run before its job is created.
        end: if job.is_created() {
            TokenEnd::Completed(RunResult::Jobid(id.clone()))
        } else {
            TokenEnd::Deleted
        },
        ended_at_ms: job.created_at_ms.unwrap_or(now_ms),
        accepted_at_ms: job.admitted_at_ms,
        accepted_by: String::new(),
        extra: inherit(job, job.options().stated()),
    };
    token.set_rebuilt(true);
    token.set_held(true);
    token
}

/// Returns the request that `retry` must equal. The fields that a rebuilt token lacks are taken from `retry`.
pub(super) fn first_request(token: &RunToken, retry: &StatedRequest) -> StatedRequest {
    let known = token.stated.clone();
    if !token.is_rebuilt() {
        return known;
    }
    StatedRequest {
        program_args: known.program_args.filter(|args| !args.is_empty() || retry.program_args.is_some()),
        savepoint_path: known.savepoint_path,
        flink_configuration: (known.flink_configuration)
            .filter(|settings| !settings.is_empty() || retry.flink_configuration.is_some()),
        ..retry.clone()
    }
}

/// Lists the tokens that were written after `revision`, each with true if it has no lease and so may be held.
pub async fn tokens_written_after(
    kv: &dyn Kv,
    revision: Revision,
) -> Result<Vec<(TriggerId, bool)>, KvError> {
    let (mut scan, mut found) = (KeyScan::written_after(RunTokenKey::PREFIX, revision), Vec::new());
    while let Some(page) = scan.next_with_leases(kv).await? {
        // A first scan covers the whole history, of which only the tokens without a lease matter.
        let page = page.into_iter().filter(|(_, lease)| *lease == 0 || revision > 0);
        found.extend(page.filter_map(|(key, lease)| Some((RunTokenKey::decode(&key)?.trigger, lease == 0))));
    }
    Ok(found)
}
