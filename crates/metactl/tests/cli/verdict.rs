//! Tests the verdict of `cluster status`, and the departed nodes in `node list`.

use jobmaster::Node;
use meta_api::pb::etcdserverpb::AlarmType;
use process_kit::Shutdown;
use records::{
    Scope, carry_out,
    keys::{NodeKey, NodeSeenKey},
    nodes,
};
use serde_json::{Value, json};
use testkit::eventually_async;

use crate::{
    alarms::raise_alarm,
    site::{PATIENCE, Site, end},
    user::{Mock, closed_port},
};

/// Registers a copy of node n1 as `name`, and ends its lease with or without a clean stop.
async fn come_and_go(site: &Site, name: &str, is_clean: bool) {
    let view = records::View::load(&*site.kv, Scope::nodes()).await.unwrap();
    let node = view.get(&NodeKey::new(&"n1".into())).unwrap().unwrap().value;
    let lease = site.kv.lease_grant(0, PATIENCE).await.unwrap().id;
    let request = nodes::Register { name: name.into(), node, lease };
    let scope = Scope::registration().and_all::<NodeSeenKey>();
    let me = carry_out(&*site.kv, &scope, |view| nodes::register(view, &request)).await.unwrap().answer;
    if is_clean {
        carry_out(&*site.kv, &scope, |view| nodes::mark_stopped(view, &me, 1)).await.unwrap();
    }
    site.kv.lease_revoke(lease).await.unwrap();
}

/// Returns one field of each row, separated by spaces.
fn column(rows: &Value, field: &str) -> String {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_degrades_the_cluster_until_it_is_forgotten() {
    let site = Site::start().await;
    let nodes = vec![site.node("n1").await];
    let page = site.ok("cluster status --check").await;
    assert!(page.starts_with("verdict: healthy\n\n") && !page.contains("RECONCILER"), "{page}");
    come_and_go(&site, "n2", true).await;
    come_and_go(&site, "n3", false).await;

    let page = site.fails("cluster status --check", 6, "").await;
    assert!(page.starts_with("verdict: degraded\nreason: node n3 left "), "{page}");
    assert_eq!(page.matches("reason: ").count(), 1, "a clean stop is no reason: {page}");
    let page: Value = serde_json::from_str(&site.ok("cluster status -o json").await).unwrap();
    assert_eq!((&page["verdict"], &page["health"]), (&json!("degraded"), &json!("healthy")));
    assert_eq!(column(&page["reasons"], "kind"), "node-lost");

    assert_eq!(column(&site.json("node list").await, "node"), "d1 n1");
    assert_eq!(column(&site.json("node list --all").await, "state"), "alive alive stopped lost");
    assert_eq!(column(&site.json("node list --all --role jobmaster --limit 2").await, "node"), "n1 n2");
    site.fails("node list --limit 1", 0, "1 more not shown").await;
    site.fails("node list --limit 0", 2, "--limit").await;
    let rest = format!("--dispatcher {} node list --state lost", site.url());
    assert_eq!(column(&site.json(&rest).await, "node"), "n3");

    site.fails("node forget n1", 4, "is registered").await;
    assert_eq!(site.ok("node forget n3").await, "node n3 forgotten\n");
    site.fails("node forget n3", 5, "no node named n3").await;
    site.ok("cluster status --check").await;
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alarms_are_reasons_even_if_the_store_rejects_reads() {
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
async fn an_unreachable_flink_is_a_reason() {
    let (site, dead) = (Site::start().await, closed_port());
    let alive = Mock::start("200 OK", r#"{"jobs":[]}"#);
    let mut nodes = Vec::new();
    for (name, flink) in [("n1", alive.url()), ("n2", dead.clone())] {
        let ((mut options, connect), stop) = (site.node_setup(name), Shutdown::new());
        options.host.flink_rest = vec![flink];
        nodes.push((Node::start(connect(), options, stop.clone()).await.unwrap(), stop));
    }
    eventually_async(PATIENCE, "only the dead Flink is a reason", || async {
        let page = site.json("cluster status").await;
        let probes =
            page["reconcilers"].as_array().unwrap().iter().filter(|row| row["name"] == "flink-probe");
        let is_expected = probes.count() == 2
            && column(&page["reasons"], "kind") == "flink-unreachable"
            && column(&page["reasons"], "subject") == dead;
        if is_expected { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
    end(site, nodes).await;
}
