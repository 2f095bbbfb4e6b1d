//! Tests package distribution under faults that users of similar systems have reported: concurrent fetches, nested
//! directories, corrupt copies, and a missing `java`.
//!
//! `deploy` and `deploy_to` create a package whose `app.jar` contains the text "not read", because the fake `java` never
//! reads it. The tests corrupt it with "n0t read", which has the same length.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use futures_util::future::join_all;
use jobmaster::NodeOptions;
use package_files::peer;
use records::keys::{CopyKey, NodeDrainKey};
use records::record::{CopyState, Job, JobState, NodeDrain, PackageRef};
use records::{Scope, TxnBuilder, View, commit};
use serde_json::{Value, json};

use crate::common::{Cluster, TestNode, deploy, deploy_to, fake_main, package_id, snapshot_files, spec};

/// Marks the node as draining, so that no job is placed on it.
async fn drain(cluster: &Cluster, node: &str) {
    let key = NodeDrainKey::new(&node.to_owned());
    let record: NodeDrain = serde_json::from_value(json!({ "since_ms": 0 })).unwrap();
    let scope = Scope::default().and_key(&key);
    commit(&*cluster.kv, &scope, |_| Ok(TxnBuilder::new().if_absent(&key).put(&key, &record).returning(())))
        .await
        .unwrap();
}

/// Twenty jobs start at once on a node that lacks their package. The node fetches it once, and all jobs succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_concurrent_jobs_share_one_package_transfer() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    // Only `a` has the package, and it is drained, so every job runs on `b`.
    let program = deploy_to(&cluster, &a, "app", "copies=1").await;
    drain(&cluster, "a").await;
    let b = cluster.node_with(NodeOptions { slots: 20, ..cluster.options("b") }).await;
    let jobs = join_all((0..20).map(|_| cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])))).await;
    for job in &jobs {
        let (state, exit, ended) = cluster.until_ended(job).await;
        assert_eq!((state, ended.attempt), (JobState::Finished, 1), "{exit:?}");
    }
    let (_, metrics) = b.get("/metrics").await;
    assert!(metrics.contains("metastore_icp_fetches_total{end=\"ok\"} 1\n"), "{metrics}");
    assert!(!metrics.contains("metastore_icp_fetches_total{end=\"failed\"}"), "{metrics}");
    let (_, metrics) = a.get("/metrics").await;
    // These strings are the contents of the package's two files.
    let sent = format!("metastore_icp_blob_bytes_total {}\n", "not read".len() + "dep".len());
    assert!(metrics.contains(&sent), "each file must be served once: {metrics}");
    a.stop().await;
    b.stop().await;
}

/// Reads the path and the content of each file in a node's copy of a package.
fn files_of(node: &TestNode, name: &str) -> BTreeMap<String, Vec<u8>> {
    let root = node.work_dir.join("icp").join(name).join("1.0.0");
    let files = snapshot_files(&root).into_iter().filter(|(path, _)| path.is_file());
    files.map(|(path, file)| (path.strip_prefix(&root).unwrap().display().to_string(), file.bytes)).collect()
}

/// Every node has the same tree, with equal files and checksums, including a node that fetched the package later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_directories_arrive_as_they_were_sent() {
    let cluster = Cluster::new().await;
    let mut nodes = vec![cluster.node("a").await, cluster.node("b").await];
    let files: [(&str, &[u8]); 3] =
        [("a/b/c.jar", b"nested"), ("d.jar", b"top"), ("a/b/d.jar", b"same name")];
    let (status, body) = nodes[0].put(&package_id("tree"), "nodes=all", &files).await;
    assert_eq!(status, 200, "{body}");
    nodes.push(cluster.node("c").await);
    let pulled = peer::client().post(nodes[2].url("/packages/tree/1.0.0/pull")).send().await.unwrap();
    assert_eq!(pulled.status(), 200);
    let sent: BTreeMap<String, Vec<u8>> =
        files.iter().map(|(path, bytes)| ((*path).to_owned(), bytes.to_vec())).collect();
    let mut manifests = Vec::new();
    for node in &nodes {
        assert_eq!(files_of(node, "tree"), sent, "on {}", node.name);
        let (_, text) = node.get("/packages/tree/1.0.0/manifest").await;
        manifests.push(serde_json::from_str::<Value>(&text).unwrap());
    }
    let nested =
        json!({ "path": "a/b/c.jar", "size": 6, "blake3": package_files::Digest::of(b"nested").to_string() });
    let listed = manifests[0].as_array().unwrap();
    assert!(listed.len() == 3 && listed.contains(&nested), "{listed:?}");
    assert!(manifests.iter().all(|manifest| *manifest == manifests[0]), "{manifests:?}");
    for node in nodes {
        node.stop().await;
    }
}

async fn until_copy_state(cluster: &Cluster, package: &PackageRef, node: &TestNode, state: CopyState) {
    let key = CopyKey::new(&package.id, &node.name);
    let has_state = |view: &View| view.get(&key).unwrap().filter(|copy| copy.state == state).map(drop);
    cluster.until(&format!("{state:?} on {}", node.name), Scope::package(&package.id), has_state).await;
}

async fn copy_state(cluster: &Cluster, package: &PackageRef, node: &TestNode) -> CopyState {
    let key = CopyKey::new(&package.id, &node.name);
    cluster.view(Scope::package(&package.id)).await.get(&key).unwrap().unwrap().state
}

/// Every copy of one package is corrupt. The jobs that need it wait and report why. They must not starve other jobs,
/// although they are older and could fill all slots. They run once a copy is restored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_jobs_run_while_every_copy_of_one_package_is_corrupt() {
    let cluster = Cluster::new().await;
    let one_slot = |name| NodeOptions { slots: 1, ..cluster.options(name) };
    let (a, b) = (cluster.node_with(one_slot("a")).await, cluster.node_with(one_slot("b")).await);
    let corrupt = deploy_to(&cluster, &a, "corrupt", "nodes=all").await;
    // This package needs different content: equal files share an inode, and would share the corruption.
    let package = package_id("good");
    let (status, created) = a.put(&package, "nodes=all", &[("app.jar", b"other bytes")]).await;
    assert_eq!(status, 200, "{created}");
    let good = PackageRef::new(package, created["op"].as_str().unwrap().to_owned());
    let damaged = [&a, &b].map(|node| node.work_dir.join("icp/corrupt/1.0.0/app.jar"));
    for file in &damaged {
        // Overwrite the file in place, which also corrupts the hard-linked blob that the node serves to its peers.
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644)).unwrap();
        std::fs::write(file, b"n0t read").unwrap();
    }
    // Each node finds its damage, but has no intact copy to repair it from.
    for node in [&a, &b] {
        let verify = format!("/packages/corrupt/1.0.0/verify?op={}&repair=true", corrupt.op);
        assert_eq!(peer::client().post(node.url(&verify)).send().await.unwrap().status(), 200);
    }
    for node in [&a, &b] {
        until_copy_state(&cluster, &corrupt, node, CopyState::Failed).await;
    }

    let waiting = [
        cluster.admit(spec(&corrupt, fake_main::SUCCEEDS, &[])).await,
        cluster.admit(spec(&corrupt, fake_main::SUCCEEDS, &[])).await,
    ];
    let has_wait_reason = |job: &Job| {
        job.waiting.as_ref().is_some_and(|why| why.contains("failed to fetch package corrupt:1.0.0"))
    };
    for job in &waiting {
        cluster.until_job(job, "the wait reason", has_wait_reason).await;
    }
    let others = join_all((0..6).map(|_| cluster.admit(spec(&good, fake_main::SUCCEEDS, &[])))).await;
    for job in &others {
        let (state, exit, ended) = cluster.until_ended(job).await;
        assert_eq!((state, ended.attempt), (JobState::Finished, 1), "{exit:?}");
    }
    for job in &waiting {
        let record = cluster.until_job(job, "the wait reason", has_wait_reason).await;
        assert_eq!(record.state, JobState::Initializing);
        assert_eq!(record.attempt, 0);
    }
    // Restore the original content on one node.
    std::fs::write(&damaged[0], b"not read").unwrap();
    for job in &waiting {
        assert_eq!(cluster.until_final_state(job).await, JobState::Finished);
    }
    a.stop().await;
    b.stop().await;
}

/// A class that cannot be loaded fails the job with the JVM's message, and the node keeps its registration. No job
/// starts on a damaged copy: a verified copy from another node replaces it first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_jar_fails_the_job_but_not_the_node() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    // Both nodes have the package. `a` is drained, so the jobs run on `b`, whose copy is damaged below.
    let program = deploy(&cluster, &a, "app").await;
    drain(&cluster, "a").await;
    let registration = b.node.session().borrow().as_ref().unwrap().me.clone();
    let damaged = b.work_dir.join("icp/app/1.0.0/app.jar");
    std::fs::set_permissions(&damaged, std::fs::Permissions::from_mode(0o644)).unwrap();
    std::fs::write(&damaged, b"n0t read").unwrap();
    // Simulate bit rot, which the modification time does not reveal.
    std::fs::File::open(&damaged).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();

    // The fake `java` never reads the JAR, so an unknown class stands in for the failure to load one.
    let job = cluster.admit(spec(&program, "Broken", &[])).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Failed);
    assert!(exit.text.contains("no class Broken"), "{exit:?}");
    assert_eq!(b.get_status("/livez").await, 200);
    assert_eq!(b.get_status("/readyz").await, 200);
    assert_eq!(
        b.node.session().borrow().as_ref().unwrap().me,
        registration,
        "the node must keep its registration"
    );
    let next = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(cluster.until_final_state(&next).await, JobState::Finished, "the node must still run jobs");

    // The first job's start has hashed the JAR, and has had it repaired.
    assert_eq!(copy_state(&cluster, &program, &b).await, CopyState::Present);
    let verify = format!("/packages/app/1.0.0/verify?op={}&repair=true", program.op);
    let found = peer::client().post(b.url(&verify)).send().await.unwrap().text().await.unwrap();
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(found["rows"], json!([]));
    assert_eq!(files_of(&b, "app"), files_of(&a, "app"));
    assert_eq!(files_of(&b, "app")["app.jar"], b"not read");
    a.stop().await;
    b.stop().await;
}

/// Node `a` has the most free slots, so the scheduler prefers it. It then loses a package file, and later its `java`,
/// without having reported either. No job may fail because of that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_job_fails_because_a_node_lost_its_java_or_a_package_file() {
    let cluster = Cluster::new().await;
    let java = cluster.dir.path().join("own-java");
    std::fs::copy(cluster.options("a").config.java, &java).unwrap();
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    options.config.java = java.to_string_lossy().into_owned();
    let (a, b) = (cluster.node_with(options).await, cluster.node("b").await);
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;

    std::fs::remove_file(a.work_dir.join("icp/app/1.0.0/app.jar")).unwrap();
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    until_copy_state(&cluster, &program, &a, CopyState::Present).await;
    assert_eq!(files_of(&a, "app"), files_of(&b, "app"), "the incomplete copy must be replaced");

    std::fs::remove_file(&java).unwrap();
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    assert_eq!(record.attempts.last().unwrap().owner.node, "b");
    // After a restart the node reports that it has no `java`, so no job is placed on it.
    a.stop().await;
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    options.config.java = java.to_string_lossy().into_owned();
    let a = cluster.node_with(options).await;
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    let (_, _, record) = cluster.until_ended(&job).await;
    assert_eq!(record.attempt, 1);
    assert_eq!(record.attempts[0].owner.node.as_str(), "b");
    a.stop().await;
    b.stop().await;
}
