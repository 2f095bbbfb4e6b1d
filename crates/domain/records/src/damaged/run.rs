//! Deletes a run whose record or token is damaged, leaving a tombstone so that its trigger id stays used (P3).

use crate::jobs::{Cancel, cancel_live};
use crate::keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{RunToken, TokenEnd};
use crate::rejection::Rejection;
use crate::runs::Delete;
use crate::view::{Scope, View};

/// True if [`salvage_run`] has work to do. Scope: [`Scope::run`].
pub fn is_run_damaged(view: &View, trigger: &TriggerId) -> Result<bool, Rejection> {
    Ok(view.is_damaged(&RunKey::new(trigger))? || view.is_damaged(&RunTokenKey::new(trigger))?)
}

/// The scope of [`salvage_run`]. It holds every job, so check [`is_run_damaged`] first.
pub fn run_scope(trigger: &TriggerId) -> Scope {
    let token = RunTokenKey::new(trigger);
    Scope::jobs().and_key(&RunKey::new(trigger)).and_key(&token)
}

/// Replaces the damaged run with a tombstone, and cancels its job unless the run had completed. Scope: [`run_scope`].
pub fn salvage_run(view: &View, delete: &Delete) -> Result<Plan<()>, Rejection> {
    let trigger = &delete.trigger;
    if !is_run_damaged(view, trigger)? {
        return Ok(Plan::already(()));
    }
    let (run_key, token_key) = (RunKey::new(trigger), RunTokenKey::new(trigger));
    // `get` still rejects a record of a newer version.
    let run = if view.is_damaged(&run_key)? { None } else { view.get(&run_key)? };
    let token = if view.is_damaged(&token_key)? { None } else { view.get(&token_key)? };
    let jobs = view.all::<JobKey>()?.into_iter().filter(|(_, job)| job.trigger == *trigger);
    let job = jobs.max_by_key(|(_, job)| job.create_revision);
    let known = run.as_ref().map(|run| (run.stated.clone(), run.job.clone()));
    let (stated, id) =
        known.or(token.map(|token| (token.value.stated, token.value.job))).unwrap_or_else(|| {
            (
                Default::default(),
                job.as_ref().map_or_else(|| JobId::from_random(0), |(key, _)| key.job.clone()),
            )
        });
    let tombstone = RunToken {
        stated,
        job: id,
        end: TokenEnd::Deleted,
        ended_at_ms: delete.now_ms,
        accepted_at_ms: 0,
        accepted_by: String::new(),
        ownership: Default::default(),
        options: Default::default(),
        is_held: false,
        is_rebuilt: false,
        inputs_withheld: false,
        extra: Default::default(),
    };
    let mut txn = TxnBuilder::new()
        .if_unchanged_since(view, &run_key)
        .if_unchanged_since(view, &token_key)
        .put_leased(&token_key, &tombstone, delete.token_retention)
        .delete_run(trigger, run.as_deref())
        .delete(&RunOwnerKey::new(trigger));
    if let Some((key, job)) = job.filter(|(_, job)| !job.is_created() && !job.state.is_terminal()) {
        let reason = "its run was deleted".into();
        let cancel = Cancel { job: key.job, reason, retention: delete.job_retention, now_ms: delete.now_ms };
        (txn, _) = cancel_live(view, txn, &job, &cancel, false)?;
    }
    Ok(txn.returning(()))
}
