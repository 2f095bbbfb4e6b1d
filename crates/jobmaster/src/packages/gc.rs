//! Collects garbage on disk: the staging and trash directories of finished operations, and unreferenced blobs.
//!
//! The package agent and a timer wake it. An operation is finished if the store does not have it, nothing on this node
//! coordinates or uses it, and its lock is free. The store is read linearizably *after* the disk, because an operation
//! is reserved before any of its files are staged. A wrong deletion would only cause files to be fetched again.

use std::collections::HashSet;
use std::sync::Arc;

use cluster_member::reconciler::Round;
use cluster_member::session::ActiveSession;
use process_kit::RoundReport;
use records::keys::UnitKey;
use records::record::{Unit, UnitState};
use records::{Rejection, Scope};
use tokio::time::sleep;

use crate::config::limits::{LEFTOVERS_EVERY, LEFTOVERS_PAUSE};
use crate::packages::copy::load;
use crate::packages::operation::FIRST_EPOCH;
use crate::state::Host;

/// The garbage collector's name among the reconcilers.
const NAME: &str = "leftovers";

/// Collects garbage until the session is lost.
pub async fn run(host: Arc<Host>, session: ActiveSession) {
    let rounds = host.rounds.of(NAME);
    loop {
        let mut round = Round::begin();
        let outcome = collect(&host, &session, &mut round.did).await;
        if let Err(error) = &outcome {
            tracing::warn!(error, "package garbage collection failed; retrying in the next round");
        }
        round.finish(&rounds, outcome.err().as_deref());
        tokio::select! {
            () = session.lost.cancelled() => return,
            () = sleep(LEFTOVERS_PAUSE) => {}
        }
        tokio::select! {
            () = session.lost.cancelled() => return,
            () = host.leftovers.notified() => {}
            () = sleep(LEFTOVERS_EVERY) => {}
        }
    }
}

/// Runs one round. The error is a message for the operator.
async fn collect(host: &Arc<Host>, session: &ActiveSession, did: &mut RoundReport) -> Result<(), String> {
    let unfinished = host.on_disk(icp_store::PackageStore::unfinished).await.map_err(|e| e.to_string())?;
    if !unfinished.is_empty() {
        let known = known_ops(host, session).await.map_err(|rejection| rejection.to_string())?;
        for op in unfinished.into_iter().filter(|op| !known.contains(op)) {
            match drop_if_over(host, &op).await {
                Ok(dropped) => did.add("operations-cleared", u64::from(dropped)),
                Err(error) => did.leave_aside(format!("operation {op}"), error),
            }
        }
    }
    let collected = host.on_disk(icp_store::PackageStore::collect_blobs).await.map_err(|e| e.to_string())?;
    did.add("blobs-collected", collected);
    Ok(())
}

async fn known_ops(host: &Arc<Host>, session: &ActiveSession) -> Result<HashSet<String>, Rejection> {
    let view = load(host, session, Scope::default().and_all::<UnitKey>()).await?;
    // A former coordinator that is no target has no use for what it staged.
    let is_abandoned = |unit: &Unit| {
        unit.state == UnitState::Ready && unit.epoch > FIRST_EPOCH && !unit.targets.contains(&session.me.node)
    };
    let units = view.all::<UnitKey>()?.into_iter().map(|(_, unit)| unit.value);
    Ok(units.filter(|unit| !is_abandoned(unit)).map(|unit| unit.op).collect())
}

/// Deletes the files of an operation that the store does not have. Skips it for this round if it is locked or in use.
async fn drop_if_over(host: &Arc<Host>, op: &str) -> Result<bool, icp_store::StoreError> {
    let lock = host.turns.of(op);
    let Ok(_guard) = lock.try_lock() else { return Ok(false) };
    if host.creates.count(op) > 0 || host.gates.count(op) > 0 {
        return Ok(false);
    }
    let gone = op.to_owned();
    let dropped = host.on_disk(move |store| store.drop_unfinished(&gone)).await?;
    if dropped {
        tracing::info!(op, "deleted the leftover files of an operation");
    }
    Ok(dropped)
}
