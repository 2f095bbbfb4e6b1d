//! Waiting for a change of records, by a watch.

use std::time::Duration;

use futures_util::StreamExt as _;
use meta_client::{Kv, WatchRequest};
use meta_types::Revision;
use records::Scope;

/// How long a change may stay unseen while nothing can be watched.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Returns at the first change in the scope behind `revision`; a little later, if nothing can be watched.
pub async fn change_after(kv: &dyn Kv, scope: &Scope, revision: Revision) {
    let mut watches = Vec::new();
    for range in scope.ranges() {
        let request =
            WatchRequest { range: range.clone(), start_revision: revision + 1, ..WatchRequest::default() };
        let Ok(watcher) = kv.watch(request).await else { return tokio::time::sleep(LOOK_AGAIN).await };
        watches.push(watcher.batches.filter(|batch| {
            let is_change = batch.as_ref().is_ok_and(|batch| !batch.events.is_empty());
            std::future::ready(is_change)
        }));
    }
    let mut changes = futures_util::stream::select_all(watches);
    if changes.next().await.is_none() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
