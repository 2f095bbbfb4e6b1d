//! Watches the store while one job runs on a real cluster. From submission to completion, the run must write exactly
//! six transactions and fewer than 9,000 bytes. The transactions accept the run, pick a node, claim the job for that
//! node, start the job, end the job, and complete the run.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use kv_client::{EtcdOptions, Kv as _, WatchRequest};
use kv_types::{Event, KeyRange};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, run_request, store_client};
use testkit::eventually_async;

#[tokio::test(flavor = "multi_thread")]
async fn a_run_takes_six_transactions() {
    let world = JobCluster::start(1, 1, 1, |options| options); // One replica, dispatcher and node.
    let (jar, rest) = (world.upload().await, world.cluster.rest(0));
    let kv = store_client(&world.cluster, &world.cluster.endpoints, EtcdOptions::default());
    // A node that is slow to claim its job causes extra transactions. The test then retries with a new run.
    eventually_async(RECOVERY, "a run takes six transactions", || async {
        let trigger = format!("run-{}", rand::random::<u32>());
        let request = WatchRequest { range: KeyRange::prefix("/"), ..WatchRequest::default() };
        let mut watcher = kv.watch(request).await.unwrap();
        rest.post("/run-async", &run_request(&jar, &trigger, "Hello", &[])).await.unwrap();
        let job = job_of(&rest, &trigger).await;
        job_reaches(&rest, &job, "FINISHED").await;
        let touches = |events: &[Event], prefix: &str| {
            events.iter().any(|event| event.kv.key.starts_with(prefix.as_bytes()))
        };
        let is_ours = |event: &Event| [&trigger, &job].iter().any(|id| event.kv.key.ends_with(id.as_bytes()));
        let mut events = Vec::new();
        // Read until the job and the run have ended: each then gets a key in a secondary index.
        while !(touches(&events, "/job-index/") && touches(&events, "/run-index/")) {
            events.extend(watcher.batches.next().await.unwrap().unwrap().events.into_iter().filter(is_ours));
        }
        // A slow run also writes progress updates of one record each. They do not count.
        let is_progress = |txn: &&[Event]| txn.len() == 1 && (touches(txn, "/run/") || touches(txn, "/job/"));
        let txns = events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision);
        let written: Vec<_> = txns.filter(|txn| !is_progress(txn)).flatten().map(|event| &event.kv).collect();
        let count = BTreeSet::from_iter(written.iter().map(|kv| kv.mod_revision)).len();
        let bytes: usize = written.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if count == 6 && bytes < 9_000 {
            Ok(())
        } else {
            Err(format!("{count} transactions of {bytes} bytes"))
        }
    })
    .await;
}
