//! Tests the verdict of `cluster status` (healthy, degraded or unavailable) with its reasons, and how
//! `node list` shows nodes that have left.

use etcd_api::pb::etcdserverpb::AlarmType;
use jobmaster::Node;
use records::{
    Scope, commit,
    keys::{NodeKey, NodeSeenKey},
    nodes,
};
use serde_json::Value;
use server_runtime::Shutdown;
use testkit::eventually_async;

use crate::{
    alarms::raise_alarm,
    exit,
    test_cluster::{TIMEOUT, TestCluster, stop_all},
    user::{Mock, closed_port},
};

enum Departure {
    CleanStop,
    Crash,
}

/// Registers a node `name` with a copy of n1's record, and then revokes its lease.
async fn join_and_leave(cluster: &TestCluster, name: &str, departure: Departure) {
    let view = records::View::load(&*cluster.kv, Scope::nodes()).await.unwrap();
    let node = view.get(&NodeKey::new(&"n1".into())).unwrap().unwrap().value;
    let any_id = 0;
    let lease = cluster.kv.lease_grant(any_id, TIMEOUT).await.unwrap().id;
    let request = nodes::Register { name: name.into(), node, lease };
    let scope = Scope::registration().and_all::<NodeSeenKey>();
    let me = commit(&*cluster.kv, &scope, |view| nodes::register(view, &request)).await.unwrap().result;
    if matches!(departure, Departure::CleanStop) {
        let now_ms = 1;
        commit(&*cluster.kv, &scope, |view| nodes::mark_stopped(view, &me, now_ms)).await.unwrap();
    }
    cluster.kv.lease_revoke(lease).await.unwrap();
}

/// Returns one field of each row, separated by spaces.
fn column(rows: &Value, field: &str) -> String {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_degrades_the_cluster_until_it_is_forgotten() {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("n1").await];
    let report = cluster.ok("cluster status --check").await;
    // The table with the column RECONCILER is printed only with `--verbose`.
    assert!(report.starts_with("verdict: healthy\n\n") && !report.contains("RECONCILER"), "{report}");
    join_and_leave(&cluster, "n2", Departure::CleanStop).await;
    join_and_leave(&cluster, "n3", Departure::Crash).await;

    let report = cluster.exits_with("cluster status --check", exit::DEGRADED).await;
    assert!(report.starts_with("verdict: degraded\nreason: node n3 left "), "{report}");
    assert_eq!(report.matches("reason: ").count(), 1, "a clean stop does not degrade the cluster: {report}");
    let report: Value = serde_json::from_str(&cluster.ok("cluster status -o json").await).unwrap();
    assert_eq!(report["verdict"], "degraded");
    assert_eq!(report["health"], "healthy", "`health` covers only the replicas");
    assert_eq!(column(&report["reasons"], "kind"), "node-lost");

    // The dispatcher d1 is listed as a node too. Only `--all` adds n2 and n3, which have left.
    assert_eq!(column(&cluster.json("node list").await, "node"), "d1 n1");
    assert_eq!(column(&cluster.json("node list --all").await, "state"), "alive alive stopped lost");
    assert_eq!(column(&cluster.json("node list --all --role jobmaster --limit 2").await, "node"), "n1 n2");
    cluster.exits("node list --limit 1", exit::OK, "1 more not shown").await;
    cluster.exits("node list --limit 0", exit::USAGE, "--limit").await;
    let through_dispatcher = format!("--dispatcher {} node list --state lost", cluster.url());
    assert_eq!(column(&cluster.json(&through_dispatcher).await, "node"), "n3");

    cluster.exits("node forget n1", exit::CONFLICT, "is registered").await;
    assert_eq!(cluster.ok("node forget n3").await, "node n3 forgotten\n");
    cluster.exits("node forget n3", exit::NOT_FOUND, "no node named n3").await;
    cluster.ok("cluster status --check").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_alarms_even_if_the_store_rejects_reads() {
    let (_dir, replica) = crate::lone::replica().await;
    let expect = |command: &str, code, text| {
        let line = format!("--endpoints {} {command}", replica.client_addr());
        tokio::task::block_in_place(|| crate::user::User::new().expect(&line, code, text))
    };
    raise_alarm(&replica, AlarmType::Nospace).await;
    expect("cluster status", exit::OK, "verdict: degraded\nreason: alarm NOSPACE of r1");
    expect("cluster status -o json", exit::OK, r#""warnings":["alarm NOSPACE of r1"#);
    // The CORRUPT alarm makes the store reject reads too.
    raise_alarm(&replica, AlarmType::Corrupt).await;
    let report = expect("cluster status", exit::UNAVAILABLE, "reason: alarm CORRUPT of r1");
    assert!(report.starts_with("verdict: unavailable\n"));
    expect("cluster status --check", exit::UNAVAILABLE, "corrupt cluster");
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_an_unreachable_flink_cluster() {
    let (cluster, dead_flink) = (TestCluster::start().await, closed_port());
    let live_flink = Mock::start("200 OK", r#"{"jobs":[]}"#);
    let mut nodes = Vec::new();
    for (name, flink) in [("n1", live_flink.url()), ("n2", dead_flink.clone())] {
        let (mut options, connect) = cluster.node_setup(name);
        let stop = Shutdown::new();
        options.config.flink_rest = vec![flink];
        nodes.push((Node::start(connect(), options, stop.clone()).await.unwrap(), stop));
    }
    eventually_async(TIMEOUT, "only the unreachable Flink cluster is reported", || async {
        let report = cluster.json("cluster status").await;
        // Each node reports on its Flink cluster in a `flink-probe` row. Wait for both, so that n1 has reported too.
        let probes =
            report["reconcilers"].as_array().unwrap().iter().filter(|row| row["name"] == "flink-probe");
        let is_expected = probes.count() == 2
            && column(&report["reasons"], "kind") == "flink-unreachable"
            && column(&report["reasons"], "subject") == dead_flink;
        if is_expected { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
    stop_all(cluster, nodes).await;
}
