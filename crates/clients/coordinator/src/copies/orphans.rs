//! Disposes of the copies whose package has no record, and reinstates them if the record returns.
//!
//! A copy is deleted only if its removal has left a tombstone. Any other may be the last one of a package whose record was
//! deleted by mistake, or the node may have joined the wrong store. So it is kept as an *orphan* until the node needs the
//! space.

use std::sync::Arc;

use client_runtime::session::ActiveSession;
use package_files::StoreError;
use records::packages::{has_tombstone, tombstone_key};
use records::record::{PackageRef, PackageState};
use records::{PackageId, Scope, View};
use retry_policy::Policy;

use crate::copies::{Requester, ensure, installed};
use crate::state::PackageNode;
use crate::state::operations;

/// Takes the copy of `op`, which has no record, out of the package directory. The package may never have been READY, so
/// registered files that were not confirmed are returned to their owner.
pub(crate) async fn dispose(node: &PackageNode, package_id: &PackageId, op: &str) -> Result<(), StoreError> {
    let tombstones = View::load(&*node.kv, Scope::default().and_key(&tombstone_key(op))).await;
    let was_removed = tombstones.is_ok_and(|view| has_tombstone(&view, op));
    let (PackageId { name, version, .. }, id) = (package_id.clone(), op.to_owned());
    let files = node.on_disk(move |store| {
        store.discard(&id)?;
        if !was_removed {
            return store.set_aside(&name, &version, &id);
        }
        let files = store.give_up(&name, &version, &id)?;
        store.empty_trash(&id).map(|()| files)
    });
    let files = files.await?;
    if was_removed {
        tracing::info!(package = %package_id, op, ?files, "deleted the local copy of a removed package");
    } else {
        tracing::warn!(
            package = %package_id,
            op,
            ?files,
            "a package has no record; keeping its files for a restore until the space is needed"
        );
    }
    Ok(())
}

/// Frees the directory of `package` for the operation `op`, if another operation's copy is there.
pub(crate) async fn dispose_other(
    node: &PackageNode,
    package: &PackageId,
    op: &str,
) -> Result<(), StoreError> {
    match installed(node, package).await? {
        Some((other, _)) if other != op => dispose(node, package, &other).await,
        Some(_) | None => Ok(()),
    }
}

/// Publishes the package's orphan again, if this node has an intact one.
pub(crate) async fn reinstate_orphan(node: &PackageNode, package: &PackageRef) -> Result<(), StoreError> {
    let op = package.op.clone();
    if node.on_disk(move |store| store.reinstate(&op)).await? {
        tracing::info!(package = %package.id, op = package.op, "a package's record has returned; reinstated its files");
    }
    Ok(())
}

/// Reinstates the orphans whose records have returned. It runs once in each session, because a restore ends all sessions, and
/// the restored records may not know that this node has a copy.
pub async fn recover_orphans(node: Arc<PackageNode>, session: ActiveSession) {
    let orphans = node.on_disk(package_files::PackageStore::orphans).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list the packages that have no record");
        Vec::new()
    });
    if orphans.is_empty() {
        return;
    }
    let mut backoff = Policy::UNAVAILABLE.start();
    let ready = loop {
        match operations(&*node.kv, |record| record.state == PackageState::Ready).await {
            Ok(ready) => break ready,
            Err(error) => tracing::warn!(%error, "failed to read the package records; retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    };
    for (name, version, op) in orphans.into_iter().filter(|(_, _, op)| ready.contains(op)) {
        let Ok(id) = PackageId::new(&name, &version) else { continue };
        let package = PackageRef::new(id, op);
        if let Err(error) = ensure(&node, &session, &package, Requester::Node).await {
            tracing::warn!(package = %package.id, %error, "failed to reinstate a package");
        }
        node.wake_package_agent(&package.id);
    }
}
