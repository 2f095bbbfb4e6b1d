//! Keeps a completed run and its token from expiring while the job lives (P3).
//!
//! Such records are *held*: they have no lease, and the mark `is_held`. A run is held when it completes. A node
//! may not write runs, so a dispatcher calls [`release`] after the job's end, which starts the retention. [`hold`] covers
//! the records that were written with a lease, such as the tombstone of a run that is deleted while its job is stopping.

use kv_client::{Kv, KvError, Stored, TypedKey as _};
use kv_types::{LeaseId, Revision};

use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Phase, Run, RunToken, StatedRequest};
use crate::rejection::Rejection;
use crate::scan::KeyScan;
use crate::view::View;

/// Holds the run and the token of a live job, and returns true if they are held afterwards.
/// Scope: [`crate::Scope::run`] and the job.
pub fn hold(view: &View, id: &JobId) -> Result<Plan<bool>, Rejection> {
    let job = view.get(&JobKey::new(id))?;
    let Some(job) = job.filter(|job| !job.state.is_terminal() && !job.kind.is_auxiliary()) else {
        return Ok(Plan::already(false));
    };
    let run = view.get(&RunKey::new(&job.trigger))?;
    Ok(match view.get(&RunTokenKey::new(&job.trigger))? {
        Some(token) if token.lease == 0 && token.is_held => Plan::already(true),
        Some(token) => rewrite(&job.trigger, run.as_ref(), &token, None).returning(true),
        None => Plan::already(false),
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
    let Some(token) = view.get(&RunTokenKey::new(trigger))?.filter(|token| token.is_held) else {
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
    record.is_held = leases.is_none();
    let txn = TxnBuilder::new().if_unchanged(&key, token).if_unchanged(&RunKey::new(trigger), run);
    let txn = txn.put_leased(&key, &record, token_lease);
    let Some(run) = run.filter(|run| run.phase == Phase::Completed) else { return txn };
    let mut record = run.value.clone();
    record.is_held = leases.is_none();
    txn.put_completed_run(trigger, &record, run_lease)
}

/// Returns the request that `retry` must equal. The fields that a rebuilt token lacks are taken from `retry`.
pub(super) fn first_request(token: &RunToken, retry: &StatedRequest) -> StatedRequest {
    let known = token.stated.clone();
    if !token.is_rebuilt {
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
