//! Lets requests wait on the watch cache, so that a short wait needs neither a watch nor a read of its own.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kv_client::Snapshot;
use kv_types::Revision;
use parking_lot::Mutex;
use records::View;
use tokio::sync::watch;
use tokio::time::timeout;

use super::WatchCache;

/// How long [`WatchCache::view_after_writes`] waits for the cache.
const OWN_WRITES_WITHIN: Duration = Duration::from_millis(25);

/// What the readers of one cache are waiting for.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// The cached keys that have or had a waiter. Dropping a sender wakes its receivers.
    keys: Mutex<HashMap<Vec<u8>, watch::Sender<()>>>,
    /// The revision of the last [`WatchCache::note_write`].
    written: AtomicI64,
}

impl Waiters {
    /// Wakes the waiters of the keys that differ. Call it after `now` is published.
    pub(super) fn wake(&self, before: &Snapshot, now: &Snapshot) {
        let mut keys = self.keys.lock();
        if keys.is_empty() {
            return;
        }
        for kv in now.differences(before, b"").into_iter().filter_map(|(was, _)| was) {
            keys.remove(kv.key.as_ref());
        }
    }
}

impl WatchCache {
    /// Records the revision at which this process wrote a cached key.
    pub fn note_write(&self, revision: Revision) {
        self.waiters.written.store(revision, Ordering::Relaxed);
    }

    /// Returns the current view, after a short wait for it to show the last [`Self::note_write`]. It may be stale.
    pub async fn view_after_writes(&self) -> View {
        let (mut reached, written) = (self.reached.clone(), self.waiters.written.load(Ordering::Relaxed));
        let _ = timeout(OWN_WRITES_WITHIN, reached.wait_for(|reached| *reached >= written)).await;
        self.views.borrow().clone()
    }

    /// Waits until the cache no longer holds `key` as it does in `seen`, and returns the view. Returns at once if
    /// `seen` lacks the key.
    pub async fn view_after_change(&self, seen: &View, key: &[u8]) -> View {
        let revision_in = |view: &View| view.snapshot().get(key).map(|kv| kv.mod_revision);
        let mut changed = {
            // The lock orders this check and the subscription against `wake`.
            let mut keys = self.waiters.keys.lock();
            let view = self.views.borrow().clone();
            if revision_in(seen).is_none() || revision_in(&view) != revision_in(seen) {
                return view;
            }
            keys.entry(key.to_vec()).or_default().subscribe()
        };
        let _ = changed.changed().await;
        self.views.borrow().clone()
    }
}
