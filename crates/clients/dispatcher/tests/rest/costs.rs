//! Tests how many records and reads repeated submissions and downloads cost the store.

use kv_client::TypedKey as _;
use kv_types::{KeyRange, Op};
use records::View;
use records::keys::{ManifestKey, PackageKey, PinKey};
use serde_json::json;

use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, hello_jar, multipart};

#[tokio::test]
async fn waiting_runs_with_the_same_attached_jar_share_a_package_until_the_last_ends() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    let (jar, triggers) = (hello_jar(), ["a", "b", "c"]);
    for trigger in triggers {
        // No node has a GPU, so the run keeps waiting.
        let request = json!({ "triggerId": trigger, "require": { "gpu": "yes" } }).to_string();
        let parts = [Part::text("request", &request), Part::file("jarfile", "hello.jar", &jar)];
        assert_eq!(cluster.post_multipart(D1, "/run-async", &parts).await.status, 200);
        // A read barrier: `GET /nodes` waits until the watch cache has this run's package, so the next run can share it.
        assert_eq!(cluster.get(D1, "/nodes").await.status, 200);
    }
    assert_eq!(cluster.count(PackageKey::PREFIX), 1, "one package");
    assert_eq!(cluster.count(PinKey::PREFIX), 3, "one pin for each run");
    // A pin keeps a package for one job. Cancel the jobs one by one: the package stays READY until the last has ended.
    for (PinKey { package, job }, _) in View::from(cluster.kv.snapshot()).all::<PinKey>().unwrap() {
        assert_eq!(cluster.get(D1, &format!("/icp/{}/1", package.name)).await.json["status"], "READY");
        assert_eq!(cluster.send(D1, "PATCH", &format!("/jobs/{job}"), &[], Vec::new()).await.status, 202);
    }
    cluster.until_true(|| async { cluster.count(PackageKey::PREFIX) == 0 }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn downloading_every_file_of_a_package_reads_its_manifest_once() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let files = ["a", "b", "c"];
    let (content_type, body) = multipart(&files.map(|name| Part::file("file", name, name.as_bytes())));
    let created = cluster.send(D1, "PUT", "/icp/lib/1", &[("content-type", &content_type)], body).await;
    assert_eq!(created.status, 200, "{}", created.text);
    // The first call starts the recording of requests.
    store.take_requests();
    let download = async |content: &str| {
        let digest = package_files::Digest::of(content.as_bytes());
        cluster.get(D2, &format!("/icp/lib/1/files/{digest}")).await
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
async fn uploading_the_files_of_a_package_does_not_read_its_records() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let digest = |name: &str| package_files::Digest::of(name.as_bytes());
    let files = [("a", "a"), ("b", "b"), ("copy-of-b", "b"), ("c", "c"), ("d", "d")]
        .map(|(path, content)| json!({ "path": path, "size": 1, "blake3": digest(content) }));
    let (list, as_json) = (json!({ "files": files }).to_string(), [("content-type", "application/json")]);
    let begun = cluster.send(D1, "PUT", "/icp/lib/1", &as_json, list.into_bytes()).await;
    let op = begun.json["op"].as_str().unwrap();
    // A read barrier: `GET /nodes` waits until the watch cache has the package.
    assert_eq!(cluster.get(D2, "/nodes").await.status, 200);
    // The first call starts the recording of requests.
    store.take_requests();
    let put = async |route: &str, body: &[u8]| {
        let response =
            cluster.send(D2, "PUT", &format!("/icp/lib/1/{route}?op={op}"), &[], body.to_vec()).await;
        assert_eq!(response.status, 200, "{}", response.text);
        response.json
    };
    put(&format!("files/{}", digest("a")), b"a").await;
    // A file that has arrived already may be sent again.
    let batch = put("files", b"\0\0\0\x01a\0\0\0\x01b\0\0\0\x01c").await;
    assert_eq!(batch["files"].as_array().unwrap().len(), 3);
    let reads_package =
        |op: &&Op| matches!(op, Op::Range(read) if read.range.key.starts_with(PackageKey::PREFIX.as_bytes()));
    assert_eq!(store.take_requests().iter().flat_map(|txn| &txn.success).filter(reads_package).count(), 0);
    put("files", b"\0\0\0\x01d").await;
    cluster.until_true(|| async { cluster.get(D2, "/icp/lib/1").await.json["status"] == "READY" }).await;
    assert_eq!(cluster.get(D2, "/icp/lib/1").await.json["files"], 5);
    cluster.stop().await;
}

#[tokio::test]
async fn a_create_and_a_run_read_no_other_version_of_their_package() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    // The first call starts the recording of requests.
    store.take_requests();
    let (content_type, body) = multipart(&[Part::file("file", "a", b"a")]);
    let created = cluster.send(D2, "PUT", "/icp/lib/1", &[("content-type", &content_type)], body).await;
    assert_eq!(created.status, 200, "{}", created.text);
    assert_eq!(cluster.get(D2, "/icp/lib/1").await.json["status"], "READY");
    let request = json!({ "triggerId": "a", "packages": ["lib:1"], "require": { "gpu": "yes" } }).to_string();
    let jar = hello_jar();
    let parts = [Part::text("request", &request), Part::file("jarfile", "hello.jar", &jar)];
    let submitted = cluster.post_multipart(D2, "/run-async", &parts).await;
    assert_eq!(submitted.status, 200, "{}", submitted.text);
    let all_versions = KeyRange::prefix(records::keys::versions("lib"));
    let reads_all = |op: &&Op| matches!(op, Op::Range(read) if read.range == all_versions);
    assert_eq!(store.take_requests().iter().flat_map(|txn| &txn.success).filter(reads_all).count(), 0);
    cluster.stop().await;
}
