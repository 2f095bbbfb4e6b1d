//! Tests `POST /promises`. A node that cannot renew its lease asks the dispatchers to promise not to evict its jobs yet.
//! `records::fencing` describes the protocol.

use records::{View, nodes};
use serde_json::json;

use crate::support::{Cluster, D1};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promise_carries_the_dispatchers_witness_id_and_bad_input_is_rejected() {
    let cluster = Cluster::with_dispatchers(1).await;
    let live = nodes::live(&View::from(cluster.kv.snapshot())).unwrap();
    // The dispatcher is the only registered process, so its own lease stands in for a node's.
    let (_, dispatcher) = &live[0];
    let request = json!({ "leases": [dispatcher.lease] }).to_string();
    // The witness id identifies the dispatcher that gives the promise.
    let expected =
        json!({ "witness": dispatcher.witness_id.as_deref().unwrap(), "leases": [dispatcher.lease] });
    assert_eq!(cluster.post(D1, "/promises", &request).await.json, expected);
    for (body, cause) in [
        ("{}".to_owned(), "missing field `leases`"),
        (json!({ "leases": ["1"] }).to_string(), "expected i64"),
        (json!({ "leases": vec![1; 65] }).to_string(), "at most 64"),
    ] {
        let response = cluster.post(D1, "/promises", &body).await;
        assert!(response.status == 400 && response.text.contains(cause), "{}", response.text);
    }
    cluster.stop().await;
}
