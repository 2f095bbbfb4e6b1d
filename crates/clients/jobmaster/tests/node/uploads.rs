//! Tests two-phase uploads, in which the client lists a package's files and then sends only those that no node has.
//!
//! The node that receives the upload is the *coordinator*. An interrupted upload resumes at its last offset. If the
//! coordinator dies, a node that has all files completes the create.

use std::time::Duration;

use kv_client::TypedKey;
use kv_client::testing::faulty::Fault;
use package_files::{Digest, FileEntry, Manifest, peer};
use records::keys::{CopyKey, PackageKey, ReqKey};
use records::ownership::Actor;
use records::packages::{Reserve, Targets, reserve_package};
use records::record::{CopyState, Node as NodeRecord, PackageOrigin, PackageState, Policy, ReqOutcome, Role};
use records::{PackageId, Scope, commit};
use serde_json::{Value, json};
use server_runtime::ByteSize;
use testkit::eventually_async;

use crate::common::requests::{node_record, register_record};
use crate::common::{Cluster, NO_QUERY, TIMEOUT, TestNode, package_id};

/// A client that uploads one package to one node.
struct Client<'a> {
    node: &'a TestNode,
    package: PackageId,
}

impl Client<'_> {
    /// Posts the list of files, each as its path and its content. The response has the operation's id and the
    /// files that are missing.
    async fn begin(&self, query: &str, files: &[(&str, &[u8])]) -> (u16, Value) {
        let files: Vec<Value> = files
            .iter()
            .map(|(path, bytes)| json!({ "path": path, "size": bytes.len(), "blake3": Digest::of(bytes) }))
            .collect();
        let url = self.node.url(&format!("/packages/{}/{}?{query}", self.package.name, self.package.version));
        send_request(peer::client().post(url).json(&json!({ "files": files }))).await
    }

    /// Asks which files of the upload `op` are still missing.
    async fn missing(&self, op: &str) -> (u16, Value) {
        let PackageId { name, version, .. } = &self.package;
        send_request(peer::client().get(self.node.url(&format!("/packages/{name}/{version}/upload?op={op}"))))
            .await
    }

    fn file_url(&self, op: &str, bytes: &[u8], offset: usize) -> String {
        let (PackageId { name, version, .. }, digest) = (&self.package, Digest::of(bytes));
        self.node.url(&format!("/packages/{name}/{version}/files/{digest}?op={op}&offset={offset}"))
    }

    /// Sends the whole of `file`.
    async fn send(&self, op: &str, file: &[u8]) -> (u16, Value) {
        self.send_as(op, file, file).await
    }

    /// Sends `bytes`, and claims that they are `file`.
    async fn send_as(&self, op: &str, file: &[u8], bytes: &[u8]) -> (u16, Value) {
        self.send_at(op, file, 0, bytes).await
    }

    /// Sends `bytes` as the part of `file` that starts at `offset`.
    async fn send_at(&self, op: &str, file: &[u8], offset: usize, bytes: &[u8]) -> (u16, Value) {
        send_request(peer::client().put(self.file_url(op, file, offset)).body(bytes.to_vec())).await
    }
}

/// Sends a request, and returns the response's status and JSON body.
async fn send_request(request: reqwest::RequestBuilder) -> (u16, Value) {
    let response = request.timeout(TIMEOUT).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap_or_default())
}

/// A file that the node still needs.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MissingFile {
    digest: Digest,
    received_bytes: u64,
}

/// Returns the entry of a file of which the node has received nothing.
fn not_received(content: &[u8]) -> MissingFile {
    MissingFile { digest: Digest::of(content), received_bytes: 0 }
}

fn missing_files(response: &Value) -> Vec<MissingFile> {
    let files = response["missing"].as_array().unwrap();
    let parse = |file: &Value| MissingFile {
        digest: file["blake3"].as_str().unwrap().parse().unwrap(),
        received_bytes: file["received"].as_u64().unwrap(),
    };
    files.iter().map(parse).collect()
}

async fn until_state(
    cluster: &Cluster,
    package: &PackageId,
    state: PackageState,
) -> records::record::Package {
    let key = PackageKey::new(package);
    let found = cluster.until("the package's state", Scope::package(package), |view| {
        view.get(&key).unwrap().filter(|package| package.state == state)
    });
    found.await.value
}

async fn until_nothing_is_staged(node: &TestNode) {
    let staging = node.work_dir.join("icp-store/staging");
    eventually_async(TIMEOUT, "nothing is staged", || async {
        match std::fs::read_dir(&staging).unwrap().next() {
            Some(left) => Err(format!("{left:?}")),
            None => Ok(()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_files_that_no_node_has_are_requested() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let lib = vec![7; 100_000];
    // Node `b` already has the content of one file, in another package.
    let (status, body) = b.put(&package_id("other"), "nodes=b", &[("x.jar", b"on b")]).await;
    assert_eq!(status, 200, "{body}");
    let first = Client { node: &a, package: package_id("app") };
    let files: [(&str, &[u8]); 5] =
        [("lib/dep.jar", &lib), ("copy.jar", &lib), ("app.jar", b"one"), ("b.jar", b"on b"), ("empty", b"")];
    let (status, begun) = first.begin("request=r1", &files).await;
    assert_eq!((status, &begun["status"]), (202, &json!("CREATING")), "{begun}");
    let mut expected = [not_received(&lib), not_received(b"one")];
    expected.sort();
    let mut missing = missing_files(&begun);
    missing.sort();
    assert_eq!(missing, expected, "duplicates, empty files and files that b has must not be requested");
    let op = begun["op"].as_str().unwrap();

    // The package is marked as uploading, so no node fetches it yet. A retry with the same request id joins the same
    // create.
    let view = cluster.view(Scope::package(&first.package)).await;
    assert!(view.get(&PackageKey::new(&first.package)).unwrap().unwrap().uploading);
    let (status, again) = first.begin("request=r1", &files).await;
    assert_eq!((status, &again["op"]), (202, &begun["op"]), "{again}");
    let (status, other) = first.begin("request=r2", &files).await;
    assert_eq!((status, &other["reason"]), (409, &json!("IN_PROGRESS")), "{other}");

    // Sending the two missing files completes the package on both nodes.
    for bytes in [&lib[..], b"one"] {
        let (status, sent) = first.send(op, bytes).await;
        assert_eq!((status, sent["received"].as_u64()), (200, Some(bytes.len() as u64)), "{sent}");
    }
    until_state(&cluster, &first.package, PackageState::Ready).await;
    for node in [&a, &b] {
        for (path, bytes) in files {
            let at = node.work_dir.join("icp/app/1.0.0").join(path);
            assert_eq!(std::fs::read(at).unwrap(), bytes, "{path} on {}", node.name);
        }
    }
    let view = cluster.view(Scope::package(&first.package).and_request("r1")).await;
    let outcome = view.get(&ReqKey { request: "r1".into() }).unwrap().unwrap();
    assert_eq!(outcome.outcome, ReqOutcome::Ok);
    let (status, again) = first.begin("request=r1", &files).await;
    assert_eq!((status, &again["status"]), (200, &json!("READY")), "{again}");

    // A second version uploads only the file that changed. Repeating its create uploads nothing.
    let second = Client { node: &b, package: PackageId::new("app", "2.0.0").unwrap() };
    let changed: [(&str, &[u8]); 3] = [("lib/dep.jar", &lib), ("copy.jar", &lib), ("app.jar", b"two")];
    let (_, begun) = second.begin(NO_QUERY, &changed).await;
    assert_eq!(missing_files(&begun), [not_received(b"two")]);
    second.send(begun["op"].as_str().unwrap(), b"two").await;
    until_state(&cluster, &second.package, PackageState::Ready).await;
    let (status, same) = second.begin(NO_QUERY, &changed).await;
    assert_eq!((status, &same["status"]), (200, &json!("READY")), "{same}");
    let (status, other) = second.begin(NO_QUERY, &files).await;
    assert_eq!((status, &other["reason"]), (409, &json!("EXISTS")), "{other}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_upload_resumes_at_its_last_offset() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let client = Client { node: &a, package: package_id("app") };
    let bytes: Vec<u8> = (0..300_000u32).map(|i| (i % 251) as u8).collect();
    let (_, begun) = client.begin(NO_QUERY, &[("big.jar", &bytes)]).await;
    let op = begun["op"].as_str().unwrap();
    // Send a third of the file over a plain TCP connection, and then stall.
    let sent_bytes = 100_000;
    let path = client.file_url(op, &bytes, 0);
    let path = path.split_once(&a.node.address().to_string()).unwrap().1;
    let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", bytes.len());
    let mut socket = tokio::net::TcpStream::connect(a.node.address()).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut socket, head.as_bytes()).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut socket, &bytes[..sent_bytes]).await.unwrap();
    let received = eventually_async(TIMEOUT, "the node has received a third of the file", || async {
        let (_, response) = client.missing(op).await;
        let missing = missing_files(&response);
        assert_eq!(missing[0].digest, Digest::of(&bytes));
        if missing[0].received_bytes == sent_bytes as u64 {
            Ok(sent_bytes)
        } else {
            Err(format!("{} bytes", missing[0].received_bytes))
        }
    })
    .await;
    // The first sender is still connected. A new sender replaces it, but only at the correct offset.
    let (status, wrong) = client.send_at(op, &bytes, received + 1, &bytes[received + 1..]).await;
    assert_eq!((status, &wrong["reason"]), (409, &json!("OFFSET")), "{wrong}");
    assert!(wrong["errors"][0].as_str().unwrap().contains("next byte of the file is 100000"), "{wrong}");
    let (status, sent) = client.send_at(op, &bytes, received, &bytes[received..]).await;
    assert_eq!((status, sent["received"].as_u64()), (200, Some(bytes.len() as u64)), "{sent}");
    drop(socket);
    until_state(&cluster, &client.package, PackageState::Ready).await;
    assert_eq!(std::fs::read(a.work_dir.join("icp/app/1.0.0/big.jar")).unwrap(), bytes);
    let (status, _) = client.missing(op).await;
    assert_eq!(status, 404, "the completed upload still exists");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_file_lists_and_wrong_content_are_rejected_and_leave_nothing() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let client = Client { node: &a, package: package_id("app") };
    for (files, expected_error) in [
        (json!([]), "at least one file"),
        (json!([{ "path": "../x", "size": 1, "blake3": Digest::of(b"x") }]), ".."),
        (json!([{ "path": "x", "size": 1, "blake3": "beef" }]), "invalid file list"),
        (json!([{ "path": "x", "size": -1, "blake3": Digest::of(b"x") }]), "invalid file list"),
    ] {
        let url = a.url("/packages/app/1.0.0");
        let (status, body) = send_request(peer::client().post(url).json(&json!({ "files": files }))).await;
        assert_eq!(status, 400, "{body}");
        assert!(body["errors"][0].as_str().unwrap().contains(expected_error), "{body}");
    }
    for query in ["request=", "request=a%2Fb", "origin=moon", "unknown=1"] {
        let (status, _) = client.begin(query, &[("x", b"1")]).await;
        assert_eq!(status, 400, "{query}");
    }
    cluster.until_absent(&client.package).await;

    let (_, begun) = client.begin("request=r", &[("x.jar", b"right")]).await;
    let op = begun["op"].as_str().unwrap().to_owned();
    let (status, body) = client.send_as(&op, b"right", b"wrong").await;
    assert_eq!((status, &body["reason"]), (422, &json!("HASH")), "{body}");
    let (_, progress) = client.missing(&op).await;
    assert_eq!(missing_files(&progress), [not_received(b"right")]);
    let (status, body) = client.send_as(&op, b"right", b"right and more").await;
    assert_eq!(status, 400, "{body}");
    // A file that is not in the list is not found, and neither is an unknown operation.
    let (status, _) = client.send_as(&op, b"never listed", b"x").await;
    assert_eq!(status, 404);
    let (status, _) = client.send("another-op", b"right").await;
    assert_eq!(status, 404);

    // A forced removal aborts the upload, and deletes its staged files.
    cluster.force_remove(&client.package).await;
    cluster.until_absent(&client.package).await;
    until_nothing_is_staged(&a).await;
    let (status, _) = client.missing(&op).await;
    assert_eq!(status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_without_disk_space_rejects_the_file_list() {
    let cluster = Cluster::new().await;
    let mut full = cluster.options("full");
    full.config.min_free = ByteSize(u64::MAX);
    let full = cluster.node_with(full).await;
    let client = Client { node: &full, package: package_id("app") };
    let (status, body) = client.begin("request=r", &[("x.jar", b"x")]).await;
    assert_eq!(status, 507, "{body}");
    let text = body["errors"][0].as_str().unwrap();
    assert!(text.contains("node full failed") && text.contains("not enough disk space"), "{text}");
    cluster.until_absent(&client.package).await;
    let view = cluster.view(Scope::default().and_request("r")).await;
    let outcome = view.get(&ReqKey { request: "r".into() }).unwrap().unwrap().value.outcome;
    assert!(matches!(outcome, ReqOutcome::Failed(why) if why.contains("not enough disk space")));
    until_nothing_is_staged(&full).await;
}

/// The coordinator serves the file to two nodes, and the remaining nodes fetch it from their peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_package_is_distributed_along_a_tree() {
    let cluster = Cluster::new().await;
    let mut nodes = Vec::new();
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        nodes.push(cluster.node(name).await);
    }
    let client = Client { node: &nodes[0], package: package_id("app") };
    // Only files of at least 1 MiB are distributed along a tree. This one has 4 MiB.
    let bytes: Vec<u8> = (0..4u32 << 20).map(|i| (i % 249) as u8).collect();
    let (_, begun) = client.begin(NO_QUERY, &[("big.jar", &bytes)]).await;
    let (status, sent) = client.send(begun["op"].as_str().unwrap(), &bytes).await;
    assert_eq!(status, 200, "{sent}");
    until_state(&cluster, &client.package, PackageState::Ready).await;
    let mut served_bytes = Vec::new();
    for node in &nodes {
        assert!(node.has(&client.package, "big.jar"), "{}", node.name);
        let (_, metrics) = node.get("/metrics").await;
        let line = metrics.lines().find_map(|line| line.strip_prefix("metastore_icp_blob_bytes_total "));
        served_bytes.push(line.unwrap().parse::<usize>().unwrap());
    }
    assert_eq!(
        served_bytes.iter().sum::<usize>(),
        4 * bytes.len(),
        "each of the other four nodes must fetch the file once: {served_bytes:?}"
    );
    assert_eq!(served_bytes[0], 2 * bytes.len(), "the coordinator must serve two nodes: {served_bytes:?}");
}

/// The content of `app.jar`, the only file of the package that [`announce_from_unreachable_node`] announces.
const ANNOUNCED_JAR: &[u8] = b"everything";
/// The id of that create operation.
const ANNOUNCED_OP: &str = "00000000000000000000000000000000";

/// Registers a node `x` that has no process, and starts a create of package `app` with `x` as its coordinator and `r` as
/// its request id. The other nodes try to fetch the file from `x`, and fail. Returns the lease of `x`.
async fn announce_from_unreachable_node(cluster: &Cluster) -> kv_types::LeaseId {
    let lease = cluster.kv.grant(Duration::from_secs(3600)).id;
    let request_lease = cluster.kv.grant(Duration::from_secs(3600)).id;
    let node = node_record("x", Some("127.0.0.1:1".into()));
    let coordinator = register_record(&*cluster.kv, "x", node, lease).await.unwrap();
    let entry = FileEntry {
        path: "app.jar".into(),
        size: ANNOUNCED_JAR.len() as u64,
        blake3: Digest::of(ANNOUNCED_JAR),
    };
    let manifest = Manifest::new(vec![entry]).unwrap();
    let digest = manifest.digest().to_string();
    let app = package_id("app");
    let intent = Reserve {
        package: app.clone(),
        op: ANNOUNCED_OP.into(),
        origin: PackageOrigin::Icp,
        coordinator,
        manifest: Some((digest.clone(), coordinator::manifest_record(&manifest))),
        uploading: false,
        targets: Targets::Live,
        policy: Policy::All,
        request: Some(("r".into(), request_lease)),
        now_ms: 0,
        from: None,
        actor: Actor::ANONYMOUS,
        records_modes: false,
    };
    let scope = Scope::package(&app).and_manifest(&digest).and_request("r");
    commit(&*cluster.kv, &scope, |view| reserve_package(view, &intent)).await.unwrap();
    lease
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_resumes_a_create_whose_targets_lost_their_source() {
    let cluster = Cluster::new().await;
    let (b, c) = (cluster.node("b").await, cluster.node("c").await);
    let lease = announce_from_unreachable_node(&cluster).await;
    let client = Client { node: &b, package: package_id("app") };
    let both_failed = |view: &records::View| {
        let rows = view.all::<CopyKey>().unwrap();
        rows.iter().filter(|(_, row)| row.state == CopyState::Failed).count() == 2
    };
    cluster.until_true("both fetches fail", Scope::packages(), both_failed).await;

    // The coordinator dies. The client retries on node `b`, which takes the create over. That raises the
    // package's epoch from 1 to 2.
    assert!(cluster.kv.revoke(lease));
    // A list that reuses the request id for other content is rejected, and leaves the create resumable.
    let (status, reused) = client.begin("request=r", &[("app.jar", b"other")]).await;
    assert!(status == 409 && reused.to_string().contains("was already used"), "{status}: {reused}");
    let (status, begun) = client.begin("request=r", &[("app.jar", ANNOUNCED_JAR)]).await;
    assert_eq!((status, missing_files(&begun)), (202, vec![not_received(ANNOUNCED_JAR)]), "{begun}");
    let (status, _) = client.send(ANNOUNCED_OP, ANNOUNCED_JAR).await;
    assert_eq!(status, 200);
    assert_eq!(until_state(&cluster, &client.package, PackageState::Ready).await.epoch, 2);
    assert!(b.has(&client.package, "app.jar") && c.has(&client.package, "app.jar"));
}

/// The node takes the create over only after the coordinator's lease has ended. A takeover raises the package's epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_all_files_completes_the_create_of_a_dead_coordinator() {
    let cluster = Cluster::new().await;
    let b = cluster.node("b").await;
    let (status, _) = b.put(&package_id("same"), NO_QUERY, &[("app.jar", ANNOUNCED_JAR)]).await;
    assert_eq!(status, 200);

    // Node `b` already has the content, so its copy becomes PRESENT without a fetch.
    let (app, lease) = (package_id("app"), announce_from_unreachable_node(&cluster).await);
    let row = CopyKey::new(&app, &"b".to_owned());
    cluster
        .until("PRESENT on b", Scope::package(&app), |view| {
            view.get(&row).unwrap().filter(|row| row.state == CopyState::Present)
        })
        .await;
    let package = cluster.view(Scope::package(&app)).await.get(&PackageKey::new(&app)).unwrap().unwrap();
    assert_eq!(package.state, PackageState::Creating, "b took over from a live coordinator");
    assert_eq!(package.epoch, 1, "b took over from a live coordinator");

    assert!(cluster.kv.revoke(lease));
    let package = until_state(&cluster, &app, PackageState::Ready).await;
    assert_eq!(package.epoch, 2);
    assert_eq!(package.coordinator.node.as_str(), "b");
    assert!(b.has(&app, "app.jar"));
    let view = cluster.view(Scope::default().and_request("r")).await;
    assert_eq!(view.get(&ReqKey { request: "r".into() }).unwrap().unwrap().outcome, ReqOutcome::Ok);
}

/// Returns how many rounds the node's package agent, which reconciles its copies, has run.
async fn agent_rounds(node: &TestNode) -> u64 {
    let response: Value = serde_json::from_str(&node.get_body("/reconcilers").await).unwrap();
    let rows = response["reconcilers"].as_array().unwrap();
    rows.iter().find(|row| row["name"] == "package-agent").unwrap()["rounds"].as_u64().unwrap()
}

/// The package agent sees the new CREATING record (the reservation) before the request handler gets the store's
/// response. The agent must not roll the create back as abandoned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reservation_with_a_delayed_response_is_not_rolled_back() {
    let cluster = Cluster::new().await;
    let store = cluster.faulty_store();
    let a = cluster.node_with_store(store.clone(), cluster.options("a")).await;
    let client = Client { node: &a, package: package_id("app") };
    // The store commits the reservation, but its response is held until the call of `resume`.
    store.fail_writes(PackageKey::PREFIX, Fault::PauseAfter, 1);
    let release_after_agent_rounds = async {
        let key = PackageKey::new(&client.package);
        let exists = |view: &records::View| view.get(&key).unwrap().map(|_| ());
        cluster.until("the reservation", Scope::package(&client.package), exists).await;
        let before = agent_rounds(&a).await;
        eventually_async(TIMEOUT, "the agent runs two more rounds", || async {
            if agent_rounds(&a).await >= before + 2 {
                return Ok(());
            }
            // Register another dispatcher, because that change wakes the agent.
            let lease = cluster.kv.grant(TIMEOUT).id;
            let name = format!("x{lease}");
            let other = NodeRecord { roles: vec![Role::Dispatcher], ..node_record(&name, None) };
            register_record(&*cluster.kv, &name, other, lease).await.unwrap();
            Err("not yet".to_owned())
        })
        .await;
        store.resume();
    };
    let ((status, begun), ()) =
        tokio::join!(client.begin("nodes=a", &[("a.jar", b"one")]), release_after_agent_rounds);
    assert_eq!(status, 202, "{begun}");
    let op = begun["op"].as_str().unwrap();
    let (status, _) = client.send(op, b"one").await;
    assert_eq!(status, 200);
    until_state(&cluster, &client.package, PackageState::Ready).await;
    a.stop().await;
}
