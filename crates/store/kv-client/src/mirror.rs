//! Keeps a local copy of some key ranges up to date with one watch. This is the basis of the watch cache.
//!
//! The copy lags behind the store, so a write that is based on it needs preconditions.

use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use kv_types::KeyRange;
use tokio::time::{Instant, sleep_until, timeout};

use crate::kv::{Kv, KvError, Progress, WatchBatch, WatchRequest};
use crate::snapshot::Snapshot;

/// A watch that delivers nothing for this long is abandoned, because its replica may have stopped responding.
pub const MAX_SILENCE: Duration = Duration::from_secs(30);

/// The options of [`follow`] and [`follow_selected`].
#[derive(Debug, Clone)]
pub struct FollowOptions {
    /// The ranges to cache.
    pub kept: Vec<KeyRange>,
    /// One range that covers all of `kept`, so that a single watch sees the changes in order. Other keys are ignored.
    pub watched: KeyRange,
    /// The minimum interval between two published snapshots. The first change after a quiet period is not delayed.
    pub coalesce: Duration,
    /// Requests progress notifications. Each publishes a snapshot, even if only the revision has advanced.
    pub progress: Progress,
}

/// Decides which keys a local copy holds. With [`Snapshot::track`], it can hold a range in part.
pub trait Selection: Send {
    /// Reads the selected keys at one revision. `kept` is [`FollowOptions::kept`].
    fn load(
        &mut self,
        kv: &dyn Kv,
        kept: &[KeyRange],
    ) -> impl Future<Output = Result<Snapshot, KvError>> + Send;

    /// Advances `snapshot` to the revision of `batch`. After an error the snapshot is discarded.
    fn apply(
        &mut self,
        kv: &dyn Kv,
        snapshot: &mut Snapshot,
        batch: &WatchBatch,
    ) -> impl Future<Output = Result<(), KvError>> + Send;
}

/// Selects every key of [`FollowOptions::kept`].
#[derive(Debug, Clone, Copy, Default)]
pub struct AllKeys;

impl Selection for AllKeys {
    async fn load(&mut self, kv: &dyn Kv, kept: &[KeyRange]) -> Result<Snapshot, KvError> {
        Snapshot::load(kv, kept.to_vec()).await
    }

    async fn apply(
        &mut self,
        _: &dyn Kv,
        snapshot: &mut Snapshot,
        batch: &WatchBatch,
    ) -> Result<(), KvError> {
        snapshot.advance(batch.revision, &batch.events);
        Ok(())
    }
}

/// Loads the ranges and follows their changes, passing each snapshot to `publish` in revision order.
///
/// Returns when `publish` breaks, when the watch ends, or when it was silent for [`MAX_SILENCE`]. In the last two
/// cases, call it again.
///
/// # Errors
/// Returns the store's error if the read or the watch fails.
pub async fn follow(
    kv: &dyn Kv,
    options: &FollowOptions,
    publish: impl FnMut(&Snapshot) -> ControlFlow<()> + Send,
) -> Result<(), KvError> {
    let snapshot = AllKeys.load(kv, &options.kept).await?;
    let mut mirror = Mirror { kv, options, selection: &mut AllKeys, snapshot, publish };
    mirror.watch().await.map(|_| ())
}

/// Like [`follow`], for the keys of `selection`. It replaces a silent watch without loading the keys again.
///
/// Returns when `publish` breaks, when the watch ends, or when the store's revision has gone back. In the last two
/// cases, call it again.
///
/// # Errors
/// Returns the store's error if a read or the watch fails.
pub async fn follow_selected(
    kv: &dyn Kv,
    options: &FollowOptions,
    selection: &mut impl Selection,
    publish: impl FnMut(&Snapshot) -> ControlFlow<()> + Send,
) -> Result<(), KvError> {
    let snapshot = selection.load(kv, &options.kept).await?;
    let mut mirror = Mirror { kv, options, selection, snapshot, publish };
    let following = async {
        while mirror.watch().await? == End::Silent {
            // A linearizable read detects an outage, and a store that was restored to an earlier revision.
            let head = Snapshot::load(kv, vec![KeyRange::one(options.watched.key.clone())]).await?;
            if head.revision() < mirror.snapshot.revision() {
                break;
            }
        }
        Ok(())
    };
    // Keeps the snapshot's revision current while only other keys change, so that compaction does not overtake it.
    let asking = async {
        loop {
            tokio::time::sleep(MAX_SILENCE / 3).await;
            options.progress.ask();
        }
    };
    tokio::select! {
        biased;
        outcome = following => outcome,
        never = asking => never,
    }
}

/// Why a watch was left without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The stream ended, or `publish` broke.
    Stopped,
    /// Nothing arrived for [`MAX_SILENCE`].
    Silent,
}

/// A loaded copy and what it needs to follow the store.
struct Mirror<'a, S, P> {
    kv: &'a dyn Kv,
    options: &'a FollowOptions,
    selection: &'a mut S,
    snapshot: Snapshot,
    publish: P,
}

impl<S: Selection, P: FnMut(&Snapshot) -> ControlFlow<()> + Send> Mirror<'_, S, P> {
    /// Opens a watch after the snapshot's revision, and applies its changes.
    async fn watch(&mut self) -> Result<End, KvError> {
        let options = self.options;
        let start_revision = self.snapshot.revision() + 1;
        let request = WatchRequest { range: options.watched.clone(), start_revision, prev_kv: false };
        let mut watcher = self.kv.watch(request).await?;
        while (self.publish)(&self.snapshot).is_continue() {
            let published_at = Instant::now();
            let next = async {
                loop {
                    tokio::select! {
                        () = options.progress.asked() => watcher.progress.ask(),
                        batch = watcher.batches.next() => return batch,
                    }
                }
            };
            let Ok(batch) = timeout(MAX_SILENCE, next).await else { return Ok(End::Silent) };
            let Some(batch) = batch else { break };
            let mut batch = batch?;
            // Coalesce a burst of changes, because each published snapshot wakes all readers.
            sleep_until(published_at + options.coalesce).await;
            while let Some(Some(later)) = watcher.batches.next().now_or_never() {
                let later = later?;
                batch.revision = batch.revision.max(later.revision);
                batch.events.extend(later.events);
            }
            self.selection.apply(self.kv, &mut self.snapshot, &batch).await?;
        }
        Ok(End::Stopped)
    }
}
