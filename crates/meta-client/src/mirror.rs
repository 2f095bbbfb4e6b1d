//! Keeps a local copy of some key ranges up to date with one watch. This is the basis of the watch cache.
//!
//! The copy lags behind the store, so a write that is based on it needs preconditions.

use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use meta_types::KeyRange;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::kv::{Kv, KvError, Progress, WatchRequest};
use crate::snapshot::Snapshot;

#[doc(hidden)]
pub use crate::compat::Mirrored;

/// If a watch delivers nothing for this long, [`follow`] returns so that the caller reloads the ranges.
pub const MAX_SILENCE: Duration = Duration::from_secs(30);

/// The options of [`follow`].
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
    mut publish: impl FnMut(&Snapshot) -> ControlFlow<()> + Send,
) -> Result<(), KvError> {
    let mut snapshot = Snapshot::load(kv, options.kept.clone()).await?;
    let start_revision = snapshot.revision() + 1;
    let request = WatchRequest { range: options.watched.clone(), start_revision, prev_kv: false };
    let mut watcher = kv.watch(request).await?;
    if publish(&snapshot).is_break() {
        return Ok(());
    }
    let mut published_at = Instant::now();
    let mut received_at = Instant::now();
    loop {
        let batch = tokio::select! {
            () = options.progress.asked() => {
                watcher.progress.ask();
                continue;
            }
            batch = timeout_at(received_at + MAX_SILENCE, watcher.batches.next()) => batch,
        };
        let Ok(Some(batch)) = batch else { return Ok(()) };
        received_at = Instant::now();
        let batch = batch?;
        snapshot.advance(batch.revision, &batch.events);
        // Coalesce a burst of changes, because each published snapshot wakes all readers.
        sleep_until(published_at + options.coalesce).await;
        while let Some(Some(batch)) = watcher.batches.next().now_or_never() {
            let batch = batch?;
            snapshot.advance(batch.revision, &batch.events);
        }
        if publish(&snapshot).is_break() {
            return Ok(());
        }
        published_at = Instant::now();
    }
}
