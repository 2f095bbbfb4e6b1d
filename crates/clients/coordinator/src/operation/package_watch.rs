//! Follows one package with the copies of all nodes, for its coordinator. The watch cache has only this node's copy.

use futures_util::{FutureExt as _, StreamExt as _};
use kv_client::{Snapshot, TypedKey as _, WatchBatch, WatchRequest, Watcher};
use kv_types::KeyRange;
use records::keys::{CopyKey, NodeKey, PackageKey, below};
use records::{PackageId, Scope, View};
use retry_policy::Policy;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::RECHECK_EVERY;
use crate::state::PackageNode;

/// Yields views of a package. Their copies come from a watch, and may be newer than their other records. Those are read
/// when the watch cache shows a change, and every second. A view only tells when to try a write, which has preconditions.
pub(super) struct PackageWatch<'a> {
    node: &'a PackageNode,
    package: &'a PackageId,
    cache: watch::Receiver<View>,
    /// The last view of the watch cache that was examined.
    seen: View,
    current: Option<Snapshot>,
    reload_at: Instant,
    copies: Option<Watcher>,
}

impl<'a> PackageWatch<'a> {
    pub(crate) fn new(node: &'a PackageNode, package: &'a PackageId) -> Self {
        let (cache, seen) = (node.views.clone(), View::default());
        Self { node, package, cache, seen, current: None, reload_at: Instant::now(), copies: None }
    }

    /// Returns the current view at the first call, and waits for a newer one after that. `None` means that the node is stopping.
    pub(crate) async fn next(&mut self) -> Option<View> {
        let updated = match self.current.take() {
            Some(current) => self.with_new_copies(current).await,
            None => None,
        };
        let current = match updated {
            Some(updated) => updated,
            None => self.load().await?,
        };
        Some(self.current.insert(current).clone().into())
    }

    async fn load(&mut self) -> Option<Snapshot> {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            self.cache.has_changed().ok()?;
            self.seen = self.cache.borrow_and_update().clone();
            if let Ok(view) = View::load(&*self.node.kv, Scope::version(self.package)).await {
                self.reload_at = Instant::now() + RECHECK_EVERY;
                return Some(view.snapshot().clone());
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Waits for changes of the copies, and applies them. Returns `None` if everything must be read again.
    async fn with_new_copies(&mut self, mut current: Snapshot) -> Option<Snapshot> {
        if self.copies.is_none() {
            let range = KeyRange::prefix(below(CopyKey::PREFIX, self.package));
            let request = WatchRequest { range, start_revision: current.revision() + 1, prev_kv: false };
            self.copies = self.node.kv.watch(request).await.ok();
        }
        loop {
            // Without a watch, this yields `None`, and the copies are read with everything else.
            let batch = async { Some(self.copies.as_mut()?.batches.next().await.and_then(Result::ok)) };
            tokio::select! {
                biased;
                () = sleep_until(self.reload_at) => return None,
                changed = self.cache.changed() => {
                    if changed.is_err() || self.is_outdated(&current) {
                        return None;
                    }
                }
                Some(batch) = batch => {
                    if self.apply(batch, &mut current) {
                        return Some(current);
                    }
                }
            }
        }
    }

    /// Applies a batch and those that have arrived since. Returns false if the watch has failed.
    fn apply(&mut self, mut batch: Option<WatchBatch>, current: &mut Snapshot) -> bool {
        while let (Some(WatchBatch { revision, events }), Some(watcher)) = (&batch, &mut self.copies) {
            current.advance(*revision, events);
            let Some(next) = watcher.batches.next().now_or_never() else { return true };
            batch = next.and_then(Result::ok);
        }
        self.copies = None;
        false
    }

    /// Returns true if the watch cache shows a change of the package or of a node that `current` lacks.
    fn is_outdated(&mut self, current: &Snapshot) -> bool {
        let before = std::mem::replace(&mut self.seen, self.cache.borrow_and_update().clone());
        let key = PackageKey::new(self.package).encode();
        let changes = [key.as_str(), NodeKey::PREFIX]
            .map(|prefix| self.seen.snapshot().differences(before.snapshot(), prefix.as_bytes()));
        changes.iter().flatten().any(|(_, now)| {
            now.is_none_or(|now| {
                current.get(&now.key).is_none_or(|known| known.mod_revision < now.mod_revision)
            })
        })
    }
}
