//! Runs clients that watch a key, a prefix or all keys, from the current, a past or a future revision.
//!
//! A client reads a watch for a while and closes it. It then resumes after the last revision that it saw, or starts
//! another watch. Watches that outlive their replica also exercise the client library's own resumption.

use std::time::Duration;

use futures_util::StreamExt;
use kv_client::{Kv, KvError, WatchRequest};
use kv_types::{KeyRange, Revision};

use super::env::Client;

const BACKOFF: Duration = Duration::from_millis(150);
/// Range of the time for which a client reads a watch.
const WATCH_DURATION: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(8));
/// Range of the interval between progress requests.
const PROGRESS_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

enum WatchEnd {
    /// The client closed the watch, after receiving everything up to this revision. `None` if it received nothing.
    Closed(Option<Revision>),
    Compacted,
    /// The watch failed, or could not be created.
    Failed,
}

/// Opens one watch after another until the simulation ends.
pub(crate) async fn watch(mut client: Client) {
    let env = client.env.clone();
    env.until_over(async {
        let mut resume: Option<(WatchRequest, Revision)> = None;
        loop {
            let request = match resume.take() {
                Some((request, last_revision)) => {
                    client.count("watch resumed");
                    WatchRequest { start_revision: last_revision + 1, ..request }
                }
                None => random_request(&mut client),
            };
            match read_watch(&mut client, request.clone()).await {
                WatchEnd::Closed(Some(last_revision)) if !client.rng.one_in(4) => {
                    client.sleep(Duration::ZERO, BACKOFF * 4).await;
                    resume = Some((request, last_revision));
                }
                WatchEnd::Closed(_) => {}
                WatchEnd::Compacted => client.count("watch compacted"),
                WatchEnd::Failed => client.pause(BACKOFF).await,
            }
        }
    })
    .await;
}

fn random_request(client: &mut Client) -> WatchRequest {
    let newest = client.env.newest_revision();
    let (start_revision, counter) = match client.rng.below(10) {
        0..4 => (0, "watch from now"),
        4..8 => ((newest - client.rng.below(100) as Revision).max(1), "watch from before"),
        _ => (newest + 1 + client.rng.below(10) as Revision, "watch from later"),
    };
    client.count(counter);
    let range = match client.rng.below(6) {
        0 => KeyRange::between("\0", "\0"), // All keys.
        1 => KeyRange::prefix("l/"),        // The lease clients' keys.
        2 => KeyRange::one(format!("k/{}", client.rng.below(4))),
        3 => KeyRange::prefix("/"),  // The job scheduler's records.
        _ => KeyRange::prefix("k/"), // The key-value clients' keys.
    };
    WatchRequest { range, start_revision, prev_kv: client.rng.one_in(2) }
}

async fn read_watch(client: &mut Client, request: WatchRequest) -> WatchEnd {
    let mut watcher = match client.kv.watch(request).await {
        Ok(watcher) => watcher,
        Err(KvError::Compacted { .. }) => return WatchEnd::Compacted,
        Err(_) => return WatchEnd::Failed,
    };
    client.env.observe_revision(watcher.created_at);
    let deadline = tokio::time::Instant::now() + client.rng.between(WATCH_DURATION.0, WATCH_DURATION.1);
    let (min, max) = PROGRESS_INTERVAL;
    // Half of the watches never request progress: `max * 100` is longer than any watch.
    let progress_interval = if client.rng.one_in(2) { client.rng.between(min, max) } else { max * 100 };
    let mut next_progress = tokio::time::Instant::now() + progress_interval;
    let mut last_revision = None;
    loop {
        match tokio::time::timeout_at(next_progress.min(deadline), watcher.batches.next()).await {
            Err(_) if next_progress < deadline => {
                watcher.progress.ask(); // etcd's progress request. The response is a batch without events.
                client.env.counters.count("watch asked how far");
                next_progress += progress_interval;
            }
            Err(_) => return WatchEnd::Closed(last_revision),
            Ok(Some(Ok(batch))) => {
                client.env.observe_revision(batch.revision);
                let counter = if batch.events.is_empty() { "watch told how far" } else { "watch batch" };
                client.env.counters.count(counter);
                last_revision = Some(batch.revision);
            }
            Ok(Some(Err(KvError::Compacted { .. }))) => return WatchEnd::Compacted,
            Ok(Some(Err(_)) | None) => return WatchEnd::Failed,
        }
    }
}
