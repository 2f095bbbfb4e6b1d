//! Tests that a dispatcher with shorter retentions and a smaller history limit than its peer deletes nothing early.
//!
//! Each dispatcher publishes these settings in its `/node-seen/` record, which outlives its registration. Every dispatcher
//! uses the most cautious of the published values.

use std::sync::Arc;
use std::time::Duration;

use dispatcher::DispatcherOptions;
use jobmaster::NodeConfig;
use kv_client::Kv as _;
use kv_types::{Op, Txn};
use serde_json::json;
use server_runtime::{ByteSize, Shutdown};

use crate::support::fake_node::THROWS_IN_MAIN;
use crate::support::{Cluster, D1, Slots, WAIT_TIMEOUT, disable_node};

/// A manifest that no package uses. It is deleted after the grace period.
const ORPHAN: &str = "/icp/manifest/0123";

/// Registers a dispatcher named `cautious` with the default settings, and stops it.
async fn start_and_stop_default_dispatcher(cluster: &Cluster) {
    let spool = tempfile::tempdir().unwrap();
    let shutdown = Shutdown::new();
    let mut options = DispatcherOptions {
        node_name: "cautious".into(),
        listen_rest: testkit::own_port(),
        web_tmpdir: spool.path().into(),
        ..DispatcherOptions::default()
    };
    disable_node(&mut options);
    let kv = Arc::new(cluster.kv.clone());
    let mut started =
        hosting::start(kv, options, NodeConfig::default(), None, shutdown.clone()).await.unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, started.session.wait_for(Option::is_some)).await.unwrap().unwrap();
    shutdown.finish(WAIT_TIMEOUT).await;
}

/// The dispatcher with the short retention never sees the other one running, as after a restart of both.
#[tokio::test]
async fn a_stopped_dispatchers_longer_retention_applies_until_its_record_is_deleted() {
    let mut cluster = Cluster::without_dispatchers();
    start_and_stop_default_dispatcher(&cluster).await;
    let orphan = Op::put(ORPHAN, r#"{"v":1,"files":[]}"#);
    cluster.kv.txn(Txn { success: vec![orphan], ..Txn::default() }).await.unwrap();
    let short_retention = |options: &mut DispatcherOptions| {
        options.run_retention = Duration::from_secs(1);
        options.token_retention = Duration::from_secs(1);
        options.history_max_bytes = ByteSize(2);
        options.icp_grace = Duration::ZERO;
    };
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), short_retention).await;
    // The stopped dispatcher's history limit and retention apply.
    let limit = cluster.until(|| async {
        let metrics = cluster.get(D1, "/metrics").await.text;
        let limit =
            metrics.lines().find_map(|line| line.strip_prefix("metastore_dispatcher_history_limit_bytes "));
        limit.filter(|limit| *limit != "0").map(str::to_owned)
    });
    assert_eq!(limit.await, (1_u64 << 30).to_string(), "the default of 1 GiB");

    cluster.add_fake_node("n1", Slots(2)).await;
    let body = json!({ "triggerId": "t", "jarId": cluster.upload().await, "entryClass": THROWS_IN_MAIN });
    cluster.post(D1, "/run-async", &body.to_string()).await;
    cluster.until_completed(D1, "t").await;
    // Go well past the short retention of 1 s. Nothing may expire.
    cluster.kv.advance(Duration::from_secs(5));
    let prefixes = ["/run/", "/job/", "/run-token/", ORPHAN];
    for prefix in prefixes {
        assert_eq!(cluster.count(prefix), 1, "{prefix}");
    }

    // Once the stopped dispatcher's record is deleted, the short settings apply. Only the run's token is left, because the
    // history limit does not delete tokens.
    cluster.kv.txn(Txn { success: vec![Op::delete("/node-seen/cautious")], ..Txn::default() }).await.unwrap();
    let is_pruned = |prefix: &str| cluster.count(prefix) == if prefix == "/run-token/" { 1 } else { 0 };
    cluster.until_true(|| async { prefixes.into_iter().all(is_pruned) }).await;
    cluster.stop().await;
}
