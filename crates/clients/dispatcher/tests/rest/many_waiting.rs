//! Tests many runs that wait for one slot: all of them complete, and their wait reasons are updated in batches.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::record::to_bytes;
use kv_client::{Kv, TypedKey};
use kv_types::PutRequest;
use records::View;
use records::keys::{JobKey, NodeDrainKey};
use records::record::NodeDrain;
use serde_json::json;
use tokio::time::sleep;

use crate::support::fake_node::RUNS_FOREVER;
use crate::support::{Cluster, D1, D2, Slots};

async fn post_run(cluster: &Cluster, jar: &str, trigger: &str, class: &str) {
    // The fake node finishes the job of a class that it does not know, such as `Hello`, at once.
    let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": class }).to_string();
    let response = cluster.post(D1, "/run-async", &body).await;
    assert_eq!(response.status, 200, "{}", response.text);
}

/// Longer than any reconciler pauses before it writes.
const QUIET: Duration = Duration::from_millis(1_500);

/// Waits until the reconcilers have stopped writing.
async fn until_quiet(cluster: &Cluster) {
    let mut before = cluster.kv.snapshot().revision();
    for _ in 0..40 {
        sleep(QUIET).await;
        let now = cluster.kv.snapshot().revision();
        if now == before {
            return;
        }
        before = now;
    }
    panic!("the reconcilers still write after {:?}", 40 * QUIET);
}

/// Each waiting job finishes at once, so the slot is often freed and taken again between two polls of a dispatcher. The
/// dispatcher must still notice the change.
#[tokio::test]
async fn all_runs_that_wait_for_one_slot_complete_after_it_is_freed() {
    let cluster = Cluster::with_dispatchers(2).await;
    let _node = cluster.add_fake_node("n", Slots(1)).await;
    let jar = cluster.upload().await;
    post_run(&cluster, &jar, "hold", RUNS_FOREVER).await;
    // The run completes once its job has started. The job keeps the only slot until it is cancelled.
    let held = cluster.until_completed(D1, "hold").await;
    for number in 0..30 {
        post_run(&cluster, &jar, &format!("w{number}"), "Hello").await;
    }
    until_quiet(&cluster).await;
    let job = held.json["operation"]["jobid"].as_str().unwrap();
    let cancelled = cluster.send(D1, "PATCH", &format!("/jobs/{job}"), &[], Vec::new()).await;
    assert_eq!(cancelled.status, 202, "{}", cancelled.text);
    for number in 0..30 {
        cluster.until_completed(D2, &format!("w{number}")).await;
    }
    cluster.stop().await;
}

/// A drain changes the wait reason of every waiting job. That must take a few transactions, not one for each job.
#[tokio::test]
async fn wait_reasons_are_updated_in_batches() {
    let cluster = Cluster::with_dispatchers(2).await;
    let _node = cluster.add_fake_node("n", Slots(1)).await;
    let jar = cluster.upload().await;
    post_run(&cluster, &jar, "hold", RUNS_FOREVER).await;
    cluster.until_completed(D1, "hold").await;
    for number in 0..60 {
        post_run(&cluster, &jar, &format!("w{number}"), "Hello").await;
    }
    until_quiet(&cluster).await;
    let drain = NodeDrain::default();
    let request = PutRequest {
        key: NodeDrainKey::new(&"n".to_owned()).encode().into(),
        value: to_bytes(&drain),
        ..PutRequest::default()
    };
    cluster.kv.put(request).await.unwrap();
    let update_revisions = || async {
        let view = View::from(cluster.kv.snapshot());
        let jobs = view.all::<JobKey>().unwrap();
        let updated = jobs.iter().filter(|(_, job)| {
            job.waiting.as_deref() == Some("every server node is being drained, is stopping or has no Java")
        });
        let revisions: Vec<i64> = updated.map(|(_, job)| job.mod_revision).collect();
        (revisions.len() == 60).then_some(revisions)
    };
    let revisions: BTreeSet<i64> = cluster.until(update_revisions).await.into_iter().collect();
    assert!(revisions.len() <= 6, "60 jobs were updated in {} transactions", revisions.len());
    cluster.stop().await;
}
