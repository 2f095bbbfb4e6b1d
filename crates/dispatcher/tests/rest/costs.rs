//! Counts what repeated submissions and downloads cost the store.

use std::sync::Arc;

use meta_client::TypedKey as _;
use meta_client::testing::faulty::Faulty;
use meta_types::{KeyRange, Op};
use records::View;
use records::keys::{ManifestKey, PinKey, UnitKey};
use serde_json::json;

use crate::support::http::Part;
use crate::support::{Cluster, hello_jar, multipart};

#[tokio::test]
async fn waiting_runs_with_the_same_attached_jar_share_a_package_until_the_last_ends() {
    let mut cluster = Cluster::start(0).await;
    let _directory = cluster.host("d1").await;
    let (jar, triggers) = (hello_jar(), ["a", "b", "c"]);
    for trigger in triggers {
        let request = json!({ "triggerId": trigger, "require": { "gpu": "yes" } }).to_string();
        let parts = [Part::text("request", &request), Part::file("jarfile", "hello.jar", &jar)];
        assert_eq!(cluster.post_multipart(0, "/run-async", &parts).await.status, 200);
        // This waits for the watch cache.
        assert_eq!(cluster.get(0, "/nodes").await.status, 200);
    }
    assert_eq!([UnitKey::PREFIX, PinKey::PREFIX].map(|prefix| cluster.count(prefix)), [1, 3]);
    for (PinKey { unit, job }, _) in View::from(cluster.kv.snapshot()).all::<PinKey>().unwrap() {
        assert_eq!(cluster.get(0, &format!("/icp/{}/1", unit.name)).await.json["status"], "READY");
        assert_eq!(cluster.send(0, "PATCH", &format!("/jobs/{job}"), &[], Vec::new()).await.status, 202);
    }
    cluster.until(|| async { (cluster.count(UnitKey::PREFIX) == 0).then_some(()) }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn downloading_every_file_of_a_package_reads_its_manifest_once() {
    let mut cluster = Cluster::start(0).await;
    let _directory = cluster.host("d1").await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone()).await;
    let files = ["a", "b", "c"];
    let (content_type, body) = multipart(&files.map(|name| Part::file("file", name, name.as_bytes())));
    let created = cluster.send(0, "PUT", "/icp/lib/1", &[("content-type", &content_type)], body).await;
    assert_eq!(created.status, 200, "{}", created.text);
    store.take_requests();
    let download = async |content: &str| {
        let digest = icp_store::Digest::of(content.as_bytes());
        cluster.get(1, &format!("/icp/lib/1/files/{digest}")).await
    };
    for name in files {
        assert_eq!(download(name).await.text, name);
    }
    assert_eq!(download("not in the package").await.status, 404);
    let reads_manifest = |op: &&Op| matches!(op, Op::Range(read) if read.range.key.starts_with(ManifestKey::PREFIX.as_bytes()));
    assert_eq!(store.take_requests().iter().flat_map(|txn| &txn.success).filter(reads_manifest).count(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_create_and_a_run_read_no_other_version_of_their_package() {
    let mut cluster = Cluster::start(0).await;
    let _directory = cluster.host("d1").await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone()).await;
    store.take_requests();
    let (content_type, body) = multipart(&[Part::file("file", "a", b"a")]);
    let created = cluster.send(1, "PUT", "/icp/lib/1", &[("content-type", &content_type)], body).await;
    assert_eq!(created.status, 200, "{}", created.text);
    assert_eq!(cluster.get(1, "/icp/lib/1").await.json["status"], "READY");
    let request = json!({ "triggerId": "a", "packages": ["lib:1"], "require": { "gpu": "yes" } }).to_string();
    let jar = hello_jar();
    let parts = [Part::text("request", &request), Part::file("jarfile", "hello.jar", &jar)];
    let submitted = cluster.post_multipart(1, "/run-async", &parts).await;
    assert_eq!(submitted.status, 200, "{}", submitted.text);
    let all_versions = KeyRange::prefix(records::keys::versions("lib"));
    let reads_all = |op: &&Op| matches!(op, Op::Range(read) if read.range == all_versions);
    assert_eq!(store.take_requests().iter().flat_map(|txn| &txn.success).filter(reads_all).count(), 0);
    cluster.stop().await;
}
