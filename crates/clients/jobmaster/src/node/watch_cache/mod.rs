//! Keeps a local copy of the records that concern a node, so that neither its memory nor its traffic depends on
//! the jobs and packages of other nodes.
//!
//! | records | in a view | updated |
//! |---|---|---|
//! | *shared*: live and remembered nodes, drains, the index status | all, exactly as of its revision | by watches |
//! | jobs, owners, cancel requests | this node's, as of its revision or later | read on an event, and every second |
//! | packages, copies | this node's | read on a notice or a request, and every 10 s |
//! | pins | the first of each package that is being removed | read with the jobs |
//!
//! The revision advances only when every watch has reached it and every job has been read again. So a job's owner is
//! absent from a view at or after the claim only if that epoch has ended.
//!
//! While the indexes are trusted, the events for jobs are those of `/job-assigned/<node>/`. Otherwise a job may lack its
//! entry, so the node watches all jobs, and still holds only its own.

mod cached;
mod jobs;
mod packages;
mod pins;
#[cfg(test)]
mod tests;
mod watches;

use std::sync::Arc;

use coordinator::{Reread, Rereads};
use kv_client::{Kv, KvError, Snapshot, TypedKey};
use kv_types::{KeyRange, RangeRequest, Revision};
use records::keys::{IndexStatusKey, NodeDrainKey, NodeKey};
use records::kinds::{self, Process};
use records::{Scope, View};
use retry_policy::{Backoff, Policy};
use server_runtime::{Readiness, Shutdown};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::cached::Cached;
use self::jobs::OwnJobs;
use self::packages::OwnPackages;
use self::pins::Removals;
use self::watches::Watches;
use crate::config::limits::{COALESCE, IDLE_RECHECK_EVERY, RECHECK_EVERY};

/// The name of the store's check in `/readyz`.
const STORE: &str = "store";

/// Starts the cache of the node with this name, which runs until `shutdown`. The first view is empty, at revision 0.
pub(super) fn start(
    kv: Arc<dyn Kv>,
    node: &str,
    readiness: Readiness,
    shutdown: &Shutdown,
) -> (watch::Receiver<View>, Rereads) {
    readiness.waiting(STORE, "the watch cache is not loaded yet");
    let (sender, views) = watch::channel(View::default());
    let (rereads, requests) = Rereads::channel();
    let updater = Updater {
        kv,
        registration: NodeKey { node: node.into() }.encode(),
        requests,
        readiness,
        views: sender,
        jobs: OwnJobs::new(node),
        packages: OwnPackages::new(node),
        removals: Removals::default(),
        backoff: Policy::UNAVAILABLE.start(),
        advanced_at: Instant::now(),
    };
    shutdown.spawn("watch cache", shutdown.token().run_until_cancelled_owned(updater.run()));
    (views, rereads)
}

/// Returns the ranges of the shared records. Other keys sort between them, so they need several watches.
fn shared_ranges() -> Vec<KeyRange> {
    let nodes = KeyRange::between(NodeDrainKey::PREFIX, KeyRange::prefix(NodeKey::PREFIX).end);
    let shared = kinds::prefixes(|kind| kind.is_cached_by(Process::Node)).map(KeyRange::prefix);
    let mut ranges: Vec<_> = shared.filter(|range| !nodes.contains(&range.key)).collect();
    ranges.push(nodes);
    ranges
}

fn has_trusted_indexes(cached: &Cached) -> bool {
    records::index::is_trusted(&cached.view()).unwrap_or(false)
}

/// The task that feeds the cache.
struct Updater {
    kv: Arc<dyn Kv>,
    /// The key of this node's registration.
    registration: String,
    requests: mpsc::UnboundedReceiver<Reread>,
    readiness: Readiness,
    views: watch::Sender<View>,
    jobs: OwnJobs,
    packages: OwnPackages,
    removals: Removals,
    backoff: Backoff,
    /// When the revision last advanced.
    advanced_at: Instant,
}

impl Updater {
    async fn run(mut self) {
        loop {
            if let Err(error) = self.follow().await {
                self.back_off(error).await;
            }
        }
    }

    /// Loads the cache and updates it, until a watch fails or other watches are needed.
    async fn follow(&mut self) -> Result<(), KvError> {
        let scope = Scope::cached_by(Process::Node);
        let mut cached = Cached::new(&Snapshot::load(&*self.kv, scope.ranges().to_vec()).await?);
        let (revision, is_indexed) = (cached.view().revision(), has_trusted_indexes(&cached));
        let mut hints = vec![self.jobs.watched(is_indexed)];
        hints.extend(self.packages.watched());
        let mut watches = Watches::open(&*self.kv, hints, shared_ranges(), revision).await?;
        self.jobs.load(&*self.kv, is_indexed, &mut cached).await?;
        self.packages.load(&*self.kv, &mut cached).await?;
        tracing::info!(revision, uses_index = is_indexed, "loaded the watch cache");
        self.advanced_at = Instant::now();
        loop {
            // The watches outlast a failed read, and loading again is expensive without the index.
            while let Err(error) = self.read(&mut cached).await {
                self.back_off(error).await;
            }
            self.publish(cached.view());
            self.packages.respond();
            let Some(revision) = self.next_change(&mut watches, &cached).await? else { continue };
            watches.reach(revision).await?;
            let events = watches.take_shared(revision);
            cached.advance(revision, &events);
            if !events.is_empty() && has_trusted_indexes(&cached) != is_indexed {
                return Ok(());
            }
            self.note_hints(&mut watches, &cached);
            self.jobs.mark_all_stale();
            // A node gets no notices while it is not registered.
            let has_registered = events.iter().any(|event| event.kv.key == self.registration);
            if has_registered || Instant::now() >= self.packages.recheck_at() {
                self.packages.mark_all_stale();
            }
            self.advanced_at = Instant::now();
        }
    }

    /// Waits until there is something to do. Returns the revision to advance to, or `None` if only jobs or packages have
    /// changed: those are read at once, because a claim or a create may be waiting for them.
    async fn next_change(
        &mut self,
        watches: &mut Watches,
        cached: &Cached,
    ) -> Result<Option<Revision>, KvError> {
        let is_idle = self.jobs.is_empty() && self.removals.is_empty();
        let recheck_at = self.advanced_at + if is_idle { IDLE_RECHECK_EVERY } else { RECHECK_EVERY };
        let recheck_at = recheck_at.min(self.packages.recheck_at());
        loop {
            self.note_hints(watches, cached);
            if watches.newest_shared().is_some() {
                sleep_until(self.advanced_at + COALESCE).await;
                watches.receive_ready()?;
                return Ok(watches.newest_shared());
            }
            if Instant::now() >= recheck_at {
                return Ok(Some(self.store_revision().await));
            }
            if self.jobs.is_urgent() || self.packages.is_urgent() {
                return Ok(None);
            }
            tokio::select! {
                received = watches.receive() => received?,
                Some(request) = self.requests.recv() => self.packages.request(request),
                () = sleep_until(recheck_at) => {}
            }
        }
    }

    fn note_hints(&mut self, watches: &mut Watches, cached: &Cached) {
        for event in watches.take_hints() {
            self.jobs.note(&event, cached);
            self.packages.note(&event);
        }
        while let Ok(request) = self.requests.try_recv() {
            self.packages.request(request);
        }
    }

    async fn read(&mut self, cached: &mut Cached) -> Result<(), KvError> {
        self.jobs.refresh(&*self.kv, cached).await?;
        self.packages.refresh(&*self.kv, cached).await?;
        self.removals.refresh(&*self.kv, cached).await
    }

    /// Returns the store's current revision, as soon as the store can be read.
    async fn store_revision(&mut self) -> Revision {
        let request =
            RangeRequest { count_only: true, ..RangeRequest::get(IndexStatusKey::current().encode()) };
        loop {
            match self.kv.range(request.clone()).await {
                Ok(reply) => return reply.revision,
                Err(error) => self.back_off(error).await,
            }
        }
    }

    fn publish(&mut self, view: View) {
        self.backoff.reset();
        self.readiness.ready(STORE);
        self.views.send_if_modified(|last| {
            let is_new = view.revision() != last.revision() || !view.snapshot().is_same_as(last.snapshot());
            *last = view;
            is_new
        });
    }

    async fn back_off(&mut self, error: KvError) {
        self.readiness.waiting(STORE, error.to_string());
        tracing::warn!(%error, "failed to read or watch the store; retrying");
        sleep(self.backoff.next_delay()).await;
    }
}
