//! Waits for a change to a set of records, using a watch.

use std::time::Duration;

use futures_util::StreamExt as _;
use kv_client::{Kv, WatchRequest};
use kv_types::Revision;
use records::Scope;

/// How long a change can go unnoticed while the watch is unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns at the first change in `scope` after `revision`. If the watch fails it returns after a second, so the caller
/// falls back to polling.
pub async fn change_after(kv: &dyn Kv, scope: &Scope, revision: Revision) {
    let mut watches = Vec::new();
    for range in scope.ranges() {
        let request =
            WatchRequest { range: range.clone(), start_revision: revision + 1, ..WatchRequest::default() };
        let Ok(watcher) = kv.watch(request).await else { return tokio::time::sleep(POLL_INTERVAL).await };
        watches.push(watcher.batches.filter(|batch| {
            let is_change = batch.as_ref().is_ok_and(|batch| !batch.events.is_empty());
            std::future::ready(is_change)
        }));
    }
    let mut changes = futures_util::stream::select_all(watches);
    if changes.next().await.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
