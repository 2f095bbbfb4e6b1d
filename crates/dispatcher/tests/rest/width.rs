//! Tests large clusters. A request must read only the records that it shows, however many nodes and waiting runs exist.
//! Nodes watch only their own packages, so dispatchers must assign missing copies to them.

use std::sync::Arc;

use meta_client::testing::faulty::Faulty;
use meta_client::{Kv as _, TypedKey as _};
use meta_types::{Op, OpReply, RangeRequest, Txn};
use records::keys::{CopyKey, NodeKey, UnitKey};
use records::packages::{ASSIGNED, CopyReport, failed, notice_key, present};
use records::record::CopyState;
use records::{Scope, View, commit};
use serde_json::json;

use crate::support::Cluster;

/// Sends a GET and returns the keys of all records whose values the dispatcher read meanwhile.
async fn records_read_by(cluster: &Cluster, store: &Faulty, path: &str) -> Vec<String> {
    store.take_requests();
    let response = cluster.get(0, path).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text);
    let has_values = |op: &Op| matches!(op, Op::Range(RangeRequest { keys_only: false, .. }));
    let mut keys = Vec::new();
    for txn in store.take_requests() {
        let reads = Txn { success: txn.success.into_iter().filter(has_values).collect(), ..Txn::default() };
        for reply in cluster.kv.txn(reads).await.unwrap().value.replies {
            let OpReply::Range(range) = reply else { continue };
            keys.extend(range.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()));
        }
    }
    keys
}

#[tokio::test]
async fn a_request_reads_neither_all_nodes_nor_all_waiting_runs() {
    const NODES: usize = 12;
    const WAITING: usize = 150;
    let mut cluster = Cluster::start(0).await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone()).await;
    let mut nodes = vec![cluster.node("n0", 1).await];
    let jar = cluster.upload().await;
    for number in 1..NODES {
        nodes.push(cluster.non_claiming_node(&format!("n{number}"), 0).await);
    }
    for number in 0..=WAITING {
        let body = json!({ "triggerId": format!("r{number}"), "jarId": jar, "entryClass": "Forever" });
        assert_eq!(cluster.post(0, "/run-async", &body.to_string()).await.status, 200);
    }
    for path in
        ["/run-async/r0", "/run-async?order=newest&limit=5", "/jobs?order=newest&limit=5", "/nodes/n1/icp"]
    {
        // The reconcilers read too, until they have caught up with the submissions.
        let is_small = || async {
            let keys = records_read_by(&cluster, &store, path).await;
            let registrations = keys.iter().filter(|key| key.starts_with(NodeKey::PREFIX)).count();
            if registrations <= 2 && keys.len() < WAITING / 3 {
                Ok(())
            } else {
                Err(format!("the request reads {keys:?}"))
            }
        };
        testkit::eventually_async(crate::support::WAIT_TIMEOUT, path, is_small).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_new_node_gets_a_copy_of_an_under_replicated_jar() {
    let mut cluster = Cluster::start(0).await;
    let _first = cluster.host("d1").await;
    cluster.upload().await;
    let second = cluster.host("d2").await;
    let holders = || async { cluster.get(0, "/icp").await.json["packages"][0]["nodes"].clone() };
    cluster.until(|| async { (holders().await[1]["status"] == "PRESENT").then_some(()) }).await;
    assert_eq!(std::fs::read_dir(second.path().join("work/icp")).unwrap().count(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_failed_fetch_is_reassigned_when_a_source_returns_and_a_dead_nodes_notice_is_deleted() {
    let cluster = Cluster::start(1).await;
    let kv = &cluster.kv;
    let all = Scope::everything();
    let holder = cluster.non_claiming_node("n1", 0).await;
    cluster.upload().await;
    let other = cluster.non_claiming_node("n2", 0).await;
    let load = || async { View::load(kv, all.clone()).await.unwrap() };
    let (UnitKey { unit }, package) = load().await.all::<UnitKey>().unwrap().remove(0);
    let report = |me| CopyReport { unit: unit.clone(), op: package.op.clone(), me, for_job: None };
    let assigned = || {
        cluster.until(|| async {
            let copy = load().await.get(&CopyKey::new(&unit, &"n2".into())).unwrap()?;
            (copy.state == CopyState::Fetching && copy.incarnation == ASSIGNED).then_some(())
        })
    };
    // n2 is assigned a copy. Both copies fail; when n1's is back, n2 is assigned again.
    assigned().await;
    for me in [holder.me(), other.me()] {
        commit(kv, &all, |view| failed(view, &report(me.clone()), "no source")).await.unwrap();
    }
    commit(kv, &all, |view| present(view, &report(holder.me()), 1)).await.unwrap();
    assigned().await;

    // The notice key, which tells n2 about assignments, is deleted after n2 dies.
    let has_notice = || !cluster.record(&notice_key("n2").encode()).is_empty();
    assert!(has_notice());
    other.die();
    cluster.until(|| async { (!has_notice()).then_some(()) }).await;
    cluster.stop().await;
}
