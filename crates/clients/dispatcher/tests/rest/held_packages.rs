//! Tests the removal of packages and of uploaded JARs that a schedule or a deployment holds.

use kv_client::TypedKey as _;
use kv_types::{Op, Txn};
use records::keys::PackageKey;
use serde_json::{Value, json};

use crate::maintenance::{create, real_node, start_dispatchers};
use crate::support::http::Part;
use crate::support::{Cluster, D1, multipart};

const LIB: &str = "/icp/lib/1.0.0";

async fn apply(cluster: &Cluster, path: &str, body: &Value) {
    let headers = [("content-type", "application/json")];
    let response = cluster.send(D1, "PUT", path, &headers, body.to_string().into_bytes()).await;
    assert_eq!(response.status, 200, "{}", response.text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_package_is_not_removed_and_an_earlier_removal_is_taken_back() {
    let (cluster, dir) = start_dispatchers(1).await;
    let node = real_node(&cluster, dir.path(), "n1").await;
    create(&cluster, "").await;
    let jar = cluster.upload().await;
    let run = |packages: &[&str]| json!({ "jarId": jar, "packages": packages, "require": { "gpu": "yes" } });
    let schedule = json!({ "cron": "@yearly", "run": run(&["lib:1.0.0"]) });
    apply(&cluster, "/schedules/nightly", &schedule).await;
    // Only the deployment's previous generation has the package.
    for packages in [&["lib:1.0.0"][..], &[]] {
        apply(&cluster, "/deployments/orders", &json!({ "run": run(packages) })).await;
    }
    let holders =
        json!([{ "kind": "deployment", "name": "orders" }, { "kind": "schedule", "name": "nightly" }]);
    assert_eq!(cluster.get(D1, "/icp/lib").await.json["packages"][0]["heldBy"], holders);
    assert_eq!(cluster.get(D1, &format!("{LIB}/refs")).await.json["heldBy"], holders);
    assert!(cluster.get(D1, "/ui/packages/lib/1.0.0").await.text.contains("/ui/schedules/nightly"));
    for query in ["", "?dry-run=true"] {
        let rejected = cluster.delete(D1, &format!("{LIB}{query}")).await;
        assert_eq!(rejected.status, 409);
        assert!(
            rejected.error().contains("held by deployment orders, schedule nightly"),
            "{}",
            rejected.text
        );
    }

    // Release 0.6.0 has started the removal.
    let key = "/icp/unit/lib/1.0.0";
    let removing = cluster.record(key).replace("READY", "REMOVING");
    cluster.kv.apply_txn(&Txn { success: vec![Op::put(key, removing)], ..Txn::default() }).unwrap();
    let (content_type, other) = multipart(&[Part::file("f", "a.jar", b"other")]);
    let rejected = cluster.send(D1, "PUT", LIB, &[("content-type", &content_type)], other).await;
    assert!(rejected.error().contains("other content"), "{}", rejected.text);
    assert_eq!(cluster.get(D1, LIB).await.json["status"], "REMOVING");
    create(&cluster, "").await;
    assert_eq!(cluster.get(D1, LIB).await.json["status"], "READY");
    apply(&cluster, "/schedules/nightly", &schedule).await;
    apply(&cluster, "/deployments/orders", &json!({ "run": run(&["lib:1.0.0"]) })).await;
    node.stop().await;
    cluster.stop().await;
}

/// A REMOVING package gets no new copies, so it would be lost with the nodes that have it now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_package_of_a_deleted_jar_stays_ready_for_as_long_as_a_schedule_holds_it() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    let jar = cluster.upload().await;
    let schedule = json!({ "cron": "@yearly", "run": { "jarId": jar } });
    apply(&cluster, "/schedules/nightly", &schedule).await;
    assert_eq!(cluster.delete(D1, &format!("/jars/{jar}")).await.status, 200);
    assert_eq!(cluster.get(D1, "/icp").await.json["packages"][0]["status"], "READY");
    apply(&cluster, "/schedules/nightly", &schedule).await;
    assert_eq!(cluster.delete(D1, "/schedules/nightly").await.status, 200);
    cluster.until_true(|| async { cluster.count(PackageKey::PREFIX) == 0 }).await;
    cluster.stop().await;
}
