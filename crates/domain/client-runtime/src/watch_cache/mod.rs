//! Keeps a local copy of the records up to date with one watch.
//!
//! The copy lags behind the store. A write that is based on it must check its preconditions in the transaction, and a
//! read that must be current either goes to the store or uses [`WatchCache::view_at`].

mod changes;
mod known_nodes;
mod waiters;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use kv_client::{FollowOptions, Kv, Progress, Selection, Snapshot, follow_selected};
use kv_types::{KeyRange, Revision};
use records::kinds::{self, Class, Process};
use records::{Scope, View};
use retry_policy::Policy;
use server_runtime::{Readiness, Shutdown};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub use self::changes::change_after;
pub use self::known_nodes::with_known_nodes;
use self::waiters::Waiters;

/// The name of the store's check in `/readyz`.
const STORE: &str = "store";
/// The store may drop a progress request, so it is repeated at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The number of progress requests after which [`WatchCache::view_at`] gives up.
const PROGRESS_REQUESTS: u32 = 5;

/// Selects what a [`WatchCache`] holds and when it wakes its readers.
#[derive(Debug, Clone)]
pub struct CacheOptions {
    /// The ranges to cache. Defaults to [`Scope::everything`].
    pub kept: Vec<KeyRange>,
    /// One range that covers all of `kept`, so that a single watch sees the changes in order.
    pub watched: KeyRange,
    /// Changes within this time are published as one view.
    pub coalesce: Duration,
    /// Whether readers are also woken when only the revision advanced. Defaults to false.
    pub notify_on_progress: bool,
    /// The backoff before the cache is reloaded after an error.
    pub retry: Policy,
    /// Whether the backoff also applies when the watch ended without an error. Defaults to false.
    pub back_off_after_end: bool,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            // Read prefix by prefix: a secured store denies a read that includes the other keys in between.
            kept: Scope::everything().ranges().to_vec(),
            watched: watched_range(),
            coalesce: Duration::from_millis(2),
            notify_on_progress: false,
            retry: Policy::SESSION,
            back_off_after_end: false,
        }
    }
}

/// Returns the smallest range that covers the default ranges, the indexes, and whatever else a dispatcher caches.
fn watched_range() -> KeyRange {
    let all = kinds::namespaces(|kind| kind.class != Class::Detail || kind.is_cached_by(Process::Dispatcher));
    KeyRange::between(all[0], KeyRange::prefix(all[all.len() - 1]).end)
}

/// A handle to the cached records. Clones share the cache.
#[derive(Clone)]
pub struct WatchCache {
    views: watch::Receiver<View>,
    reached: watch::Receiver<Revision>,
    progress: Progress,
    waiters: Arc<Waiters>,
}

impl WatchCache {
    /// Starts a cache that runs until `shutdown`. Its first view is empty and has revision 0. The process reports that
    /// it is not ready while the store cannot be read or watched.
    ///
    /// `selection` picks the keys to hold, such as [`kv_client::AllKeys`] or [`records::live::LiveWork`].
    pub fn start_selected(
        kv: Arc<dyn Kv>,
        options: CacheOptions,
        selection: impl Selection + 'static,
        readiness: Readiness,
        shutdown: &Shutdown,
    ) -> Self {
        readiness.waiting(STORE, "the watch cache is not loaded yet");
        let (views_in, views) = watch::channel(View::default());
        let (reached_in, reached) = watch::channel(0);
        let progress = Progress::default();
        let waiters = Arc::<Waiters>::default();
        let updater =
            Updater { options, readiness, views: views_in, reached: reached_in, waiters: waiters.clone() };
        let updating = updater.run(kv, selection, progress.clone());
        shutdown.spawn("watch cache", shutdown.token().run_until_cancelled_owned(updating));
        Self { views, reached, progress, waiters }
    }

    /// Subscribes to the views.
    pub fn views(&self) -> watch::Receiver<View> {
        self.views.clone()
    }

    /// Returns a view at `revision` or later, or `None` if the cache does not catch up within half a second.
    pub async fn view_at(&self, revision: Revision) -> Option<View> {
        let mut reached = self.reached.clone();
        for _ in 0..PROGRESS_REQUESTS {
            if *reached.borrow() < revision {
                self.progress.ask();
            }
            match timeout(PROGRESS_INTERVAL, reached.wait_for(|reached| *reached >= revision)).await {
                Ok(Ok(_)) => return Some(self.views.borrow().clone()),
                Ok(Err(_)) => return None,
                Err(_) => {}
            }
        }
        None
    }
}

/// The task that feeds a [`WatchCache`].
struct Updater {
    options: CacheOptions,
    readiness: Readiness,
    views: watch::Sender<View>,
    reached: watch::Sender<Revision>,
    waiters: Arc<Waiters>,
}

impl Updater {
    async fn run(self, kv: Arc<dyn Kv>, mut selection: impl Selection, progress: Progress) {
        let CacheOptions { kept, watched, coalesce, .. } = self.options.clone();
        let ranges = FollowOptions { kept, watched, coalesce, progress };
        let mut backoff = self.options.retry.start();
        loop {
            let mut loaded = false;
            let publish = |snapshot: &Snapshot| {
                loaded = true;
                self.publish(snapshot);
                ControlFlow::Continue(())
            };
            let outcome = follow_selected(&*kv, &ranges, &mut selection, publish).await;
            if loaded {
                backoff.reset();
            }
            if let Err(error) = &outcome {
                self.readiness.waiting(STORE, error.to_string());
                tracing::warn!(%error, "failed to read or watch the store; retrying");
            }
            if outcome.is_err() || self.options.back_off_after_end {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    fn publish(&self, snapshot: &Snapshot) {
        self.readiness.ready(STORE);
        let view = View::from(snapshot.clone());
        let before = self.views.borrow().clone();
        self.views.send_if_modified(|last| {
            let notify = self.options.notify_on_progress
                || last.revision() == 0
                || !view.snapshot().is_same_as(last.snapshot());
            *last = view;
            notify
        });
        self.reached.send_replace(snapshot.revision());
        self.waiters.wake(before.snapshot(), snapshot);
    }
}
