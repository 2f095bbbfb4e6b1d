//! Collects garbage on disk: the staging and trash directories of finished operations, and unreferenced blobs.
//!
//! The package agent and a timer wake it. An operation is finished if the store does not have it, nothing on this node
//! coordinates or uses it, and its lock is free. The store is read linearizably *after* the disk, because an operation
//! is reserved before any of its files are staged. A wrong deletion would only cause files to be fetched again.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use client_runtime::reconciler::Round;
use client_runtime::session::ActiveSession;
use kv_client::{Kv, KvError, Stored, TypedKey as _};
use records::Failure;
use records::keys::PackageKey;
use records::record::{Package, PackageState};
use server_runtime::RoundReport;
use tokio::time::sleep;

use crate::config::limits::{LEFTOVERS_EVERY, LEFTOVERS_PAUSE};
use crate::packages::operation::FIRST_EPOCH;
use crate::reread::Pages;
use crate::state::NodeState;

/// The garbage collector's name among the reconcilers.
const NAME: &str = "leftovers";
/// The number of packages in one page of a scan.
const PAGE: usize = 64;

/// Collects garbage until the session is lost.
pub(crate) async fn run(node: Arc<NodeState>, session: ActiveSession) {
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
async fn collect(node: &Arc<NodeState>, did: &mut RoundReport) -> Result<(), String> {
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
async fn known_ops(node: &NodeState, unfinished: &BTreeSet<String>) -> Result<HashSet<String>, Failure> {
    // A former coordinator that is no target has no use for what it staged.
    let is_kept = |package: &Package| {
        package.state != PackageState::Ready
            || package.epoch == FIRST_EPOCH
            || package.targets.contains(&node.options.name)
    };
    let view = node.views.borrow().clone();
    let cached = view.all::<PackageKey>().unwrap_or_default().into_iter().map(|(_, package)| package.value);
    let cached: HashSet<String> = cached.filter(is_kept).map(|package| package.op).collect();
    if unfinished.iter().all(|op| cached.contains(op)) {
        return Ok(cached);
    }
    Ok(operations(&*node.kv, is_kept).await?)
}

/// Reads the operation ids of the readable packages that `is_wanted` accepts.
pub(crate) async fn operations(
    kv: &dyn Kv,
    is_wanted: impl Fn(&Package) -> bool,
) -> Result<HashSet<String>, KvError> {
    let (mut pages, mut ops) = (Pages::records(PackageKey::PREFIX, PAGE), HashSet::new());
    while let Some(page) = pages.next(kv).await? {
        let packages =
            page.iter().filter_map(|kv| Stored::<Package>::read(kv).ok()).map(|package| package.value);
        ops.extend(packages.filter(&is_wanted).map(|package| package.op));
    }
    Ok(ops)
}

/// Deletes the files of an operation that the store does not have. Skips it for this round if it is locked or in use.
async fn drop_if_over(node: &Arc<NodeState>, op: &str) -> Result<bool, package_files::StoreError> {
    let lock = node.turns.of(op);
    let Ok(_guard) = lock.try_lock() else { return Ok(false) };
    if node.creates.count(op) > 0 || node.usage_counts.count(op) > 0 {
        return Ok(false);
    }
    let gone = op.to_owned();
    let dropped = node.on_disk(move |store| store.drop_unfinished(&gone)).await?;
    if dropped {
        tracing::info!(op, "deleted the leftover files of an operation");
    }
    Ok(dropped)
}
