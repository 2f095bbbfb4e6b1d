//! Tests how `metactl cluster status` reports the reconcilers, which are the servers' background control loops: their
//! last round, their actions and their errors.

use std::time::Duration;

use records::nodes::{Register, register};
use records::record::{Node as NodeRecord, Role};
use records::{Scope, commit};
use serde_json::{Value, json};

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster, corrupt_keeping_mtime, start_with_package, stop_all},
};

const RECONCILERS_OF_A_DISPATCHER: usize = 14;

/// Waits until the status row of the reconciler `name` on `node` satisfies `is_expected`, and returns the row.
async fn wait_for_row(
    cluster: &TestCluster,
    node: &str,
    name: &str,
    is_expected: impl Fn(&Value) -> bool,
) -> Value {
    testkit::eventually_async(TIMEOUT, &format!("{name} of {node}"), || async {
        let status = cluster.json("cluster status").await;
        let rows = status["reconcilers"].as_array().unwrap().clone();
        let row = rows.into_iter().find(|row| row["node"] == node && row["name"] == name);
        row.filter(|row| is_expected(row)).ok_or_else(|| format!("{status:#}"))
    })
    .await
}

/// Registers a node that never responds. Returns its listener, which the caller must keep open.
async fn silent_node(cluster: &TestCluster, name: &str) -> std::net::TcpListener {
    let silent = std::net::TcpListener::bind(testkit::own_port()).unwrap();
    let any_id = 0;
    let lease = cluster.kv.lease_grant(any_id, Duration::from_secs(600)).await.unwrap().id;
    let node = NodeRecord {
        roles: vec![Role::Jobmaster],
        rest_address: None,
        node_address: Some(silent.local_addr().unwrap().to_string()),
        slots: 0,
        version: String::new(),
        java: None,
        single_enable: None,
        boot: "silent".into(),
        started_at_ms: 0,
        work_dir: None,
        flink: None,
        flink_home: None,
        stopping: false,
        ..Default::default()
    };
    let request = Register { name: name.into(), node, lease };
    commit(&*cluster.kv, &Scope::registration(), |view| register(view, &request)).await.unwrap();
    silent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_reconciler_shows_when_it_ran_what_it_did_and_its_last_error() {
    let (cluster, mut nodes) = start_with_package().await;
    let initial = wait_for_row(&cluster, "d1", "packages", |row| row["last-run"].is_u64()).await;
    // `did` counts a reconciler's actions by kind, and `last-did` has those of the last round that took any.
    assert_eq!(initial["did"], json!({}), "{initial}");
    assert_eq!(initial["last-did"], Value::Null, "{initial}");
    assert!(initial["took-ms"].is_number() && initial["rounds"].as_u64().unwrap() > 0, "{initial}");
    let action_count = |row: &Value, kind: &str| row["did"][kind].as_u64().unwrap_or_default();
    let (n1, n2) = ("n1", "n2");
    // `package-agent` manages a node's copies. Wait only for a round, and not for an action: if n1 coordinated the create
    // of `lib:1.0`, its agent had nothing to do.
    wait_for_row(&cluster, n1, "package-agent", |row| row["last-run"].is_u64()).await;

    let table = cluster.ok("cluster status --verbose").await;
    let table_start = table.find("NODE  RECONCILER").unwrap_or_else(|| panic!("{table}"));
    let header: Vec<&str> = table[table_start..].lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["NODE", "RECONCILER", "LAST-RUN", "TOOK", "ACTIONS", "LAST-ERROR"]);
    let mut nodes_and_names: Vec<Vec<&str>> =
        table[table_start..].lines().skip(1).map(|line| line.split_whitespace().take(2).collect()).collect();
    nodes_and_names.retain(|row| row.len() == 2 && ["d1", n1, n2].contains(&row[0]));
    for row in [["d1", "runs"], ["d1", "placement"], ["d1", "packages"], [n1, "package-agent"]] {
        assert!(nodes_and_names.contains(&row.to_vec()), "{row:?}: {table}");
    }

    // Damage n2's copy and stop n1, so that no repair is possible. The status shows the error with its time.
    corrupt_keeping_mtime(&cluster.package_file(n2, "lib/b.jar"));
    let (_, n1_shutdown) = nodes.remove(0);
    n1_shutdown.finish(TIMEOUT).await;
    cluster.exits_with("icp check lib:1.0 --repair", exit::FAILED).await;
    let failed = wait_for_row(&cluster, n2, "package-agent", |row| row["last-error"].is_object()).await;
    let text = failed["last-error"]["text"].as_str().unwrap();
    assert!(text.contains("lib:1.0") && text.contains("repair failed"), "{text}");
    assert!(failed["last-error"]["at"].as_u64() > initial["last-run"].as_u64(), "{failed}");
    let table = cluster.ok("cluster status --verbose").await;
    assert!(table.contains("repair failed"), "{table}");

    // Restart n1 and remove the package. The reconcilers of d1 and n1 count their actions.
    nodes.push(cluster.start_node(n1).await);
    let removed = cluster.ctl("icp remove lib:1.0 --wait --timeout 30s").await;
    assert_eq!(removed.code, 0, "{removed:?}");
    let finished =
        wait_for_row(&cluster, "d1", "packages", |row| action_count(row, "removals-finished") == 1).await;
    assert_eq!(finished["last-did"]["counts"], json!({ "removals-finished": 1 }));
    wait_for_row(&cluster, n1, "package-agent", |row| action_count(row, "copies-dropped") > 0).await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_node_causes_a_warning_and_hides_no_other_reconciler() {
    let cluster = TestCluster::start().await;
    let without_nodes = cluster.json("cluster status").await;
    assert_eq!(
        without_nodes["reconcilers"].as_array().unwrap().len(),
        RECONCILERS_OF_A_DISPATCHER,
        "{without_nodes}"
    );
    let _silent = silent_node(&cluster, "silent").await;
    let status = cluster.json("cluster status").await;
    let warnings: Vec<&str> =
        status["warnings"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let node_warning = "server silent: failed to get its reconciler status: ";
    assert!(warnings.iter().any(|text| text.starts_with(node_warning)), "{status}");
    assert_eq!(
        status["reconcilers"].as_array().unwrap().len(),
        RECONCILERS_OF_A_DISPATCHER,
        "the dispatcher's reconcilers are still listed: {status}"
    );

    // If there are several nodes and none responds, one warning about the dispatcher replaces those about the nodes.
    let _second = silent_node(&cluster, "second").await;
    let warnings = cluster.json("cluster status").await["warnings"].to_string();
    assert!(
        warnings.contains("reaches no node: dispatcher d1 ") && !warnings.contains(node_warning),
        "{warnings}"
    );
    stop_all(cluster, Vec::new()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconciler_that_keeps_failing_degrades_the_verdict_and_doctor_warns() {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("n1").await];
    // Records since when d1's reconciler `applications` has been failing. `None` means that it has recovered.
    let set_failing_since_ms = async |since_ms| {
        let planner = |view: &records::View| {
            let me = records::nodes::current(view, "d1")?.unwrap();
            records::nodes::failing::report(view, &me, &[("applications".into(), since_ms)])
        };
        commit(&*cluster.kv, &Scope::nodes(), planner).await.unwrap();
    };
    set_failing_since_ms(Some(0)).await;
    let text = "the reconciler applications of d1 has been failing since 1970-01-01";
    cluster.exits_with("cluster status --check", exit::DEGRADED).await;
    let reason = &cluster.json("cluster status").await["reasons"][0];
    assert!(
        reason["kind"] == "reconciler-failing" && reason["text"].as_str().unwrap().starts_with(text),
        "{reason}"
    );
    assert!(cluster.ok("doctor").await.contains(&format!("warning: {text}")));
    set_failing_since_ms(None).await;
    cluster.ok("cluster status --check").await;
    stop_all(cluster, nodes).await;
}
