//! Tests large clusters. A request must read only the records that it shows, however many nodes and waiting runs exist.
//! Nodes watch only their own packages, so dispatchers must assign missing copies to them.

use kv_client::testing::faulty::Faulty;
use kv_client::{Kv as _, TypedKey as _};
use kv_types::{Op, OpReply, RangeRequest, Txn};
use records::keys::{CopyKey, NodeKey, PackageKey};
use records::packages::{ASSIGNED, CopyReport, failed, notice_key, present};
use records::record::CopyState;
use records::{Scope, View, commit};
use serde_json::json;

use crate::support::fake_node::RUNS_FOREVER;
use crate::support::{Cluster, D1, Slots};

/// Sends a GET and returns the keys of all records whose values the dispatcher read meanwhile.
async fn records_read_by(cluster: &Cluster, store: &Faulty, path: &str) -> Vec<String> {
    store.take_requests();
    let response = cluster.get(D1, path).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text);
    let has_values = |op: &Op| matches!(op, Op::Range(RangeRequest { keys_only: false, .. }));
    let mut keys = Vec::new();
    for txn in store.take_requests() {
        // The recording has no responses, so repeat the reads to learn which records they return.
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
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let mut nodes = vec![cluster.add_fake_node("n0", Slots(1)).await];
    let jar = cluster.upload().await;
    for number in 1..NODES {
        nodes.push(cluster.add_non_claiming_node(&format!("n{number}"), Slots(0)).await);
    }
    // One run takes the only slot, and the others wait.
    for number in 0..=WAITING {
        let body = json!({ "triggerId": format!("r{number}"), "jarId": jar, "entryClass": RUNS_FOREVER });
        assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
    }
    for path in
        ["/run-async/r0", "/run-async?order=newest&limit=5", "/jobs?order=newest&limit=5", "/nodes/n1/icp"]
    {
        // The reconcilers' reads are recorded too, so retry until they have caught up with the submissions. The bounds
        // only need to be far below the numbers of nodes and of waiting runs.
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
    let mut cluster = Cluster::without_dispatchers();
    let _first = cluster.add_hosting_dispatcher("d1").await;
    cluster.upload().await;
    let second = cluster.add_hosting_dispatcher("d2").await;
    let holders = || async { cluster.get(D1, "/icp").await.json["packages"][0]["nodes"].clone() };
    cluster.until_true(|| async { holders().await[1]["status"] == "PRESENT" }).await;
    assert_eq!(std::fs::read_dir(second.path().join("work/icp")).unwrap().count(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_failed_fetch_is_reassigned_when_a_source_returns_and_a_dead_nodes_notice_is_deleted() {
    let cluster = Cluster::with_dispatchers(1).await;
    let kv = &cluster.kv;
    let all = Scope::everything();
    let n1 = cluster.add_non_claiming_node("n1", Slots(0)).await;
    cluster.upload().await;
    let n2 = cluster.add_non_claiming_node("n2", Slots(0)).await;
    let load = || async { View::load(kv, all.clone()).await.unwrap() };
    let (PackageKey { package: package_id }, package) = load().await.all::<PackageKey>().unwrap().remove(0);
    let report = |me| CopyReport { package: package_id.clone(), op: package.op.clone(), me, for_job: None };
    let until_n2_is_assigned = || {
        cluster.until(|| async {
            let copy = load().await.get(&CopyKey::new(&package_id, &"n2".into())).unwrap()?;
            (copy.state == CopyState::Fetching && copy.incarnation == ASSIGNED).then_some(())
        })
    };
    // A dispatcher assigns n2 a copy. The test reports, in the nodes' place, that both copies have failed and then that
    // n1's copy is present again. With a source available, n2 must be assigned again.
    until_n2_is_assigned().await;
    for me in [n1.me(), n2.me()] {
        commit(kv, &all, |view| failed(view, &report(me.clone()), "no source")).await.unwrap();
    }
    let copy_bytes = 1;
    commit(kv, &all, |view| present(view, &report(n1.me()), copy_bytes)).await.unwrap();
    until_n2_is_assigned().await;

    // The notice key, which tells n2 about assignments, is deleted after n2 dies.
    let has_notice = || !cluster.record(&notice_key("n2").encode()).is_empty();
    assert!(has_notice());
    n2.die();
    cluster.until_true(|| async { !has_notice() }).await;
    cluster.stop().await;
}
