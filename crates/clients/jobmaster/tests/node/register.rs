//! Tests *register*, which makes a package of files that an operator has already copied to the nodes.
//!
//! If all nodes have equal files, they adopt them (make them read-only) and the package becomes READY. If the register
//! fails, every file must be restored to its previous state. An adoption is therefore *tentative* until the node sees
//! that the package is READY.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_client::TypedKey;
use kv_client::testing::faulty::Faulty;
use package_files::peer;
use records::keys::{CopyKey, NodeKey, PackageKey, below};
use records::packages::{coordinator_lost, dead_copy, ready, take_over};
use records::record::{CopyState, JobState, NodeRef, PackageRef, PackageState};
use records::{Scope, View, commit};
use serde_json::Value;
use testkit::eventually_true;

use crate::common::package_faults::fail_writes_of_state;
use crate::common::{
    Cluster, FileSnapshot, NO_QUERY, TIMEOUT, TestNode, fake_main, package_id, snapshot_files, spec,
};

const FILES: [(&str, &str); 2] = [("app.jar", "not read"), ("lib/dep.jar", "dep")];

/// Returns the directory of the package `app` on the node.
fn root(node: &TestNode) -> PathBuf {
    node.work_dir.join("icp/app/1.0.0")
}

/// Writes files below `root`, as an operator would copy them there.
fn write_files(root: &Path, files: &[(&str, &str)]) {
    for (path, bytes) in files {
        let file = root.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, bytes).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o664)).unwrap();
    }
}

fn is_read_only(root: &Path) -> bool {
    snapshot_files(root).values().all(|file| file.mode & 0o222 == 0)
}

/// Returns the content of the node's descriptor files, one for each package that it holds.
fn descriptors(node: &TestNode) -> Vec<String> {
    let all = fs::read_dir(node.work_dir.join("icp-store/descriptors")).unwrap();
    all.map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect()
}

async fn register(node: &TestNode, query: &str) -> (u16, Value) {
    let url = node.url(&format!("/packages/app/1.0.0/register?{query}"));
    let response = peer::client().post(url).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Returns the (node, file, state) rows of a register's response. The file `*` stands for the node's whole directory.
fn rows(body: &Value) -> Vec<(&str, &str, &str)> {
    fn cell<'a>(row: &'a Value, name: &str) -> &'a str {
        row[name].as_str().unwrap_or_else(|| panic!("no {name}: {row}"))
    }
    let rows = body["rows"].as_array().unwrap_or_else(|| panic!("no rows: {body}"));
    rows.iter().map(|row| (cell(row, "node"), cell(row, "file"), cell(row, "state"))).collect()
}

async fn package_record(cluster: &Cluster) -> Option<records::record::Package> {
    let app = package_id("app");
    let view = cluster.view(Scope::package(&app)).await;
    view.get(&PackageKey::new(&app)).unwrap().map(|package| package.value)
}

/// Asserts that the store has no record of the package, and that each node's files are unchanged.
async fn assert_untouched(cluster: &Cluster, nodes: &[(&TestNode, &FileSnapshot)]) {
    cluster.until_absent(&package_id("app")).await;
    let all = cluster.kv.snapshot();
    // Change notices outlive their package, so they do not count.
    let left = all.scan(b"/icp/").filter(|kv| records::packages::noticed_package(kv).is_none());
    assert_eq!(left.count(), 0, "records of the package are left in the store");
    for (node, before) in nodes {
        assert_eq!(&snapshot_files(&root(node)), *before, "node {}", node.name);
        assert_eq!(descriptors(node), Vec::<String>::new());
        // The file must still be writable.
        let file = root(node).join("app.jar");
        if file.is_file() {
            fs::File::options().append(true).open(file).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_files_on_three_nodes_become_a_package_that_runs_and_can_be_removed() {
    let cluster = Cluster::new().await;
    let nodes = [cluster.node("a").await, cluster.node("b").await, cluster.node("c").await];
    nodes.iter().for_each(|node| write_files(&root(node), &FILES));
    let (status, body) = register(&nodes[0], NO_QUERY).await;
    assert_eq!((status, body["status"].as_str()), (200, Some("READY")), "{body}");
    assert_eq!(rows(&body), [("a", "*", "OK"), ("b", "*", "OK"), ("c", "*", "OK")]);
    assert!(nodes.iter().all(|node| is_read_only(&root(node))));
    let digest = body["digest"].as_str().unwrap().to_owned();

    // A repeated register succeeds on any node, unless it expects another digest.
    let (status, body) = register(&nodes[1], &format!("expect={digest}")).await;
    assert_eq!((status, body["status"].as_str()), (200, Some("READY")), "{body}");
    let (status, body) = register(&nodes[1], &format!("expect={}", "0".repeat(64))).await;
    assert_eq!((status, body["reason"].as_str()), (409, Some("EXISTS")), "{body}");

    // Jobs run from the package, and a node that joins later fetches it from its peers.
    let op = package_record(&cluster).await.unwrap().op;
    let program = PackageRef::new(package_id("app"), op);
    let mut options = cluster.options("late");
    // The scheduler places the jobs on this node, because it has the most free slots.
    options.slots = 40;
    let late = cluster.node_with(options).await;
    let mut jobs = Vec::new();
    for _ in 0..8 {
        jobs.push(cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await);
    }
    for job in &jobs {
        let (state, exit, _) = cluster.until_ended(job).await;
        assert_eq!(state, JobState::Finished, "{exit:?}");
    }
    assert_eq!(fs::read_to_string(root(&late).join("lib/dep.jar")).unwrap(), "dep");

    cluster.remove(&package_id("app")).await;
    cluster.until_absent(&package_id("app")).await;
    for node in nodes.iter().chain([&late]) {
        assert!(!root(node).exists(), "{}", node.name);
        eventually_true(TIMEOUT, "an empty trash", || {
            fs::read_dir(node.work_dir.join("icp-store/trash")).unwrap().next().is_none()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_byte_difference_fails_the_register_and_the_error_names_the_node_and_file() {
    let cluster = Cluster::new().await;
    let nodes = [cluster.node("a").await, cluster.node("b").await, cluster.node("c").await];
    nodes.iter().for_each(|node| write_files(&root(node), &FILES));
    fs::write(root(&nodes[1]).join("lib/dep.jar"), "deq").unwrap();
    let before: Vec<FileSnapshot> = nodes.iter().map(|node| snapshot_files(&root(node))).collect();
    let untouched: Vec<_> = nodes.iter().zip(&before).collect();
    for coordinator in &nodes {
        let (status, body) = register(coordinator, "nodes=all").await;
        assert_eq!((status, body["reason"].as_str()), (409, Some("NOT_EQUAL")), "{body}");
        assert_eq!(rows(&body), [("b", "lib/dep.jar", "DIFFERENT")]);
        assert_untouched(&cluster, &untouched).await;
    }

    // A register of only the two equal nodes succeeds, even if `b` coordinates it. Neither the register nor the removal
    // touches the files of `b`.
    let (status, body) = register(&nodes[1], "nodes=c,a").await;
    assert_eq!((status, rows(&body)), (200, vec![("a", "*", "OK"), ("c", "*", "OK")]), "{body}");
    let digest = body["digest"].as_str().unwrap().to_owned();
    assert!(is_read_only(&root(&nodes[0])) && !is_read_only(&root(&nodes[1])));
    assert_eq!(snapshot_files(&root(&nodes[1])), before[1]);
    cluster.remove(&package_id("app")).await;
    cluster.until_absent(&package_id("app")).await;
    assert_eq!(snapshot_files(&root(&nodes[1])), before[1]);
    assert!(!root(&nodes[0]).exists());

    // Equal files are rejected if they do not match the expected digest.
    nodes.iter().for_each(|node| write_files(&root(node), &[("app.jar", "other"), FILES[1]]));
    let (status, body) = register(&nodes[2], &format!("expect={digest}")).await;
    assert_eq!((status, body["reason"].as_str()), (409, Some("NOT_EQUAL")), "{body}");
    assert!(body["errors"][0].as_str().unwrap().contains(&digest), "{body}");
    assert_eq!(rows(&body).len(), 3, "every node must be reported");
    // Only `a` has the original files. Without an expected digest the majority wins; with it, `b` and `c` are reported.
    write_files(&root(&nodes[0]), &FILES);
    let (status, body) = register(&nodes[2], NO_QUERY).await;
    assert_eq!((status, rows(&body)), (409, vec![("a", "app.jar", "DIFFERENT")]), "{body}");
    let (_, body) = register(&nodes[2], &format!("expect={digest}")).await;
    assert_eq!(rows(&body), [("b", "app.jar", "DIFFERENT"), ("c", "app.jar", "DIFFERENT")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_unusable_files_are_reported_by_node_and_file() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    fs::create_dir_all(root(&b).join("lib")).unwrap();
    let (status, body) = register(&a, NO_QUERY).await;
    assert_eq!((status, body["reason"].as_str()), (404, Some("CONTENT_MISSING")), "{body}");
    assert_eq!(rows(&body), [("a", "*", "MISSING"), ("b", "*", "EMPTY")]);
    cluster.until_absent(&package_id("app")).await;
    assert!(root(&b).join("lib").is_dir() && !root(&a).exists());

    write_files(&root(&a), &FILES);
    // Node `b` first has an empty directory, and then one that contains a symbolic link.
    for (symlink, row) in [(None, ("b", "*", "EMPTY")), (Some("lib/link"), ("b", "lib/link", "REFUSED"))] {
        if let Some(symlink) = symlink {
            write_files(&root(&b), &FILES);
            std::os::unix::fs::symlink("/etc/passwd", root(&b).join(symlink)).unwrap();
        }
        let before = [snapshot_files(&root(&a)), snapshot_files(&root(&b))];
        let (status, body) = register(&b, NO_QUERY).await;
        assert_eq!((status, body["reason"].as_str()), (409, Some("UNUSABLE")), "{body}");
        assert_eq!(rows(&body), [row]);
        assert!(body["errors"][0].as_str().unwrap().starts_with("node b: "), "{body}");
        cluster.until_absent(&package_id("app")).await;
        assert_eq!([snapshot_files(&root(&a)), snapshot_files(&root(&b))], before);
    }
    // Invalid queries are rejected.
    for query in
        ["nodes=majority", "nodes=nobody", "nodes=", "expect=abc", "from=libs", "from=/a/../b", "origin=icp"]
    {
        let (status, body) = register(&a, query).await;
        assert_eq!(status, 400, "{query}: {body}");
    }
    assert_eq!(package_record(&cluster).await, None);
    // An inspection is a node's report on its files for one register. No register has the id `none`.
    assert_eq!(a.get_status("/packages/app/1.0.0/inspection?op=none").await, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_from_an_allowed_directory_copies_the_files_and_keeps_the_originals() {
    let cluster = Cluster::new().await;
    let libs = cluster.dir.path().join("libs");
    write_files(&libs.join("app"), &FILES);
    let before = snapshot_files(&libs);
    // This node has no `icp.register-from`, so it may not read the directory.
    let restricted = cluster.node("restricted").await;
    let from = format!("from={}", libs.join("app").display());
    let (status, body) = register(&restricted, &from).await;
    assert_eq!((status, body["reason"].as_str()), (400, Some("NOT_ALLOWED")), "{body}");
    assert!(body["errors"][0].as_str().unwrap().contains("icp.register-from"), "{body}");
    cluster.until_absent(&package_id("app")).await;

    let allowing_libs = |name: &str| {
        let mut options = cluster.options(name);
        options.config.register_from = vec![libs.display().to_string()];
        options
    };
    let (a, b) = (cluster.node_with(allowing_libs("a")).await, cluster.node_with(allowing_libs("b")).await);
    // The register fails while `restricted` is a target. It succeeds on `a` and `b`, even through `restricted`.
    let (status, body) = register(&a, &from).await;
    assert_eq!((status, rows(&body)), (409, vec![("restricted", "*", "NOT_ALLOWED")]), "{body}");
    cluster.until_absent(&package_id("app")).await;
    let on_a_and_b = format!("nodes=a,b&{from}");
    let (status, body) = register(&restricted, &on_a_and_b).await;
    assert_eq!((status, body["status"].as_str()), (200, Some("READY")), "{body}");
    assert!(is_read_only(&root(&a)) && is_read_only(&root(&b)));
    assert_eq!(snapshot_files(&libs), before);
    // Repeating the register succeeds. After the source has changed, it is a conflict and the package is unaffected.
    let (status, _) = register(&a, &on_a_and_b).await;
    assert_eq!(status, 200);
    fs::write(libs.join("app/app.jar"), "changed").unwrap();
    let (status, body) = register(&a, &on_a_and_b).await;
    assert_eq!((status, body["reason"].as_str()), (409, Some("EXISTS")), "{body}");
    assert_eq!(fs::read_to_string(root(&b).join("app.jar")).unwrap(), "not read");
    cluster.force_remove(&package_id("app")).await;
    cluster.until_absent(&package_id("app")).await;
    assert!(!root(&a).exists() && libs.join("app/lib/dep.jar").exists());
}

/// A register that has stalled in CREATING: both nodes have adopted their files, but coordinator `a` cannot write READY.
struct StalledRegister {
    cluster: Cluster,
    store_of_a: Arc<Faulty>,
    store_of_b: Arc<Faulty>,
    a: TestNode,
    b: TestNode,
    /// The files of `a` and of `b` before the register.
    before: [FileSnapshot; 2],
}

async fn stalled_register() -> StalledRegister {
    let cluster = Cluster::new().await;
    let (store_of_a, store_of_b) = (cluster.faulty_store(), cluster.faulty_store());
    let a = cluster.node_with_store(store_of_a.clone(), cluster.options("a")).await;
    let b = cluster.node_with_store(store_of_b.clone(), cluster.options("b")).await;
    write_files(&root(&a), &FILES);
    write_files(&root(&b), &FILES);
    let before = [snapshot_files(&root(&a)), snapshot_files(&root(&b))];
    fail_writes_of_state(&store_of_a, "READY");
    // The long timeout keeps the coordinator from rolling the register back during the test.
    let url = a.url("/packages/app/1.0.0/register?timeout_ms=600000");
    tokio::spawn(async move { peer::client().post(url).send().await });
    let both_adopted = |view: &View| {
        let rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, &package_id("app"))).unwrap();
        let adopted = rows.iter().filter(|(_, row)| row.state == CopyState::Present && row.digest.is_some());
        adopted.count() == 2
    };
    cluster.until_true("both PRESENT", Scope::package(&package_id("app")), both_adopted).await;
    assert!(is_read_only(&root(&a)) && is_read_only(&root(&b)));
    assert_eq!(package_record(&cluster).await.unwrap().state, PackageState::Creating);
    StalledRegister { cluster, store_of_a, store_of_b, a, b, before }
}

/// Partitions the node and revokes its lease, so that it appears dead.
async fn disconnect(cluster: &Cluster, store: &Faulty, node: &str) {
    store.set_partitioned(true);
    let key = NodeKey { node: node.into() };
    let lease = cluster.view(Scope::nodes()).await.get(&key).unwrap().unwrap().lease;
    assert!(cluster.kv.revoke(lease));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_after_the_coordinators_death_restores_the_adopted_files() {
    let StalledRegister { cluster, store_of_a, a, b, before, .. } = stalled_register().await;
    let op = package_record(&cluster).await.unwrap().op;
    disconnect(&cluster, &store_of_a, "a").await;
    // Roll the register back, as a dispatcher does after its grace period.
    let (app, scope) = (package_id("app"), Scope::package(&package_id("app")));
    commit(&*cluster.kv, &scope, |view| coordinator_lost(view, &app, &op)).await.unwrap();
    commit(&*cluster.kv, &scope, |view| dead_copy(view, &app, "a")).await.unwrap();
    cluster.until_absent(&app).await;
    assert_eq!(snapshot_files(&root(&b)), before[1]);
    // When node `a` reconnects, it finds no record of the register, and restores its files too.
    assert!(is_read_only(&root(&a)));
    store_of_a.stop_failing_writes();
    store_of_a.set_partitioned(false);
    eventually_true(TIMEOUT, "node a restores its files", || descriptors(&a).is_empty()).await;
    assert_untouched(&cluster, &[(&a, &before[0]), (&b, &before[1])]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_can_complete_a_register_after_the_coordinators_death() {
    let StalledRegister { cluster, store_of_a, store_of_b, a, b, .. } = stalled_register().await;
    let op = package_record(&cluster).await.unwrap().op;
    disconnect(&cluster, &store_of_a, "a").await;
    let (app, scope) = (package_id("app"), Scope::package(&package_id("app")));
    let key = NodeKey { node: "b".into() };
    let b_incarnation = cluster.view(Scope::nodes()).await.get(&key).unwrap().unwrap().create_revision;
    let b_ref = NodeRef::new("b".into(), b_incarnation);
    // The test completes the register in the name of node `b`. Partition `b` meanwhile, or it would roll back an
    // operation that it does not know.
    store_of_b.set_partitioned(true);
    let epoch = commit(&*cluster.kv, &scope, |view| take_over(view, &app, &op, &b_ref)).await.unwrap();
    commit(&*cluster.kv, &scope, |view| ready(view, &app, &op, epoch.result)).await.unwrap();
    store_of_b.set_partitioned(false);
    store_of_a.stop_failing_writes();
    store_of_a.set_partitioned(false);
    // Both nodes see that the package is READY, and make the adoption permanent.
    for node in [&a, &b] {
        eventually_true(TIMEOUT, "the confirmation", || {
            descriptors(node).iter().all(|text| text.contains("\"tentative\":false"))
        })
        .await;
        assert!(is_read_only(&root(node)));
    }
    cluster.remove(&app).await;
    cluster.until_absent(&app).await;
    assert!(!root(&a).exists() && !root(&b).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_removal_during_a_register_restores_every_file() {
    let StalledRegister { cluster, store_of_a, a, b, before, .. } = stalled_register().await;
    let app = package_id("app");
    let (status, body) = register(&b, NO_QUERY).await;
    assert_eq!((status, body["reason"].as_str()), (409, Some("IN_PROGRESS")), "{body}");
    cluster.force_remove(&app).await;
    store_of_a.stop_failing_writes();
    assert_untouched(&cluster, &[(&a, &before[0]), (&b, &before[1])]).await;
}

/// Nodes `b` and `c` become targets after the register, as if they had been down. `b` has equal files and adopts them.
/// `c` has different files, which it must not touch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_target_adopts_its_files_only_if_they_are_equal() {
    let cluster = Cluster::new().await;
    let nodes = [cluster.node("a").await, cluster.node("b").await, cluster.node("c").await];
    nodes[..2].iter().for_each(|node| write_files(&root(node), &FILES));
    // Node `c` lacks the second file.
    write_files(&root(&nodes[2]), &[FILES[0]]);
    let before = snapshot_files(&root(&nodes[2]));
    let (status, body) = register(&nodes[0], "nodes=a").await;
    assert_eq!(status, 200, "{body}");
    let (app, scope) = (package_id("app"), Scope::package(&package_id("app")));
    // Add `b` and `c` to the package's targets.
    commit(&*cluster.kv, &scope, |view| {
        let key = PackageKey::new(&app);
        let found = view.get(&key)?.unwrap();
        let mut record = found.value.clone();
        record.targets = vec!["a".into(), "b".into(), "c".into()];
        Ok(records::TxnBuilder::new().if_unchanged(&key, &found).put(&key, &record).returning(()))
    })
    .await
    .unwrap();
    cluster.notify(&app).await;
    let copy_in_state = |node: &str, state: CopyState| {
        let key = CopyKey::new(&app, &node.to_owned());
        move |view: &View| view.get(&key).unwrap().filter(|row| row.state == state)
    };
    cluster.until("b PRESENT", scope.clone(), copy_in_state("b", CopyState::Present)).await;
    assert!(is_read_only(&root(&nodes[1])));
    let failed = cluster.until("c FAILED", scope.clone(), copy_in_state("c", CopyState::Failed)).await;
    let why = failed.error.clone().unwrap();
    assert!(why.contains("differ from the registered files") && why.contains("move them away"), "{why}");
    cluster.remove(&app).await;
    cluster.until_absent(&app).await;
    assert_eq!(snapshot_files(&root(&nodes[2])), before);
    assert!(!root(&nodes[1]).exists());
}

/// Node `a` was partitioned during the rollback, so it still holds the files of the first register.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_releases_the_files_of_a_rolled_back_register_before_the_next_one() {
    let StalledRegister { cluster, store_of_a, a, b, .. } = stalled_register().await;
    let op = package_record(&cluster).await.unwrap().op;
    disconnect(&cluster, &store_of_a, "a").await;
    let (app, scope) = (package_id("app"), Scope::package(&package_id("app")));
    // Roll the register back, as a dispatcher does after its grace period.
    commit(&*cluster.kv, &scope, |view| coordinator_lost(view, &app, &op)).await.unwrap();
    commit(&*cluster.kv, &scope, |view| dead_copy(view, &app, "a")).await.unwrap();
    cluster.until_absent(&app).await;
    store_of_a.stop_failing_writes();
    store_of_a.set_partitioned(false);
    cluster
        .until("node a to register again", Scope::nodes(), |view| {
            view.get(&NodeKey { node: "a".into() }).unwrap().map(|_| ())
        })
        .await;
    let (status, body) = register(&b, "nodes=a,b").await;
    assert_eq!(status, 200, "{body}");
    cluster.force_remove(&app).await;
    cluster.until_absent(&app).await;
    assert!(!root(&a).exists() && !root(&b).exists(), "the removal of a READY package must delete its files");
}

/// Node `b` stopped while its adoption was still tentative, and a file was then corrupted. The package is READY, so the
/// node replaces the files like any other damaged copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_copy_whose_adoption_is_still_tentative_is_replaced() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    [&a, &b].into_iter().for_each(|node| write_files(&root(node), &FILES));
    let (status, body) = register(&a, "nodes=a,b").await;
    assert_eq!(status, 200, "{body}");
    let (app, scope) = (package_id("app"), Scope::package(&package_id("app")));
    eventually_true(TIMEOUT, "b's descriptor confirmed", || {
        // No flag of the descriptor, such as `"tentative":true`, is set any more.
        descriptors(&b).iter().all(|text| !text.contains(":true"))
    })
    .await;
    b.stop().await;
    // Make the adoption tentative again, corrupt a file, and delete the record of the copy.
    let descriptor = fs::read_dir(b.work_dir.join("icp-store/descriptors")).unwrap().next().unwrap().unwrap();
    let mut content: Value = serde_json::from_slice(&fs::read(descriptor.path()).unwrap()).unwrap();
    // A tentative descriptor has format version 2.
    content["v"] = 2.into();
    content["adopted"]["tentative"] = true.into();
    fs::write(descriptor.path(), content.to_string()).unwrap();
    let damaged = root(&b).join("app.jar");
    fs::set_permissions(&damaged, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(&damaged, "not what it was").unwrap();
    let key = CopyKey::new(&app, &"b".to_owned());
    commit(&*cluster.kv, &scope, |view| {
        let row = view.get(&key)?.unwrap();
        Ok(records::TxnBuilder::new().if_unchanged(&key, &row).delete(&key).returning(()))
    })
    .await
    .unwrap();
    let _restarted_b = cluster.node("b").await;
    let present = |view: &View| view.get(&key).unwrap().filter(|row| row.state == CopyState::Present);
    cluster.until("b PRESENT again", scope, present).await;
    let (_, original_content) = FILES[0];
    assert_eq!(fs::read_to_string(&damaged).unwrap(), original_content);
    assert!(is_read_only(&root(&b)));
}
