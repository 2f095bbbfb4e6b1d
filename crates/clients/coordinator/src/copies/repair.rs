//! Verifies and repairs a copy that is on disk but not trusted: it was found corrupt, or no record says that it was
//! verified. An intact copy becomes PRESENT at once; a corrupt one is replaced by a verified copy.
//!
//! ```text
//! 1 record CORRUPT    set by a full or a quick check; no new use starts, and running ones continue
//! 2 wait              until the copy is not in use, because a program may open its files late
//! 3 record FETCHING
//! 4 receive           next to the damaged copy: intact blobs are reused, the rest comes from other nodes
//! 5 replace           move the damaged copy to the trash, and publish the new one
//! 6 record PRESENT
//! ```
//! After a crash, or without a source in step 4, the record is not PRESENT, so no job starts from the copy, and the
//! agent retries. The damaged copy stays until step 5, so its intact files are not lost.

use client_runtime::locks::HeldLock;
use client_runtime::session::ActiveSession;
use package_files::{FetchRequest, Manifest as DiskManifest, StoreError, VerifyReport};
use records::keys::CopyKey;
use records::packages::{CopyReport, corrupt, fetching, present, was_ready};
use records::record::{CopyState, Package, PackageRef};
use records::{PackageId, Plan, Rejection, Scope, View};

use crate::copies::sources::{find_sources, sources_scope};
use crate::copies::{CopyError, EnsureError, manifest_of};
use crate::state::PackageNode;
use crate::state::metrics::End;

/// Maximum damaged files named in the error of a copy's record.
const NAMED: usize = 3;

/// A copy on disk that must be verified before use, and the lock that protects it.
pub(crate) struct UnverifiedCopy<'a> {
    /// The node's shared state.
    pub node: &'a PackageNode,
    /// The session under which the copy is reported.
    pub session: &'a ActiveSession,
    /// The view of the records in which the copy was found.
    pub view: &'a View,
    /// The package's record.
    pub found: &'a Package,
    /// Identifies the copy and the reporting node.
    pub report: &'a CopyReport,
    /// The operation's lock.
    pub lock: HeldLock,
}

impl UnverifiedCopy<'_> {
    /// Verifies the copy, repairs it if necessary, and reports it as PRESENT.
    pub(crate) async fn settle(self) -> Result<(), EnsureError> {
        let CopyReport { package, op, .. } = self.report;
        let scope = Scope::copy_on(package, &self.report.me.node, self.report.for_job.as_ref());
        let manifest = manifest_of(self.node, self.session, self.found).await?;
        let bytes = manifest.total_bytes();
        let damage = match verify(self.node, package, op, &manifest).await.map_err(CopyError::from)? {
            Some(report) => describe_damage(&report),
            None => Some("the copy is missing".to_owned()),
        };
        let Some(damage) = damage else {
            return Ok(self
                .session
                .commit(&*self.node.kv, &scope, |view| present(view, self.report, bytes))
                .await?);
        };
        let running = self.node.usage_counts.running(op);
        if running > 0 {
            return Err(Rejection::not_yet(format!(
                "the copy on node {} is damaged ({damage}); it will be replaced when its {running} running uses \
                 have ended",
                self.node.name
            ))
            .into());
        }
        tracing::warn!(%package, damage, "the local copy of a package is damaged; replacing it");
        self.session.commit(&*self.node.kv, &scope, |view| fetching(view, self.report, 0)).await?;
        match self.replace(manifest).await {
            Ok(()) => {
                self.node.metrics.fetches.get_or_create(&End { end: "ok" }).inc();
                tracing::info!(%package, bytes, "repaired the local copy of a package");
                Ok(self
                    .session
                    .commit(&*self.node.kv, &scope, |view| present(view, self.report, bytes))
                    .await?)
            }
            Err(error) => {
                self.node.metrics.fetches.get_or_create(&End { end: "failed" }).inc();
                let reason = format!("the copy is damaged ({damage}), and its repair failed: {error}");
                tracing::warn!(%package, reason, "failed to repair the local copy of a package");
                let error = CopyError { code: error.code, why: reason };
                self.session.commit(&*self.node.kv, &scope, |view| error.plan(view, self.report)).await?;
                Err(error.into())
            }
        }
    }

    async fn replace(&self, manifest: DiskManifest) -> Result<(), CopyError> {
        let CopyReport { package, op, .. } = self.report;
        let row = self.view.get(&CopyKey::new(package, &self.report.me.node))?;
        let is_first_try = row.is_none_or(|row| row.state != CopyState::Failed);
        let view = self.session.load(&*self.node.kv, sources_scope(package)).await?;
        let sources = find_sources(self.node, &view, package, self.found, &manifest, is_first_try).await?;
        let (name, version) = (package.name.clone(), package.version.clone());
        let wanted = FetchRequest { op: op.clone(), name: name.clone(), version: version.clone(), manifest };
        let good = self.node.fetcher.receive(&wanted, &sources).await?;
        let (lock, op, proven) = (self.lock.clone(), op.clone(), was_ready(self.found));
        self.node
            .on_disk(move |store| {
                let _lock = lock;
                if proven {
                    // The package was READY, so its registered files belong to it even if this node has not confirmed
                    // them yet.
                    store.confirm(&name, &version, &op)?;
                }
                good.replace(&name, &version)
            })
            .await?;
        Ok(())
    }
}

/// Hashes this node's copy and compares it with `manifest`. Returns `None` if there is no copy.
async fn verify(
    node: &PackageNode,
    package: &PackageId,
    op: &str,
    manifest: &DiskManifest,
) -> Result<Option<VerifyReport>, StoreError> {
    let (package, op, manifest) = (package.clone(), op.to_owned(), manifest.clone());
    node.on_disk(move |store| store.verify_against(&package.name, &package.version, &op, &manifest)).await
}

/// Describes the damage that [`package_files::PackageStore::quick_verify`] finds in this node's copy, if any.
pub(crate) async fn quick_damage(node: &PackageNode, package: &PackageId) -> Option<String> {
    let package = package.clone();
    match node.on_disk(move |store| store.quick_verify(&package.name, &package.version)).await {
        Ok(report) => describe_damage(&report?),
        Err(error) => Some(error.to_string()),
    }
}

/// Summarizes the damaged files in one line. Returns `None` if there are none.
pub fn describe_damage(report: &VerifyReport) -> Option<String> {
    let all: Vec<String> =
        report.damage().map(|(path, state)| format!("{path} {}", state.as_str())).collect();
    let more = all.len().saturating_sub(NAMED);
    let named = all.get(..NAMED).unwrap_or(&all).join(", ");
    match (all.len(), more) {
        (0, _) => None,
        (_, 0) => Some(named),
        (_, more) => Some(format!("{named} and {more} more")),
    }
}

/// Marks this node's copy as CORRUPT, so that the agent replaces it. A record that is already unusable is not changed.
/// Returns true if the record is now CORRUPT.
pub async fn mark_corrupt(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
    damage: &str,
) -> Result<bool, Rejection> {
    let report = crate::copies::report(session, package);
    let key = CopyKey::new(&package.id, &report.me.node);
    let scope = Scope::copy_on(&package.id, &report.me.node, None);
    let _reread = node.rereads.afterwards(&package.id);
    session
        .commit(&*node.kv, &scope, |view| {
            let state = view.get(&key)?.filter(|row| row.op == package.op).map(|row| row.state);
            Ok(match state {
                Some(CopyState::Present | CopyState::Draining) => {
                    corrupt(view, &report, damage)?.map(|()| true)
                }
                Some(CopyState::Corrupt) => Plan::already(true),
                Some(CopyState::Fetching | CopyState::Failed) | None => Plan::already(false),
            })
        })
        .await
}
