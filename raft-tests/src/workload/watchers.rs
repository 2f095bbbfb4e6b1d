//! Runs clients that watch a key, a prefix or all keys, from the current, a past or a future revision.
//!
//! A client follows a watch for a while and closes it. It then resumes after the last revision that it saw, or starts
//! another watch. Watches that outlive their replica also exercise the client library's own resumption.

use std::time::Duration;

use futures_util::StreamExt;
use meta_client::{Kv, KvError, WatchRequest};
use meta_types::{KeyRange, Revision};

use super::env::Client;

/// Backoff after a failed watch.
const RETRY: Duration = Duration::from_millis(150);
/// Range of the time for which a client follows a watch.
const WATCH_DURATION: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(8));

/// Range of the interval between progress requests.
const PROGRESS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

enum WatchEnd {
    /// The client closed the watch, after receiving everything up to this revision.
    ByClient(Option<Revision>),
    /// The revisions that the watch needs are compacted.
    Compacted,
    /// The watch failed, or could not be created.
    Broken,
}

/// Opens one watch after another until the run is over.
pub async fn watch(mut client: Client) {
    let env = client.env.clone();
    env.until_over(async {
        let mut resume: Option<(WatchRequest, Revision)> = None;
        loop {
            let request = match resume.take() {
                Some((request, seen)) => {
                    client.count("watch resumed");
                    WatchRequest { start_revision: seen + 1, ..request }
                }
                None => random_request(&mut client),
            };
            match follow(&mut client, request.clone()).await {
                WatchEnd::ByClient(Some(seen)) if !client.chance.one_in(4) => {
                    client.sleep(Duration::ZERO, RETRY * 4).await;
                    resume = Some((request, seen));
                }
                WatchEnd::ByClient(_) => {}
                WatchEnd::Compacted => client.count("watch compacted"),
                WatchEnd::Broken => client.pause(RETRY).await,
            }
        }
    })
    .await;
}

fn random_request(client: &mut Client) -> WatchRequest {
    let newest = client.env.newest();
    let (start_revision, what) = match client.chance.below(10) {
        0..4 => (0, "watch from now"),
        4..8 => ((newest - client.chance.below(100) as Revision).max(1), "watch from before"),
        _ => (newest + 1 + client.chance.below(10) as Revision, "watch from later"),
    };
    client.count(what);
    let range = match client.chance.below(6) {
        0 => KeyRange::between("\0", "\0"),
        1 => KeyRange::prefix("l/"),
        2 => KeyRange::one(format!("k/{}", client.chance.below(4))),
        3 => KeyRange::prefix("/"),
        _ => KeyRange::prefix("k/"),
    };
    WatchRequest { range, start_revision, prev_kv: client.chance.one_in(2) }
}

async fn follow(client: &mut Client, request: WatchRequest) -> WatchEnd {
    let mut watcher = match client.kv.watch(request).await {
        Ok(watcher) => watcher,
        Err(KvError::Compacted { .. }) => return WatchEnd::Compacted,
        Err(_) => return WatchEnd::Broken,
    };
    client.env.observe_revision(watcher.created_at);
    let end = tokio::time::Instant::now() + client.chance.between(WATCH_DURATION.0, WATCH_DURATION.1);
    // Half of the watches never request progress.
    let progress_interval = if client.chance.one_in(2) {
        client.chance.between(PROGRESS.0, PROGRESS.1)
    } else {
        PROGRESS.1 * 100
    };
    let mut next_progress = tokio::time::Instant::now() + progress_interval;
    let mut seen = None;
    loop {
        match tokio::time::timeout_at(next_progress.min(end), watcher.batches.next()).await {
            Err(_) if next_progress < end => {
                watcher.progress.ask();
                client.env.tally.count("watch asked how far");
                next_progress += progress_interval;
            }
            Err(_) => return WatchEnd::ByClient(seen),
            Ok(Some(Ok(batch))) => {
                client.env.observe_revision(batch.revision);
                let counter = if batch.events.is_empty() { "watch told how far" } else { "watch batch" };
                client.env.tally.count(counter);
                seen = Some(batch.revision);
            }
            Ok(Some(Err(KvError::Compacted { .. }))) => return WatchEnd::Compacted,
            Ok(Some(Err(_)) | None) => return WatchEnd::Broken,
        }
    }
}
