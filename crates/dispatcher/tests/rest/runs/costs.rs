//! Counts the store operations of a submission and of a status query. Unlike latencies, these counts are the same on
//! every machine.

use std::sync::Arc;

use futures_util::future::join_all;
use meta_client::testing::faulty::Faulty;
use meta_types::codec::encode_body;
use meta_types::{Op, Txn};
use serde_json::json;

use crate::support::Cluster;

/// Counts how often a request reads, puts or deletes a key with this prefix.
fn uses(txn: &Txn, prefix: &str) -> usize {
    let of_op = |op: &Op| match op {
        Op::Range(read) => read.range.key.starts_with(prefix.as_bytes()).into(),
        Op::Put(put) => put.key.starts_with(prefix.as_bytes()).into(),
        Op::DeleteRange(delete) => delete.range.key.starts_with(prefix.as_bytes()).into(),
        Op::Txn(nested) => uses(nested, prefix),
    };
    txn.ops().map(of_op).sum()
}

#[tokio::test]
async fn a_submission_takes_one_read_and_one_write_and_a_query_one_read() {
    let mut cluster = Cluster::start(0).await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone()).await;
    let _node = cluster.node("n", 0).await;
    let jar = cluster.upload().await;
    let submit = async |trigger: String| {
        let run = json!({ "triggerId": trigger, "jarId": jar }).to_string();
        assert_eq!(cluster.post(0, "/run-async", &run).await.status, 200);
    };
    // Drains the recorded store requests, without the reconcilers'. Only a REST request reads a run's token, and only an
    // admission writes a pin.
    let requests = || {
        let mut requests = store.take_requests();
        requests.retain(|txn| uses(txn, if txn.is_read_only() { "/run-token/t" } else { "/icp/pin/" }) > 0);
        requests
    };
    submit("t0".into()).await;
    // Once the run has a wait reason, the watch cache contains the run, and therefore also the JAR.
    cluster
        .until(|| async { cluster.get(0, "/run-async/t0").await.json["run"]["waiting"].as_str().map(drop) })
        .await;
    requests();

    // A status query is one read of six keys.
    assert_eq!(cluster.get(0, "/run-async/t0").await.status, 200);
    assert_eq!(Vec::from_iter(requests().iter().map(|txn| txn.success.len())), [6]);

    // A submission is one read and one small write.
    submit("t1".into()).await;
    let [read, write] = &requests()[..] else { panic!("expected one read and one write") };
    assert_eq!(read.success.len(), 6);
    assert_eq!((write.compare.len(), write.success.len(), write.failure.len()), (5, 6, 0));
    let bytes = encode_body(write).unwrap().len();
    assert!(bytes < 2_000, "the admission has {bytes} bytes");

    // Concurrent submissions do not conflict, so none is retried.
    join_all((2..66).map(|number| submit(format!("t{number}")))).await;
    let admissions: usize = requests().iter().map(|txn| uses(txn, "/icp/pin/")).sum();
    assert_eq!(admissions, 64, "concurrent submissions have conflicted");
    cluster.stop().await;
}
