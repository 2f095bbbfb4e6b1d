//! Tests submissions and placement on a store whose writes are as slow as with an fsync latency of one second.

use std::sync::Arc;
use std::time::Duration;

use kv_client::testing::faulty::Faulty;
use kv_types::{Op, Txn};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, D1, Slots};

/// Longer than the one second after which a retry responds without its record, and after which a second dispatcher plans
/// the same placements.
const WRITE_TIME: Duration = Duration::from_millis(2300);

struct Setup {
    dispatchers: usize,
    runs: usize,
}

/// Admits `runs` runs that wait for a slot, pauses the clock, and slows the store. Also returns the last run's request.
async fn with_waiting_runs(Setup { dispatchers, runs }: Setup) -> (Cluster, Arc<Faulty>, String) {
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    for _ in 0..dispatchers {
        cluster.add_dispatcher(store.clone()).await;
    }
    cluster.add_fake_node("holder", Slots(0)).await;
    let jar = cluster.upload().await;
    let mut body = String::new();
    for number in 0..runs {
        body = json!({ "triggerId": format!("T{number}"), "jarId": jar }).to_string();
        assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    }
    tokio::time::pause();
    // Let the dispatchers write the wait reasons before the store slows down.
    sleep(Duration::from_secs(5)).await;
    store.slow_writes(WRITE_TIME);
    (cluster, store, body)
}

#[tokio::test]
async fn a_retry_is_recorded_without_delaying_its_response() {
    let (cluster, _store, body) = with_waiting_runs(Setup { dispatchers: 1, runs: 1 }).await;
    let sent_at = Instant::now();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    assert!(sent_at.elapsed() < WRITE_TIME);
    // Recording the retry continues in the background. It takes a lease grant and a put.
    sleep(WRITE_TIME * 2).await;
    assert_eq!(cluster.count("/job-repeat/"), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_batch_that_another_dispatcher_has_placed_is_not_retried_job_by_job() {
    let (cluster, store, _) = with_waiting_runs(Setup { dispatchers: 2, runs: 10 }).await;
    store.take_requests();
    cluster.add_non_claiming_node("n", Slots(10)).await;
    // Long enough for a batch and then one write for each of the ten jobs.
    sleep(WRITE_TIME * 12).await;
    let writes_a_job =
        |txn: &&Txn| txn.success.iter().any(|op| matches!(op, Op::Put(put) if put.key.starts_with(b"/job/")));
    let writes = store.take_requests().iter().filter(writes_a_job).count();
    // Each dispatcher sends one batch. The one that loses may try a single job before it sees that all are placed.
    assert!((2..=3).contains(&writes), "{writes} writes for two batches and one single step");
    cluster.stop().await;
}
