//! Tests the verdict of `cluster status` (healthy, degraded or unavailable) with its reasons, and how
//! `node list` shows nodes that have left.

use jobmaster::Node;
use meta_api::pb::etcdserverpb::AlarmType;
use process_kit::Shutdown;
use records::{
    Scope, commit,
    keys::{NodeKey, NodeSeenKey},
    nodes,
};
use serde_json::{Value, json};
use testkit::eventually_async;

use crate::{
    alarms::raise_alarm,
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
    let lease = cluster.kv.lease_grant(0, TIMEOUT).await.unwrap().id;
    let request = nodes::Register { name: name.into(), node, lease };
    let scope = Scope::registration().and_all::<NodeSeenKey>();
    let me = commit(&*cluster.kv, &scope, |view| nodes::register(view, &request)).await.unwrap().result;
    if matches!(departure, Departure::CleanStop) {
        commit(&*cluster.kv, &scope, |view| nodes::mark_stopped(view, &me, 1)).await.unwrap();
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
    assert!(report.starts_with("verdict: healthy\n\n") && !report.contains("RECONCILER"), "{report}");
    join_and_leave(&cluster, "n2", Departure::CleanStop).await;
    join_and_leave(&cluster, "n3", Departure::Crash).await;

    let report = cluster.exits("cluster status --check", 6, "").await;
    assert!(report.starts_with("verdict: degraded\nreason: node n3 left "), "{report}");
    assert_eq!(report.matches("reason: ").count(), 1, "a clean stop does not degrade the cluster: {report}");
    let report: Value = serde_json::from_str(&cluster.ok("cluster status -o json").await).unwrap();
    assert_eq!((&report["verdict"], &report["health"]), (&json!("degraded"), &json!("healthy")));
    assert_eq!(column(&report["reasons"], "kind"), "node-lost");

    assert_eq!(column(&cluster.json("node list").await, "node"), "d1 n1");
    assert_eq!(column(&cluster.json("node list --all").await, "state"), "alive alive stopped lost");
    assert_eq!(column(&cluster.json("node list --all --role jobmaster --limit 2").await, "node"), "n1 n2");
    cluster.exits("node list --limit 1", 0, "1 more not shown").await;
    cluster.exits("node list --limit 0", 2, "--limit").await;
    let rest = format!("--dispatcher {} node list --state lost", cluster.url());
    assert_eq!(column(&cluster.json(&rest).await, "node"), "n3");

    cluster.exits("node forget n1", 4, "is registered").await;
    assert_eq!(cluster.ok("node forget n3").await, "node n3 forgotten\n");
    cluster.exits("node forget n3", 5, "no node named n3").await;
    cluster.ok("cluster status --check").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_alarms_even_if_the_store_rejects_reads() {
    let (_dir, replica) = crate::lone::replica().await;
    let status = |flags: &str, code, text| {
        let line = format!("--endpoints {} cluster status{flags}", replica.client_addr());
        tokio::task::block_in_place(|| crate::user::User::new().expect(&line, code, text))
    };
    raise_alarm(&replica, AlarmType::Nospace).await;
    status("", 0, "verdict: degraded\nreason: alarm NOSPACE of r1");
    status(" -o json", 0, r#""warnings":["alarm NOSPACE of r1"#);
    raise_alarm(&replica, AlarmType::Corrupt).await;
    assert!(status("", 3, "reason: alarm CORRUPT of r1").starts_with("verdict: unavailable\n"));
    status(" --check", 3, "corrupt cluster");
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_an_unreachable_flink_cluster() {
    let (cluster, dead) = (TestCluster::start().await, closed_port());
    let alive = Mock::start("200 OK", r#"{"jobs":[]}"#);
    let mut nodes = Vec::new();
    for (name, flink) in [("n1", alive.url()), ("n2", dead.clone())] {
        let ((mut options, connect), stop) = (cluster.node_setup(name), Shutdown::new());
        options.host.flink_rest = vec![flink];
        nodes.push((Node::start(connect(), options, stop.clone()).await.unwrap(), stop));
    }
    eventually_async(TIMEOUT, "only the unreachable Flink cluster is reported", || async {
        let report = cluster.json("cluster status").await;
        let probes =
            report["reconcilers"].as_array().unwrap().iter().filter(|row| row["name"] == "flink-probe");
        let is_expected = probes.count() == 2
            && column(&report["reasons"], "kind") == "flink-unreachable"
            && column(&report["reasons"], "subject") == dead;
        if is_expected { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
    stop_all(cluster, nodes).await;
}
