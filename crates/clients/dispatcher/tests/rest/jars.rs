//! Tests the `/jars` routes: which node stores an upload, how leftovers are cleaned up, and limits on submission.

use std::sync::Arc;
use std::time::Duration;

use records::keys::{NodeKey, PackageKey};
use records::nodes::{Register, register};
use records::record::{Fault, Node, Role};
use records::{PackageId, Scope, View, commit};
use serde_json::json;

use crate::support::fake_node::{FINISHES, run_body};
use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, NO_BODY, Slots, hello_jar};

#[tokio::test]
async fn without_a_node_an_upload_is_503_and_says_what_to_do() {
    let cluster = Cluster::with_dispatchers(1).await;
    let jar = hello_jar();
    let response = cluster.post_multipart(D1, "/jars/upload", &[Part::file("f", "x.jar", &jar)]).await;
    assert_eq!(response.status, 503);
    assert!(
        response.error().contains("or set jobmanager.jobmaster.single.enable = false"),
        "{}",
        response.text
    );
    let parts = [Part::text("triggerId", "T1"), Part::file("f", "x.jar", &jar)];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &parts).await.status, 503);
    assert_eq!(cluster.count("/jar/"), 0);
    assert_eq!(cluster.count("/run/"), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn an_upload_fails_over_to_the_next_node() {
    let cluster = Cluster::with_dispatchers(1).await;
    let (one, two) =
        (cluster.add_fake_node("n1", Slots(1)).await, cluster.add_fake_node("n2", Slots(1)).await);
    // If every node rejects the upload, the client gets the nodes' status.
    one.reject_next_put(507, "no space left");
    two.reject_next_put(507, "no space left");
    let jar = hello_jar();
    let parts = [Part::file("f", "x.jar", &jar)];
    assert_eq!(cluster.post_multipart(D1, "/jars/upload", &parts).await.status, 507);
    // If only n1 rejects an upload, n2 stores it. Upload several times, because a given upload may not try n1 first.
    one.reject_next_put(507, "no space left");
    for _ in 0..4 {
        cluster.upload().await;
    }
    // Two rejected PUTs, then four successful ones, and one more rejection if an upload tried the first node.
    assert!((6..=7).contains(&(one.puts() + two.puts())));
    cluster.stop().await;
}

#[tokio::test]
async fn an_upload_to_a_frozen_node_fails_when_its_lease_expires() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    node.hang_next_put();
    let jar = hello_jar();
    let parts = [Part::file("f", "x.jar", &jar)];
    let upload = cluster.post_multipart(D1, "/jars/upload", &parts);
    let death = async {
        cluster.until_true(|| async { node.puts() == 1 }).await;
        node.die();
    };
    let (response, ()) = tokio::join!(upload, death);
    assert_eq!(response.status, 502);
    assert!(response.error().contains("its registration has expired"), "{}", response.text);
    cluster.stop().await;
}

/// What a dispatcher reports about the nodes in its own record.
#[derive(PartialEq)]
enum Nodes {
    Reachable,
    Unreachable,
}

#[tokio::test]
async fn a_dispatcher_that_reaches_no_node_reports_a_fault_and_is_unready_only_if_another_exists() {
    let mut cluster = Cluster::without_dispatchers();
    let kv = cluster.kv.clone();
    // The fault is reported only after no node has responded for longer than a lease, so the lease is short.
    cluster.add_dispatcher_with(Arc::new(kv.clone()), |options| options.lease = Duration::from_secs(2)).await;
    let record =
        || View::from(kv.snapshot()).get(&NodeKey { node: "d1".into() }).unwrap().map(|node| node.value);
    let template = record().unwrap();
    let register_unreachable = async |name: &str, role| {
        let node_address = Some(testkit::closed_port().to_string());
        let node = Node { roles: vec![role], node_address, boot: name.into(), ..template.clone() };
        let request = Register { name: name.into(), node, lease: kv.grant(Duration::from_secs(600)).id };
        commit(&kv, &Scope::registration(), |view| register(view, &request)).await.unwrap();
    };
    let cluster_ref = &cluster;
    // Waits until d1's record has the fault or lacks it, and until its `/readyz` has this status.
    let until = async |nodes: Nodes, readyz: u16| {
        let holds = || async {
            let Some(record) = record() else { return false };
            let has_fault = record.fault(&Fault::NODES_UNREACHABLE).is_some();
            let found = if has_fault { Nodes::Unreachable } else { Nodes::Reachable };
            found == nodes && cluster_ref.get(D1, "/readyz").await.status == readyz
        };
        cluster_ref.until_true(holds).await;
    };
    let jar = hello_jar();
    let parts = [Part::text("triggerId", "t"), Part::file("f", "x.jar", &jar)];
    let assert_submission_rejected = async |text: &str| {
        let response = cluster_ref.post_multipart(D1, "/run-async", &parts).await;
        assert!(
            response.status == 503 && response.error().contains(text),
            "{}: {}",
            response.status,
            response.text
        );
    };

    // The only node is unreachable. The only dispatcher reports the fault, but stays ready.
    register_unreachable("n1", Role::Jobmaster).await;
    until(Nodes::Unreachable, 200).await;
    assert_submission_rejected("dispatcher d1 failed to connect").await;
    // Once a second dispatcher exists, the first becomes unready.
    register_unreachable("d2", Role::Dispatcher).await;
    until(Nodes::Unreachable, 503).await;
    assert_submission_rejected("dispatcher d1 reaches no node").await;
    // The fault clears when any node is reachable.
    cluster.add_fake_node("n2", Slots(1)).await;
    until(Nodes::Reachable, 200).await;
    cluster.upload().await;
    cluster.stop().await;
}

/// A node stores the JAR, so a dispatcher that did not receive the upload can list and run it.
#[tokio::test]
async fn a_jar_is_usable_from_every_dispatcher() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    // The space and the literal `%20` must survive in the JAR's name and id.
    let jar = cluster.upload_as("my job%20x.jar", &hello_jar()).await;
    let list = cluster.get(D2, "/v1/jars/").await;
    let file = &list.json["files"][0];
    assert_eq!(file["id"], json!(jar));
    assert_eq!(file["name"], "my job%20x.jar");
    assert_eq!(file["entry"], json!([{ "name": "Hello", "description": null }]));
    let path = format!("/jars/{}/run", records::keys::encode_segment(&jar));
    let run = cluster.post(D2, &path, &run_body(FINISHES)).await;
    assert_eq!(run.status, 200, "{}", run.text);
    assert_eq!(run.json.as_object().unwrap().len(), 1, "only the job id: {}", run.text);
    cluster.stop().await;
}

/// A dispatcher writes an upload to its spool directory before a node stores it. A cleaner of temporary files may delete
/// that directory while the dispatcher runs.
#[tokio::test]
async fn uploads_succeed_after_the_spool_directory_is_deleted() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    std::fs::remove_dir_all(cluster.spool_of(D1)).unwrap();
    let jar = cluster.upload().await;
    let list = cluster.get(D1, "/jars").await;
    assert_eq!((list.status, &list.json["files"][0]["id"]), (200, &json!(jar)));
    let left = std::fs::read_dir(cluster.spool_of(D1)).unwrap().count();
    assert_eq!(left, 0, "a spooled file must be deleted once a node has stored it");
    cluster.stop().await;
}

#[tokio::test]
async fn a_jar_package_without_a_jar_id_is_garbage_collected() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let kept = cluster.upload().await;
    // Delete the JAR id, as if the dispatcher had died before it wrote that key.
    let key = format!("/jar/{}", records::keys::encode_segment(&jar));
    let txn = kv_types::Txn { success: vec![kv_types::Op::delete(key)], ..Default::default() };
    cluster.kv.apply_txn(&txn).unwrap();
    let state = |jar: &str| {
        // The JAR id is `<uuid>_NAME`, and its package is `jar-<uuid>:1`.
        let package = PackageId::new(&format!("jar-{}", jar.split('_').next().unwrap()), "1").unwrap();
        let cluster = &cluster;
        async move {
            let scope = Scope::package(&package);
            let view = records::View::load(&cluster.kv, scope).await.unwrap();
            let found = view.get(&PackageKey::new(&package)).unwrap();
            found.map(|found| format!("{:?}", found.state))
        }
    };
    cluster.until_true(|| async { state(&jar).await.as_deref() == Some("Removing") }).await;
    assert_eq!(state(&kept).await.as_deref(), Some("Ready"));
    cluster.stop().await;
}

#[tokio::test]
async fn submission_can_be_turned_off() {
    let mut cluster = Cluster::without_dispatchers();
    let kv = Arc::new(cluster.kv.clone());
    cluster.add_dispatcher_with(kv, |options| options.web_submit = false).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = hello_jar();
    let upload = cluster.post_multipart(D1, "/jars/upload", &[Part::file("f", "x.jar", &jar)]).await;
    assert_eq!(upload.status, 403);
    assert!(upload.error().contains("web.submit.enable"), "{}", upload.text);
    assert_eq!(cluster.post(D1, "/run-async?jarId=x", NO_BODY).await.status, 403);
    assert_eq!(cluster.post(D1, "/jars/x/run", NO_BODY).await.status, 403);
    assert_eq!(cluster.get(D1, "/jars/x/plan").await.status, 403, "a plan also runs main()");
    assert_eq!(cluster.get(D1, "/config").await.json["features"]["web-submit"], false);
    assert_eq!(cluster.get(D1, "/jars").await.status, 200);
    cluster.stop().await;
}

#[tokio::test]
async fn an_upload_above_the_limit_is_413() {
    let mut cluster = Cluster::without_dispatchers();
    let kv = Arc::new(cluster.kv.clone());
    cluster
        .add_dispatcher_with(kv, |options| options.upload_max_bytes = server_runtime::ByteSize(1000))
        .await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let response = cluster.post_multipart(D1, "/jars/upload", &[Part::file("f", "x.jar", &[0; 2000])]).await;
    assert_eq!(response.status, 413, "{}", response.text);
    assert!(response.error().contains("web.upload.max-bytes"), "{}", response.text);
    let spool = std::fs::read_dir(cluster.spool_of(D1)).unwrap().count();
    assert_eq!(spool, 0, "nothing is left on the disk");
    cluster.stop().await;
}

#[tokio::test]
async fn head_returns_404_and_metrics_are_served() {
    let cluster = Cluster::with_dispatchers(1).await;
    // Like Flink, the dispatcher does not serve HEAD on a GET route of Flink's API.
    assert_eq!(cluster.send(D1, "HEAD", "/overview", &[], vec![]).await.status, 404);
    let metrics = cluster.get(D1, "/metrics").await;
    assert!(metrics.text.contains("metastore_dispatcher_run_requests"), "{}", metrics.text);
    cluster.stop().await;
}
