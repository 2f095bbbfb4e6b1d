//! Counts the store operations of a submission and of a status query. Unlike latencies, these counts are the same on
//! every machine.

use futures_util::future::join_all;
use kv_types::codec::encode_body;
use kv_types::{Op, Txn};
use serde_json::json;

use crate::support::{Cluster, D1, Slots};

/// Counts how often a request reads, puts or deletes a key with this prefix.
fn count_ops(txn: &Txn, prefix: &str) -> usize {
    let of_op = |op: &Op| match op {
        Op::Range(read) => read.range.key.starts_with(prefix.as_bytes()).into(),
        Op::Put(put) => put.key.starts_with(prefix.as_bytes()).into(),
        Op::DeleteRange(delete) => delete.range.key.starts_with(prefix.as_bytes()).into(),
        Op::Txn(nested) => count_ops(nested, prefix),
    };
    txn.ops().map(of_op).sum()
}

#[tokio::test]
async fn a_submission_takes_one_read_and_one_write_and_a_query_one_read() {
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let _node = cluster.add_fake_node("n", Slots(0)).await;
    let jar = cluster.upload().await;
    let submit = async |trigger: String| {
        let run = json!({ "triggerId": trigger, "jarId": jar }).to_string();
        assert_eq!(cluster.post(D1, "/run-async", &run).await.status, 200);
    };
    // Drains the recorded store requests, without the reconcilers'. Only a REST request reads a run's token (every
    // trigger id here starts with `t`). Only an admission writes a pin, the key that keeps the JAR for the job.
    let take_rest_requests = || {
        let mut requests = store.take_requests();
        requests
            .retain(|txn| count_ops(txn, if txn.is_read_only() { "/run-token/t" } else { "/icp/pin/" }) > 0);
        requests
    };
    submit("t0".into()).await;
    // The counts below assume that the dispatcher's watch cache is current. Once the run has a wait reason, the cache
    // contains the run, and therefore also the JAR.
    cluster
        .until_true(|| async { cluster.get(D1, "/run-async/t0").await.json["run"]["waiting"].is_string() })
        .await;
    take_rest_requests();

    // A status query is one read of six keys: the run with its owner and token, and the job with its owner and cancel key.
    assert_eq!(cluster.get(D1, "/run-async/t0").await.status, 200);
    assert_eq!(Vec::from_iter(take_rest_requests().iter().map(|txn| txn.success.len())), [6]);

    // A submission is one read and one small write.
    submit("t1".into()).await;
    let [read, write] = &take_rest_requests()[..] else { panic!("expected one read and one write") };
    assert_eq!(read.success.len(), 6);
    // The write compares the run, its token, the job, the dispatcher's registration and the package. It puts the run, the
    // job, an index entry for each, the run's owner and the pin.
    assert_eq!(write.compare.len(), 5);
    assert_eq!(write.success.len(), 6);
    assert_eq!(write.failure.len(), 0);
    let bytes = encode_body(write).unwrap().len();
    assert!(bytes < 2_000, "the admission has {bytes} bytes");

    // Concurrent submissions do not conflict, so none is retried.
    join_all((2..66).map(|number| submit(format!("t{number}")))).await;
    let admissions: usize = take_rest_requests().iter().map(|txn| count_ops(txn, "/icp/pin/")).sum();
    assert_eq!(admissions, 64, "concurrent submissions have conflicted");
    cluster.stop().await;
}
