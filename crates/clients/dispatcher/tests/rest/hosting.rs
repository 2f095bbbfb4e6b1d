//! Tests a dispatcher that is also a node. It stores real packages, but has no Java.

use serde_json::json;

use crate::support;
use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, NO_BODY, hello_jar};

/// Starts one dispatcher that embeds a node. Also returns its directory.
async fn start_hosting() -> (Cluster, tempfile::TempDir) {
    let mut cluster = Cluster::without_dispatchers();
    let directory = cluster.add_hosting_dispatcher("d1").await;
    (cluster, directory)
}

#[tokio::test]
async fn a_hosting_dispatcher_is_also_a_node() {
    let (cluster, _directory) = start_hosting().await;
    let nodes = cluster.get(D1, "/nodes").await;
    let node = &nodes.json["nodes"][0];
    assert_eq!(node["node"], "d1", "{}", nodes.text);
    assert_eq!(node["roles"], json!(["dispatcher", "jobmaster"]), "{}", nodes.text);
    assert_eq!(node["slots"], 2);
    assert_eq!(node["single-enable"], false);
    let overview = cluster.get(D1, "/overview").await;
    assert_eq!(overview.json["taskmanagers"], 1);
    assert_eq!(overview.json["slots-available"], 2);
    assert_eq!(cluster.get(D1, "/readyz").await.status, 200);

    let jar = cluster.upload().await;
    let list = cluster.get(D1, "/jars").await;
    assert_eq!(list.json["files"][0]["entry"], json!([{ "name": "Hello", "description": null }]));
    // The failure `NO_JAVA` shows that the dispatcher's own node tried to start the job.
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let done = cluster.until_completed(D1, "T1").await;
    let cause = &done.json["operation"]["failure-cause"];
    assert_eq!(cause["class"], "NO_JAVA", "{}", done.text);
    assert!(cause["stack-trace"].as_str().unwrap().contains("JAVA_HOME"), "{}", done.text);
    cluster.stop().await;
}

#[tokio::test]
async fn a_deleted_jar_is_gone_from_the_store_and_the_disk() {
    let (cluster, directory) = start_hosting().await;
    let jar = cluster.upload().await;
    let packages = directory.path().join("work/icp");
    assert_eq!(std::fs::read_dir(&packages).unwrap().count(), 1);
    assert_eq!(cluster.delete(D1, &format!("/jars/{jar}")).await.text, "{}");
    assert_eq!(cluster.get(D1, "/jars").await.json["files"], json!([]));
    cluster
        .until_true(|| async {
            let left = cluster.get(D1, "/icp").await.json["packages"].as_array().unwrap().len();
            left == 0 && cluster.count("/icp/") == 0
        })
        .await;
    let left = std::fs::read_dir(&packages).unwrap().flatten();
    // The directory of the package's name may remain, but must be empty.
    assert_eq!(left.filter(|entry| std::fs::read_dir(entry.path()).unwrap().count() > 0).count(), 0);
    let run = cluster.post(D1, "/run-async", &json!({ "jarId": jar }).to_string()).await;
    assert_eq!(run.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn a_package_is_created_inspected_and_removed_through_the_rest_api() {
    let (cluster, _directory) = start_hosting().await;
    let files = [Part::file("file", "lib/a.txt", b"one"), Part::file("file", "b.bin", b"two")];
    let (content_type, body) = support::multipart(&files);
    let put = |body: Vec<u8>| {
        let headers = [("content-type", content_type.clone())];
        let cluster = &cluster;
        async move {
            let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
            cluster.send(D1, "PUT", "/icp/mylib/1.0.0?nodes=all", &headers, body).await
        }
    };
    let created = put(body.clone()).await;
    assert_eq!(created.status, 200, "{}", created.text);
    assert_eq!(created.json["status"], "READY");
    assert_eq!(created.json["nodes"][0]["node"], "d1");
    assert_eq!(put(body).await.status, 200, "a create with the same content is idempotent");
    let (_, other) = support::multipart(&[Part::file("file", "b.bin", b"three")]);
    let rejected = put(other).await;
    assert_eq!(rejected.status, 409, "{}", rejected.text);
    assert!(rejected.error().contains("already exists"), "{}", rejected.text);

    let status = cluster.get(D1, "/icp/mylib/latest").await;
    assert_eq!(status.json["version"], "1.0.0", "{}", status.text);
    assert_eq!(status.json["files"], 2, "{}", status.text);
    let on_node = cluster.get(D1, "/nodes/d1/icp").await;
    assert_eq!(on_node.json["packages"][0]["name"], "mylib", "{}", on_node.text);
    let row = &on_node.json["packages"][0];
    assert_eq!(row["disk"]["state"], "PRESENT", "{}", on_node.text);
    assert_eq!(row["drift"], false, "{}", on_node.text);

    // A run that uses the package is accepted. A run that needs a missing version is rejected.
    let jar = cluster.upload().await;
    let with = |package: &str| json!({ "jarId": jar, "packages": [package] }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &with("mylib")).await.status, 200);
    assert_eq!(cluster.post(D1, "/run-async", &with("mylib:2.0.0")).await.status, 404);

    let removed = cluster.delete(D1, "/icp/mylib/1.0.0").await;
    assert_eq!((removed.status, &removed.json["status"]), (200, &json!("REMOVING")), "{}", removed.text);
    let gone = || async { cluster.get(D1, "/icp/mylib/1.0.0").await.status == 404 };
    cluster.until_true(gone).await;
    let not_ready = cluster.post(D1, "/run-async", &with("mylib:1.0.0")).await;
    assert_eq!(not_ready.status, 404, "{}", not_ready.text);
    assert_eq!(cluster.delete(D1, "/icp/mylib/1.0.0").await.status, 404);
    // `x` is not a removal mode.
    assert_eq!(cluster.delete(D1, "/icp/My_Lib/1.0.0?mode=x").await.status, 400);
    cluster.stop().await;
}

/// An operator copies the files into the node's package directory and then registers them.
#[tokio::test]
async fn files_already_on_a_node_are_registered_as_a_package() {
    let (cluster, directory) = start_hosting().await;
    let root = directory.path().join("work/icp/mylib/1.0.0");
    let register = async || cluster.post(D1, "/icp/mylib/1.0.0/register?nodes=all", NO_BODY).await;
    let missing = register().await;
    assert_eq!(
        (missing.status, &missing.json["reason"]),
        (404, &json!("CONTENT_MISSING")),
        "{}",
        missing.text
    );
    assert_eq!(missing.json["rows"], json!([{ "node": "d1", "file": "*", "state": "MISSING" }]));
    assert_eq!(
        cluster.get(D1, "/icp/mylib/1.0.0").await.status,
        404,
        "a failed registration leaves no record"
    );
    std::fs::create_dir_all(root.join("lib")).unwrap();
    std::fs::write(root.join("lib/a.txt"), "one").unwrap();
    let done = register().await;
    assert_eq!((done.status, &done.json["status"]), (200, &json!("READY")), "{}", done.text);
    assert_eq!(done.json["rows"], json!([{ "node": "d1", "file": "*", "state": "OK" }]));
    assert!(std::fs::metadata(root.join("lib/a.txt")).unwrap().permissions().readonly());
    assert_eq!(cluster.delete(D1, "/icp/mylib/1.0.0").await.status, 200);
    let gone = || async { cluster.get(D1, "/icp/mylib/1.0.0").await.status == 404 };
    cluster.until_true(gone).await;
    assert!(!root.exists());
    cluster.stop().await;
}

/// A JAR that is attached to a submission is stored as a private package.
#[tokio::test]
async fn a_private_package_is_removed_when_its_job_ends() {
    let (cluster, _directory) = start_hosting().await;
    let jar = hello_jar();
    let parts = [Part::text("triggerId", "T1"), Part::file("jarfile", "hello.jar", &jar)];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &parts).await.status, 200);
    assert_eq!(cluster.get(D1, "/jars").await.json["files"], json!([]), "an attached JAR is not listed");
    cluster.until_completed(D1, "T1").await;
    cluster.until_true(|| async { cluster.count("/icp/") == 0 }).await;
    cluster.stop().await;
}

/// metactl creates a private package for a single run. After a grace period, it is removed unless a job needs it.
#[tokio::test]
async fn an_unused_private_package_is_removed_automatically() {
    let (cluster, directory) = start_hosting().await;
    let (content_type, body) = support::multipart(&[Part::file("file", "dep.jar", b"one")]);
    let headers = [("content-type", content_type.as_str())];
    let put = async |query: &str| {
        cluster.send(D1, "PUT", &format!("/icp/dep/1.0.0{query}"), &headers, body.clone()).await
    };
    let rejected = put("?private=perhaps").await;
    assert_eq!(
        (rejected.status, rejected.error()),
        (400, "private: expected true or false, found \"perhaps\"")
    );
    // No job uses the package, so it is removed after the test cluster's grace period of 3 s.
    let created = put("?private").await;
    assert_eq!(created.status, 200, "{}", created.text);
    cluster.until_true(|| async { cluster.count("/icp/") == 0 }).await;
    let left = std::fs::read_dir(directory.path().join("work/icp")).unwrap().flatten();
    assert_eq!(left.filter(|entry| std::fs::read_dir(entry.path()).unwrap().count() > 0).count(), 0);
    cluster.stop().await;
}

/// The client sends the file list first and then the files. Any dispatcher accepts them, whichever node coordinates.
#[tokio::test]
async fn an_upload_started_on_one_dispatcher_continues_on_any_other() {
    let (mut cluster, one) = start_hosting().await;
    let two = cluster.add_hosting_dispatcher("d2").await;
    let files = [("lib/a.jar", &b"first"[..]), ("b.jar", b"second")];
    let digest = |bytes: &[u8]| blake3::hash(bytes).to_hex().to_string();
    let listed: Vec<_> = files
        .iter()
        .map(|(path, bytes)| json!({ "path": path, "size": bytes.len(), "blake3": digest(bytes) }))
        .collect();
    let list = json!({ "files": listed }).to_string();
    let as_json = [("content-type", "application/json")];
    let put = async |dispatcher: usize, query: &str, body: &str| {
        let path = format!("/icp/app/1.0.0?{query}");
        cluster.send(dispatcher, "PUT", &path, &as_json, body.as_bytes().to_vec()).await
    };
    // Start the upload with the file list.
    assert_eq!(put(D1, "", "[").await.status, 400);
    assert_eq!(
        put(D1, "reqest=x", &list).await.error(),
        "unknown query parameter \"reqest\"; did you mean \"request\"?"
    );
    let begun = put(D1, "request=r1", &list).await;
    assert_eq!(begun.status, 202, "{}", begun.text);
    assert_eq!(begun.json["missing"].as_array().unwrap().len(), 2, "{}", begun.text);
    let op = begun.json["op"].as_str().unwrap().to_owned();
    // Both dispatchers know the upload, and a retry returns the same operation.
    for dispatcher_index in [D1, D2] {
        let upload = format!("/icp/app/1.0.0/upload?op={op}");
        assert_eq!(cluster.get(dispatcher_index, &upload).await.json["missing"], begun.json["missing"]);
        assert_eq!(cluster.get(dispatcher_index, "/icp/app/1.0.0/upload?op=other").await.status, 404);
        assert_eq!(cluster.get(dispatcher_index, "/icp/app/1.0.0/upload").await.status, 400);
        let again = put(dispatcher_index, "request=r1", &list).await;
        assert_eq!((again.status, again.json["op"].as_str()), (202, Some(&*op)), "{}", again.text);
    }
    // Send each file through a different dispatcher. Wrong content and a wrong offset are rejected first.
    for (dispatcher_index, (_, bytes)) in files.iter().enumerate() {
        let path = format!("/icp/app/1.0.0/files/{}?op={op}", digest(bytes));
        // The wrong content `other` is as long as `first`, so it completes that file and fails the digest check. It is one
        // byte shorter than `second`, so there it is accepted as a partial upload.
        let has_same_length = bytes.len() == b"other".len();
        let wrong = cluster.send(dispatcher_index, "PUT", &path, &[], b"other".to_vec()).await;
        assert_eq!(wrong.status, if has_same_length { 422 } else { 200 }, "{}", wrong.text);
        // The node now holds 0 or 5 bytes of the file, so offset 3 is wrong for both files.
        let wrong_offset =
            cluster.send(dispatcher_index, "PUT", &format!("{path}&offset=3"), &[], b"x".to_vec()).await;
        assert_eq!(
            (wrong_offset.status, wrong_offset.json["reason"].as_str()),
            (409, Some("OFFSET")),
            "{}",
            wrong_offset.text
        );
        if has_same_length {
            let sent = cluster.send(dispatcher_index, "PUT", &path, &[], bytes.to_vec()).await;
            assert_eq!((sent.status, &sent.json["received"]), (200, &json!(bytes.len())), "{}", sent.text);
        } else {
            // The node holds five wrong bytes. A sixth completes the file with a wrong digest, so the upload restarts.
            let last =
                cluster.send(dispatcher_index, "PUT", &format!("{path}&offset=5"), &[], b"x".to_vec()).await;
            assert_eq!(last.status, 422, "{}", last.text);
            assert_eq!(cluster.send(dispatcher_index, "PUT", &path, &[], bytes.to_vec()).await.status, 200);
        }
    }
    // The package becomes READY on both nodes, and the upload is closed.
    cluster.until_true(|| async { cluster.get(D2, "/icp/app/1.0.0").await.json["status"] == "READY" }).await;
    for directory in [&one, &two] {
        for (path, bytes) in files {
            assert_eq!(std::fs::read(directory.path().join("work/icp/app/1.0.0").join(path)).unwrap(), bytes);
        }
    }
    let finished = cluster.get(D1, &format!("/icp/app/1.0.0/upload?op={op}")).await;
    assert_eq!(finished.status, 409);
    assert!(finished.error().contains("READY"), "{}", finished.text);
    assert_eq!(put(D2, "request=r1", &list).await.json["status"], "READY");
    cluster.stop().await;
}

/// Sends the file list of `app:1.0.0`, which has one file with this content, under the request id `r1`.
async fn send_list(cluster: &Cluster, content: &[u8]) -> crate::support::http::TestResponse {
    let file =
        json!({ "path": "a.jar", "size": content.len(), "blake3": blake3::hash(content).to_hex().as_str() });
    let list = json!({ "files": [file] }).to_string().into_bytes();
    cluster.send(D1, "PUT", "/icp/app/1.0.0?request=r1", &[("content-type", "application/json")], list).await
}

/// Only the coordinator knows which files are missing, and a dispatcher otherwise chooses a random node.
#[tokio::test]
async fn a_repeated_file_list_gets_the_missing_files_from_the_coordinator() {
    let (mut cluster, _first_directory) = start_hosting().await;
    let _second_directory = cluster.add_hosting_dispatcher("d2").await;
    let first = send_list(&cluster, b"one").await;
    assert_eq!(first.json["missing"].as_array().unwrap().len(), 1, "{}", first.text);
    for _ in 0..20 {
        assert_eq!(send_list(&cluster, b"one").await.json, first.json);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_request_id_that_is_reused_for_other_files_is_rejected() {
    let (cluster, _directory) = start_hosting().await;
    let begun = send_list(&cluster, b"one").await;
    let during_upload = send_list(&cluster, b"two").await;
    assert_eq!(during_upload.status, 409, "{}", during_upload.text);

    let (digest, op) = (blake3::hash(b"one").to_hex(), begun.json["op"].as_str().unwrap());
    let path = format!("/icp/app/1.0.0/files/{digest}?op={op}");
    assert_eq!(cluster.send(D1, "PUT", &path, &[], b"one".to_vec()).await.status, 200);
    cluster.until_true(|| async { cluster.get(D1, "/icp/app/1.0.0").await.json["status"] == "READY" }).await;
    let when_ready = send_list(&cluster, b"two").await;
    assert_eq!(when_ready.status, 409, "{}", when_ready.text);
    assert!(when_ready.error().contains("already exists with other content"), "{}", when_ready.text);
    assert_eq!(send_list(&cluster, b"one").await.status, 200);
    cluster.stop().await;
}
