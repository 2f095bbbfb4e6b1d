//! Tests the output and the exit codes of the `metactl icp` commands, which manage packages, against a replica, a
//! dispatcher and nodes.

use records::{
    Scope, TxnBuilder, commit,
    keys::PackageKey,
    record::{Package, PackageState},
};
use serde_json::json;

use crate::{
    exit,
    test_cluster::{TIMEOUT, corrupt_keeping_mtime, start_with_package, stop_all},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_copy_is_found_and_repaired() {
    let (cluster, nodes) = start_with_package().await;
    assert_eq!(cluster.ok("icp check lib:1.0").await, "NODE  FILE  STATE\nn1    *     OK\nn2    *     OK\n");
    corrupt_keeping_mtime(&cluster.package_file("n2", "lib/b.jar"));
    let table = "NODE  FILE       STATE\nn1    *          OK\nn2    lib/b.jar  CORRUPT\n";
    assert_eq!(cluster.exits_with("icp check lib:1.0", exit::FAILED).await, table);
    let found = cluster.json("icp check lib:1.0").await;
    assert_eq!(found["clean"], false);
    assert_eq!(found["rows"][1]["file"], "lib/b.jar");
    let repaired =
        cluster.exits("icp check lib:1.0 --repair", exit::OK, "n2: repaired lib/b.jar CORRUPT").await;
    assert_eq!(repaired, "NODE  FILE  STATE\nn1    *     OK\nn2    *     OK\n");
    assert_eq!(std::fs::read(cluster.package_file("n2", "lib/b.jar")).unwrap(), b"two");
    cluster.exits("icp check lib:2.0", exit::NOT_FOUND, "there is no package lib:2.0").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_package_is_pulled_and_waited_for() {
    let (cluster, mut nodes) = start_with_package().await;
    // The package was created for all nodes. Create it again, only for n1 and n2.
    assert_eq!(cluster.ctl("icp remove lib:1.0 --wait").await.code, 0);
    let create = format!("icp create lib:1.0 --nodes n1,n2 {}", cluster.dir.path().join("tree").display());
    assert_eq!(cluster.ctl(&create).await.code, 0);
    assert_eq!(cluster.ok("icp wait lib:1.0").await, "lib:1.0 READY on n1,n2\n");
    nodes.push(cluster.start_node("n3").await);
    // A node that was not in `--nodes` gets the package only when a job needs it, or through `icp pull`.
    cluster
        .exits("icp wait lib:1.0 --nodes n3 --timeout 300ms", exit::UNAVAILABLE, "icp pull lib:1.0 --node n3")
        .await;
    assert_eq!(cluster.ok("icp pull lib:1.0 --node n3").await, "lib:1.0 PRESENT on n3\n");
    assert_eq!(cluster.ok("icp wait lib:1.0 --nodes n3").await, "lib:1.0 READY on n3\n");
    let waited = cluster.json("icp wait lib:1.0 --nodes majority").await;
    assert_eq!(waited["status"], "READY");
    assert_eq!(waited["nodes"], json!(["n1", "n2"]));
    cluster
        .exits("icp wait lib:1.0 --nodes n1,n9", exit::NOT_FOUND, "no node n9; live nodes: n1, n2, n3")
        .await;
    cluster.exits("icp pull lib:1.0 --node n9", exit::NOT_FOUND, "live nodes: n1, n2, n3").await;
    // `d1` is the dispatcher.
    cluster.exits("icp pull lib:1.0 --node d1", exit::USAGE, "not a node").await;
    cluster.exits("icp pull lib:9.0 --node n3", exit::NOT_FOUND, "there is no package lib:9.0").await;

    // The package `slow:1` stays CREATING. It cannot be pulled, and waiting for it times out.
    cluster.add_stuck_package().await;
    let output = cluster
        .exits("icp wait slow:1 --timeout 300ms", exit::UNAVAILABLE, "slow:1 is CREATING, on 0 of 1 nodes")
        .await;
    assert_eq!(output, "");
    cluster.exits("icp pull slow:1 --node n3", exit::CONFLICT, "not READY: it is CREATING").await;
    // A wait fails if the package is removed meanwhile.
    let waiting = cluster.ctl("icp wait slow:1 --timeout 30s");
    let removed = async {
        tokio::task::yield_now().await;
        cluster.ctl("icp remove slow:1 --force").await
    };
    let (waited, removed) = tokio::join!(waiting, removed);
    assert_eq!(removed.code, 0, "{removed:?}");
    // The package is not found if the removal finished before the wait started.
    assert!(waited.code == exit::FAILED || waited.code == exit::NOT_FOUND, "{waited:?}");
    assert!(waited.stderr.contains("slow:1"), "{waited:?}");
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_versions_copies_and_the_contents_of_a_nodes_disk() {
    let (cluster, mut nodes) = start_with_package().await;
    let versions = cluster.ok("icp status lib").await;
    assert_eq!(
        versions,
        "VERSION  STATUS  PRESENT  USES  JOBS  FILES  BYTES  HELD-BY  ERROR\n1.0      READY   2/2      0     0     2      6      -        -\n"
    );
    let version_status = cluster.ok("icp status lib:1.0").await;
    let digest = cluster.json("icp status lib:1.0").await["digest"].as_str().expect("a digest").to_owned();
    let head =
        format!("lib:1.0 READY\ndigest {digest}, 2 files, 6 bytes\ncreated by admin\nNODE  STATUS   ALIVE");
    assert!(version_status.starts_with(&head), "{version_status}");
    // Only the status of one version names its creator.
    let mut version = cluster.json("icp status lib:1.0").await;
    assert_eq!(version.as_object_mut().unwrap().remove("createdBy").unwrap(), "admin");
    assert_eq!(cluster.json("icp status lib").await["packages"][0], version);
    // `--node` also lists a directory that has no record.
    std::fs::create_dir_all(cluster.dir.path().join("n1/icp/by-hand/2")).unwrap();
    let node = cluster.ok("icp status --node n1").await;
    let lines: Vec<Vec<&str>> = node.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["n1", "ALIVE"]);
    assert_eq!(lines[1], ["PACKAGE", "STATUS", "DISK", "OP", "USES", "BYTES", "DRIFT", "ERROR"]);
    assert_eq!(lines[2], ["by-hand:2", "-", "UNREGISTERED", "-", "0", "0", "no", "-"]);
    let [package, status, disk, _op, _uses, _bytes, drift, ..] = lines[3][..] else { panic!("{node}") };
    assert_eq!([package, status, disk, drift], ["lib:1.0", "PRESENT", "PRESENT", "no"]);
    let filtered = cluster.json("icp status lib:1.0 --node n1").await;
    assert_eq!(filtered["packages"].as_array().unwrap().len(), 1);
    cluster.exits("icp status lib:2.0 --node n1", exit::NOT_FOUND, "node n1 has no lib:2.0").await;
    cluster.exits("icp status --node n9", exit::NOT_FOUND, "there is no node n9").await;
    // With one live node, one copy is enough. The package becomes DEGRADED when a second node could hold a copy.
    let (_, n2_shutdown) = nodes.remove(1);
    n2_shutdown.finish(TIMEOUT).await;
    let offline_node = cluster.ok("icp status lib --node n2").await;
    assert!(
        offline_node.starts_with("n2 OFFLINE: the node is not alive\n") && offline_node.contains("UNKNOWN"),
        "{offline_node}"
    );
    let with_one_node = cluster.ok("icp status lib:1.0").await;
    assert!(with_one_node.starts_with("lib:1.0 READY"), "{with_one_node}");
    nodes.push(cluster.start_node("n3").await);
    let degraded = cluster.ok("icp status lib:1.0").await;
    assert!(degraded.starts_with("lib:1.0 DEGRADED"), "{degraded}");
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_supports_a_dry_run_and_explains_a_rejection() {
    let (cluster, nodes) = start_with_package().await;
    let refs = cluster.ok("icp refs lib:1.0").await;
    assert_eq!(
        refs,
        "KIND  JOB  RUN  NODE  STATE\ncopy  -    -    n1    PRESENT\ncopy  -    -    n2    PRESENT\n"
    );
    let before = cluster.json("icp refs lib:1.0").await;
    let dry_run = cluster.ok("icp remove lib:1.0 --dry-run").await;
    assert_eq!(
        dry_run,
        format!(
            "lib:1.0 would go from READY to REMOVING\nthese nodes would delete their copies: n1, n2\n{refs}"
        )
    );
    let forced = cluster.json("icp remove lib:1.0 --dry-run --force").await;
    assert_eq!(forced["from"], "READY");
    assert_eq!(forced["to"], "PURGING");
    assert_eq!(forced["refs"], before);
    assert_eq!(cluster.json("icp refs lib:1.0").await, before, "a dry run changes nothing");

    // A rejected removal prints the package's references and the reason. `slow:1` stays CREATING, and has no references.
    cluster.add_stuck_package().await;
    for line in ["icp remove slow:1", "icp remove slow:1 --dry-run"] {
        assert_eq!(
            cluster.exits(line, exit::CONFLICT, "slow:1 is being created").await,
            "KIND  JOB  RUN  NODE  STATE\n",
            "{line}"
        );
        let output = cluster.json(line).await;
        assert!(output["refused"].as_str().unwrap().contains("being created"), "{output}");
        assert_eq!(output["refs"]["status"], "CREATING");
    }
    cluster.exits("icp remove lib:2.0 --dry-run", exit::NOT_FOUND, "there is no package lib:2.0").await;
    let removed = cluster.ctl("icp remove lib:1.0 --wait --timeout 30s").await;
    assert_eq!(removed.code, 0, "{removed:?}");
    assert_eq!(
        cluster.exits("icp remove lib:1.0", exit::OK, "nothing was removed").await,
        "lib:1.0 ABSENT\n"
    );
    cluster.exits("icp refs lib:1.0", exit::NOT_FOUND, "there is no package lib:1.0").await;
    assert!(!cluster.package_file("n1", "a.jar").exists() && !cluster.package_file("n2", "a.jar").exists());
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_is_named_as_a_holder_and_its_release_works_after_a_clean_up() {
    let (cluster, nodes) = start_with_package().await;
    let (dir, jar) =
        (cluster.dir.path().display(), concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar"));
    let file = format!("name: nightly\ncron: '@yearly'\nrun: {{jar: {jar}, classpath: ['lib:1.0']}}");
    std::fs::write(cluster.dir.path().join("s.yaml"), file).unwrap();
    let apply = format!("apply -f {dir}/s.yaml");
    cluster.exits_with(&apply, exit::OK).await;
    for line in ["icp list", "icp status lib", "icp status lib:1.0"] {
        assert!(cluster.exits_with(line, exit::OK).await.contains("schedule nightly"), "{line}");
    }
    let refs = cluster.exits("icp remove lib:1.0", exit::CONFLICT, "is held by schedule nightly").await;
    assert!(refs.contains("\nschedule  -    nightly"), "{refs}");

    // Release 0.6.0 has started the removal.
    let key = PackageKey { package: "lib:1.0".parse().unwrap() };
    let start_removal = |view: &records::View| {
        let record = Package { state: PackageState::Removing, ..view.get(&key)?.unwrap().value };
        Ok(TxnBuilder::new().put(&key, &record).returning(()))
    };
    commit(&*cluster.kv, &Scope::default().and_key(&key), start_removal).await.unwrap();
    let doctor = cluster.ctl("doctor").await;
    assert!(
        format!("{doctor:?}").contains("lib:1.0 is REMOVING, but held by schedule nightly"),
        "{doctor:?}"
    );
    cluster.exits(&format!("icp create lib:1.0 {dir}/tree/a.jar"), exit::CONFLICT, "other content").await;
    assert_eq!(
        cluster.exits_with(&format!("icp create lib:1.0 {dir}/tree"), exit::OK).await,
        "lib:1.0 READY\n"
    );
    cluster.exits_with(&apply, exit::OK).await;

    // The release also works after a forced removal.
    cluster.exits_with("icp remove lib:1.0 --force --wait", exit::OK).await;
    cluster.exits_with(&format!("icp create lib:1.0 {dir}/tree"), exit::OK).await;
    cluster.exits_with(&apply, exit::OK).await;
    assert_eq!(
        cluster.json("icp refs lib:1.0").await["heldBy"],
        json!([{ "kind": "schedule", "name": "nightly" }])
    );
    for source in [String::new(), format!("--dispatcher {} ", cluster.url())] {
        let listed = cluster.json(&format!("{source}icp list lib:")).await;
        assert_eq!(listed[0]["heldBy"], json!([{ "kind": "schedule", "name": "nightly" }]), "{source}");
    }
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exported_package_is_imported_with_the_same_digest() {
    let (cluster, nodes) = start_with_package().await;
    let digest = cluster.json("icp status lib:1.0").await["digest"].clone();
    let archive = cluster.dir.path().join("lib.tar").display().to_string();
    let printed = cluster.ok(&format!("icp export lib:1.0 {archive}")).await;
    assert_eq!(printed, format!("lib:1.0: 2 files, 6 bytes, in {archive}\n"));
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&archive).unwrap()) & 0o777, 0o600);
    cluster.exits(&format!("icp export lib:1.0 {archive}"), exit::USAGE, "already exists").await;
    cluster
        .exits(&format!("icp export lib:9.0 {archive}-9"), exit::NOT_FOUND, "there is no package lib:9.0")
        .await;
    let second = cluster.json(&format!("icp export lib:1.0 {archive}-2")).await;
    assert_eq!(second["digest"], digest);
    assert_eq!(second["files"], 2);
    assert_eq!(std::fs::read(&archive).unwrap(), std::fs::read(format!("{archive}-2")).unwrap());

    let removed = cluster.ctl("icp remove lib:1.0 --wait --timeout 30s").await;
    assert_eq!(removed.code, 0, "{removed:?}");
    let imported = cluster.ctl(&format!("icp import {archive}")).await;
    assert_eq!((imported.code, imported.stdout.as_str()), (0, "lib:1.0 READY\n"), "{imported:?}");
    assert_eq!(cluster.json("icp status lib:1.0").await["digest"], digest);
    assert_eq!(std::fs::read(cluster.package_file("n2", "lib/b.jar")).unwrap(), b"two");
    let renamed = cluster.ctl(&format!("icp import {archive} --as other:2.0")).await;
    assert_eq!((renamed.code, renamed.stdout.as_str()), (0, "other:2.0 READY\n"), "{renamed:?}");

    // A damaged archive creates no package. Flip a bit in "two", the content of `lib/b.jar`.
    let mut bytes = std::fs::read(&archive).unwrap();
    let offset = bytes.windows(3).rposition(|window| window == b"two").unwrap();
    bytes[offset] ^= 1;
    std::fs::write(&archive, bytes).unwrap();
    cluster.exits(&format!("icp import {archive} --as bad:1"), exit::USAGE, "lib/b.jar is damaged").await;
    cluster.exits("icp status bad:1", exit::NOT_FOUND, "there is no package bad:1").await;

    // If every copy is damaged, the export fails and leaves no file.
    for node in ["n1", "n2"] {
        corrupt_keeping_mtime(&cluster.package_file(node, "lib/b.jar"));
    }
    cluster
        .exits(&format!("icp export lib:1.0 {archive}-3"), exit::FAILED, "lib/b.jar failed its checksum")
        .await;
    assert!(!std::path::Path::new(&format!("{archive}-3")).exists());
    assert!(!std::path::Path::new(&format!("{archive}-3.partial")).exists());
    stop_all(cluster, nodes).await;
}
