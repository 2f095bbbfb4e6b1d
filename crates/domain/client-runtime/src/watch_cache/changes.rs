//! Waits for a change to a set of records, using a watch.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::select_all;
use kv_client::{Kv, WatchRequest};
use kv_types::Revision;
use records::Scope;

/// How long a change can go unnoticed while the watch is unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns at the first change in `scope` after `revision`. If the watch fails it returns after a second, so the caller
/// falls back to polling.
pub async fn change_after(kv: &dyn Kv, scope: &Scope, revision: Revision) {
    let opening = scope.ranges().iter().map(|range| {
        kv.watch(WatchRequest {
            range: range.clone(),
            start_revision: revision + 1,
            ..WatchRequest::default()
        })
    });
    let Ok(watchers) = try_join_all(Vec::from_iter(opening)).await else {
        return tokio::time::sleep(POLL_INTERVAL).await;
    };
    let batches = select_all(Vec::from_iter(watchers.into_iter().map(|watcher| watcher.batches)));
    let mut changes = batches
        .filter(|batch| std::future::ready(batch.as_ref().is_ok_and(|batch| !batch.events.is_empty())));
    if changes.next().await.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
