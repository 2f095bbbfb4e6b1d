//! Tests `metactl jar`, and the filters of `icp list`.

use std::{
    io::BufReader,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::{
    exit,
    process_cluster::read_line,
    test_cluster::{start_with_package, stop_all},
    user::User,
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jars_are_uploaded_listed_run_and_deleted() {
    let user = User::new();
    let (cluster, nodes) = start_with_package().await;
    let dispatcher = cluster.via_dispatcher();
    // A running `jar list --watch` shows the first upload.
    let mut watch = Command::new("timeout");
    watch
        .args(["60", env!("CARGO_BIN_EXE_metactl")])
        .args(format!("{dispatcher} jar list hello -w -o json").split(' '));
    let mut watch = watch.env("METACTL_CONTEXT", "").stdout(Stdio::piped()).spawn().unwrap();
    let mut frames = BufReader::new(watch.stdout.take().unwrap());
    assert_eq!(read_line(&mut frames), "[]\n");
    let first = cluster.ok(&format!("jar upload {JAR}")).await.trim().to_owned();
    let listed: Value = serde_json::from_str(&read_line(&mut frames)).unwrap();
    assert_eq!(listed[0]["id"], first);
    assert_eq!(listed[0]["name"], "hello.jar");
    rustix::process::kill_process(rustix::process::Pid::from_child(&watch), rustix::process::Signal::TERM)
        .unwrap();
    watch.wait().unwrap();

    // A name may have non-ASCII and URL-reserved characters, and the filter ignores case.
    user.write("Größe#1.jar", std::fs::read(JAR).unwrap());
    let second = user
        .expect(&format!("{dispatcher} jar upload Größe#1.jar"), exit::OK, "_Größe#1.jar\n")
        .trim()
        .to_owned();
    let newest = cluster.exits("jar list --limit 1", exit::OK, "showing 1 of 2 rows").await;
    assert!(newest.contains("AGE") && newest.contains(&second) && !newest.contains(&first), "{newest}");
    assert_eq!(cluster.json("jar list GRÖ").await.as_array().unwrap().len(), 1);
    // No node has nine slots, so the jobs of this test keep waiting.
    cluster.ok(&format!("run submit -p 9 {first}")).await;
    user.expect(&format!("{dispatcher} jar delete {second}"), exit::OK, "is deleted");
    for missing in [second.as_str(), ".."] {
        cluster.exits(&format!("jar delete {missing}"), exit::NOT_FOUND, "there is no JAR").await;
    }

    // A JAR that is sent with a run becomes a private package, which the table of `icp list` hides by default.
    cluster.ok(&format!("run submit -p 9 {JAR}")).await;
    let table = cluster.exits("icp list", exit::OK, "1 private package is hidden; pass --all").await;
    assert!(table.contains("AGE") && table.contains("lib:1.0") && !table.contains("private"), "{table}");
    assert!(cluster.ok("icp list --all").await.contains(" private "));
    assert!(cluster.ok("icp list -o json").await.contains("\"private\""));
    assert_eq!(
        cluster.ok("icp list LIB: --status lost,ready").await.lines().count(),
        2,
        "a header and one row"
    );
    assert_eq!(cluster.ok("icp list --status creating -o json").await, "[]\n");
    assert_eq!(cluster.json("icp list --limit 1").await.as_array().unwrap().len(), 1);
    stop_all(cluster, nodes).await;
}
