//! Collects garbage on disk: the staging and trash directories of finished operations, and unreferenced blobs.
//!
//! The package agent and a timer wake it. An operation is finished if the store does not have it, nothing on this node
//! coordinates or uses it, and its lock is free. The store is read linearizably *after* the disk, because an operation
//! is reserved before any of its files are staged. A wrong deletion would only cause files to be fetched again.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use client_runtime::reconciler::Round;
use client_runtime::session::ActiveSession;
use records::frozen::reject_if_frozen;
use records::keys::{FrozenKey, PackageKey};
use records::record::{Package, PackageState};
use records::{Class, Failure, Scope, View};
use retry_policy::Policy;
use server_runtime::RoundReport;
use tokio::time::sleep;

use crate::limits::{LEFTOVERS_EVERY, LEFTOVERS_PAUSE};
use crate::operation::FIRST_EPOCH;
use crate::state::{PackageNode, operations};

/// The garbage collector's name among the reconcilers.
const NAME: &str = "leftovers";

/// Collects garbage until the session is lost.
pub async fn collect_garbage(node: Arc<PackageNode>, session: ActiveSession) {
    let rounds = node.rounds.of(NAME);
    loop {
        let mut round = Round::begin();
        let outcome = collect(&node, &mut round.did).await;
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
            () = node.leftovers.notified() => {}
            () = sleep(LEFTOVERS_EVERY) => {}
        }
    }
}

/// Runs one round. The error is a message for the operator.
async fn collect(node: &Arc<PackageNode>, did: &mut RoundReport) -> Result<(), String> {
    let unfinished =
        node.on_disk(package_files::PackageStore::unfinished).await.map_err(|e| e.to_string())?;
    if !unfinished.is_empty() {
        let known = known_ops(node, &unfinished).await.map_err(|error| error.to_string())?;
        for op in unfinished.into_iter().filter(|op| !known.contains(op)) {
            match drop_if_over(node, &op).await {
                Ok(dropped) => did.add("operations-cleared", u64::from(dropped)),
                Err(error) => did.leave_aside(format!("operation {op}"), error),
            }
        }
    }
    let collected =
        node.on_disk(package_files::PackageStore::collect_blobs).await.map_err(|e| e.to_string())?;
    did.add("blobs-collected", collected);
    Ok(())
}

/// Returns operations that the store has. It reads all packages only if the watch cache lacks one of `unfinished`.
async fn known_ops(node: &PackageNode, unfinished: &BTreeSet<String>) -> Result<HashSet<String>, Failure> {
    // A former coordinator that is no target has no use for what it staged.
    let is_kept = |package: &Package| {
        package.state != PackageState::Ready
            || package.epoch == FIRST_EPOCH
            || package.targets.contains(&node.name)
    };
    let view = node.views.borrow().clone();
    let cached = view.all::<PackageKey>().unwrap_or_default().into_iter().map(|(_, package)| package.value);
    let cached: HashSet<String> = cached.filter(is_kept).map(|package| package.op).collect();
    if unfinished.iter().all(|op| cached.contains(op)) {
        return Ok(cached);
    }
    Ok(operations(&*node.kv, is_kept).await?)
}

/// Deletes the files of an operation that the store does not have. Skips it for this round if it is locked or in use.
async fn drop_if_over(node: &Arc<PackageNode>, op: &str) -> Result<bool, package_files::StoreError> {
    let lock = node.copy_locks.of(op);
    let Ok(_guard) = lock.try_lock() else { return Ok(false) };
    if node.in_progress.contains(op) || node.usage_counts.count(op) > 0 {
        return Ok(false);
    }
    let gone = op.to_owned();
    let dropped = node.on_disk(move |store| store.drop_unfinished(&gone)).await?;
    if dropped {
        tracing::info!(op, "deleted the leftover files of an operation");
    }
    Ok(dropped)
}

/// Deletes what interrupted operations left on disk, except for packages that are being created or are READY. Waits
/// while the cluster is frozen, because its records are too old to decide that, and passes the reason to `waiting`.
pub async fn sweep(node: &PackageNode, waiting: impl Fn(&str)) {
    let kv = &*node.kv;
    let mut backoff = Policy::UNAVAILABLE.start();
    let live_ops = loop {
        let read = async {
            reject_if_frozen(&View::load(kv, Scope::default().and_all::<FrozenKey>()).await?)?;
            Ok(operations(kv, |package| package.state < PackageState::Removing).await?)
        };
        match read.await {
            Ok(ops) => break ops,
            Err(Failure::Rejected(rejection)) if rejection.class == Class::Frozen => {
                waiting(&rejection.text);
            }
            Err(Failure::Rejected(rejection)) => {
                tracing::error!(
                    %rejection,
                    "the package records are unreadable; skipping the cleanup of the package directory"
                );
                return;
            }
            Err(error) => tracing::warn!(%error, "failed to read the package records; retrying"),
        }
        sleep(backoff.next_delay()).await;
    };
    // A reattached attempt may be running on a package that is being removed.
    let usage_counts = node.usage_counts.clone();
    let is_live = move |op: &str| usage_counts.count(op) > 0 || live_ops.contains(op);
    let report = node.on_disk(move |store| store.sweep(is_live)).await;
    match report {
        Ok(report) => tracing::info!(
            interrupted_operations = ?report.deleted,
            missing_packages = ?report.dropped,
            unrecognized_files = ?report.unknown,
            "cleaned up the package directory"
        ),
        Err(error) => tracing::error!(%error, "failed to clean up the package directory"),
    }
}
