//! Carries applied writes to the hub: a bounded feed, and a task that reads it in order and fills gaps from history.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use kv_types::controls::{Control, active};
use kv_types::{KeyRange, Rejection, Revision, RevisionEvents};
use state_machine::{Unloaded, Written};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::hub::{AuthVersion, History, Hub};
use crate::auth::roles::revokes_application_token;

/// Capacity of the feed in batches. Further batches are dropped and later read from history.
const FEED_BATCHES: usize = 1024;
/// Maximum number of batches that are dispatched together, so that a busy store sends fewer, larger responses.
const ROUND_BATCHES: usize = 64;
/// Events read from history in one step.
pub(crate) const HISTORY_STEP: usize = 256;

/// A notification from the apply path to the watch dispatcher.
#[derive(Debug)]
pub enum FeedItem {
    /// The writes of applied log entries, in revision order. Entries that write no key may still change permissions.
    Applied(Vec<Written>),
    /// A peer's checkpoint replaced the state, so the feed skips revisions.
    Jumped,
}

/// The sending end of the feed. It never blocks the apply path.
#[derive(Debug)]
pub struct Feed {
    items: mpsc::Sender<FeedItem>,
    /// The newest revision that was ever reported, dropped batches included.
    newest: AtomicI64,
    dropped: AtomicU64,
}

impl Feed {
    /// Creates a feed, and the receiver to pass to [`Dispatcher::new`].
    pub fn new() -> (Arc<Self>, mpsc::Receiver<FeedItem>) {
        let (items, rest) = mpsc::channel(FEED_BATCHES);
        (Arc::new(Self { items, newest: AtomicI64::new(0), dropped: AtomicU64::new(0) }), rest)
    }

    /// Queues `item`, after which the store is at `revision`. Drops the item if the feed is full.
    pub fn report(&self, revision: Revision, item: FeedItem) {
        // Update this first, so that a dispatcher that has drained the feed notices a dropped item.
        self.newest.fetch_max(revision, Ordering::SeqCst);
        if self.items.try_send(item).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of batches that were dropped because the feed was full.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// The task that offers the feed's revisions to the hub, in order and without gaps.
pub struct Dispatcher {
    hub: Arc<Hub>,
    history: Arc<dyn History>,
    feed: Arc<Feed>,
    items: mpsc::Receiver<FeedItem>,
    /// The users and roles against which the watches were last checked.
    checked: AuthVersion,
}

impl Dispatcher {
    /// Creates the dispatcher for `hub`, whose head must be the store's revision before the first report.
    pub fn new(
        hub: Arc<Hub>,
        history: Arc<dyn History>,
        feed: Arc<Feed>,
        items: mpsc::Receiver<FeedItem>,
    ) -> Self {
        Self { checked: history.auth_version(), hub, history, feed, items }
    }

    /// Dispatches the feed's items until `shutdown` is cancelled.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut round = Vec::with_capacity(ROUND_BATCHES);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                taken = self.items.recv_many(&mut round, ROUND_BATCHES) => if taken == 0 { return },
            }
            // Let the writer's response go first. With few CPUs, it would otherwise wait behind thousands of watches.
            tokio::task::yield_now().await;
            self.dispatch(round.drain(..));
            // Only `newest` reveals batches that were dropped at the end of the feed.
            if self.items.is_empty() && self.feed.newest.load(Ordering::SeqCst) > self.hub.head() {
                self.fill(Revision::MAX);
            }
        }
    }

    fn dispatch(&mut self, items: impl Iterator<Item = FeedItem>) {
        let mut run: Vec<RevisionEvents> = Vec::new();
        let mut unloaded = Unloaded::default();
        for item in items {
            match item {
                FeedItem::Applied(written) => {
                    let last = written.last().map(Written::revision);
                    if run.is_empty() && last.is_some_and(|last| self.hub.pass(last)) {
                        continue;
                    }
                    for revision in written {
                        let events = revision.events_in_memory(&mut unloaded);
                        self.add(&mut run, events, &unloaded);
                    }
                }
                FeedItem::Jumped => {
                    self.offer(&run, &unloaded);
                    run.clear();
                    // Injected bug: watches continue from the new state and miss the revisions in between.
                    if active(Control::WatchSkipsAtJump) {
                        self.hub.skip_to(self.history.revision());
                    } else {
                        self.fill(Revision::MAX);
                    }
                }
            }
        }
        self.offer(&run, &unloaded);
    }

    /// Offers revisions to the watches whose callers still have the permission.
    fn offer(&mut self, revisions: &[RevisionEvents], unloaded: &Unloaded) {
        if revisions.is_empty() && !self.hub.has_watches() {
            return;
        }
        let current = self.history.auth_version();
        let mut events = revisions.iter().flat_map(|revision| revision.events.iter());
        if current != self.checked || events.any(revokes_application_token) {
            self.checked = current;
            self.hub.recheck();
        }
        self.hub.offer(revisions, unloaded);
    }

    fn add(&mut self, run: &mut Vec<RevisionEvents>, revision: RevisionEvents, unloaded: &Unloaded) {
        let next = run.last().map_or_else(|| self.hub.head(), |last| last.revision) + 1;
        if revision.revision > next {
            self.offer(run, unloaded);
            run.clear();
            self.fill(revision.revision);
        }
        // Skip a revision that was already offered from history.
        let next = run.last().map_or_else(|| self.hub.head(), |last| last.revision) + 1;
        if revision.revision == next {
            run.push(revision);
        }
    }

    /// Reads the revisions between the hub's head and `before` from history, and offers them.
    fn fill(&mut self, before: Revision) {
        if self.hub.pass(self.history.revision().min(before - 1)) {
            return;
        }
        loop {
            let from = self.hub.head() + 1;
            if from >= before {
                return;
            }
            let mut unloaded = Unloaded::default();
            match self.history.history_in_memory(&KeyRange::prefix(""), from, HISTORY_STEP, &mut unloaded) {
                Ok(page) if page.revisions.is_empty() => return,
                Ok(page) => self.offer(&page.revisions, &unloaded),
                Err(Rejection::Compacted { compact_revision }) if compact_revision > from => {
                    tracing::warn!(
                        from,
                        compact_revision,
                        "history was compacted before its events were delivered; canceling the affected watches"
                    );
                    self.hub.lost(compact_revision);
                }
                Err(rejection) => {
                    tracing::error!(from, error = %rejection, "failed to read the history for watches");
                    return;
                }
            }
        }
    }
}
