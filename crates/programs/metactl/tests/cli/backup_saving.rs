//! Tests `metactl backup save` and `schedule` on a running cluster.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster, corrupt_keeping_mtime, start_with_package, stop_all},
};

/// Returns the names in a directory, except that of the lock.
fn names(directory: &Path) -> Vec<String> {
    let names =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name != ".metastore-lock").collect();
    names.sort();
    names
}

/// Returns the path of `a.jar` in a backup that `-o json` described. A backup names a file by the hash of its content.
/// The content of `a.jar` is "one" (see [`start_with_package`]).
fn a_jar_path(saved: &Value) -> PathBuf {
    format!("{}/files/{}", saved["backup"].as_str().unwrap(), blake3::hash(b"one")).into()
}

/// Starts `metactl` as the administrator, with its stderr on a pipe.
fn spawn(cluster: &TestCluster, line: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.args(cluster.via_store().split(' ')).args(line.split(' '));
    command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
}

/// Sends a signal, and returns the exit code, or `None` if the signal killed the process.
async fn stop(mut child: Child, signal: Signal) -> Option<i32> {
    kill_process(Pid::from_raw(child.id().unwrap() as i32).unwrap(), signal).unwrap();
    timeout(TIMEOUT, child.wait()).await.unwrap().unwrap().code()
}

/// Waits for a request to a mock dispatcher, and returns its connection.
async fn next_request(dispatcher: &TcpListener) -> TcpStream {
    let (mut stream, _) = timeout(TIMEOUT, dispatcher.accept()).await.unwrap().unwrap();
    assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_are_private_share_intact_files_and_report_lost_packages() {
    let (cluster, nodes) = start_with_package().await;
    // Add a second package, which stays CREATING.
    cluster.add_stuck_package().await;
    let home = cluster.dir.path().display();
    let save = format!("backup save {home}/backups");
    // Only the READY package is saved. Two backups share its files by hard links, and only the owner can read them.
    let (first, second) = (cluster.json(&save).await, cluster.json(&save).await);
    assert_eq!(first["packages"], 1);
    assert_eq!(first["package_bytes"], "one".len() + "two".len());
    let inode = |saved| a_jar_path(saved).metadata().unwrap().ino();
    assert_eq!(inode(&first), inode(&second));
    let exposed = Command::new("find").arg(format!("{home}/backups")).args(["-perm", "/077"]).output().await;
    assert_eq!(String::from_utf8(exposed.unwrap().stdout).unwrap(), "");
    // A restore does not write to the work directory of a running node, here n1.
    cluster
        .exits(&format!("backup restore {home}/backups --work-dir {home}/n1"), exit::CONFLICT, "is in use")
        .await;

    // If a file of an earlier backup is damaged, the next save downloads it again instead of linking to it.
    corrupt_keeping_mtime(&a_jar_path(&first));
    assert_ne!(inode(&cluster.json(&save).await), inode(&first));
    cluster.ok(&format!("backup verify {home}/backups")).await;

    // If every node's copy is damaged, the file comes from an earlier backup. Without an earlier backup, the save fails.
    for node in ["n1", "n2"] {
        corrupt_keeping_mtime(&cluster.package_file(node, "a.jar"));
    }
    cluster.ok(&save).await;
    assert_eq!(cluster.json(&format!("backup list {home}/backups")).await.as_array().unwrap().len(), 4);
    let result = cluster.ctl(&format!("backup save {home}/fresh")).await;
    assert!(result.code != 0 && result.stderr.contains("failed to back up package lib:1.0"), "{result:?}");
    assert!(names(&cluster.dir.path().join("fresh")).is_empty());
    cluster
        .exits(
            &format!("backup save {home}/fresh --allow-missing-packages"),
            exit::OK,
            "lacks package lib:1.0",
        )
        .await;
    cluster.exits(&format!("backup verify {home}/fresh"), exit::OK, "lacks package lib:1.0").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_save_leaves_no_backup_and_a_package_removal_restarts_the_save() {
    let (cluster, nodes) = start_with_package().await;
    let directory = cluster.dir.path().join("backups");
    let dispatcher = TcpListener::bind(testkit::own_port()).await.unwrap();
    let save = format!(
        "backup save {} --dispatcher http://{}",
        directory.display(),
        dispatcher.local_addr().unwrap()
    );
    // The mock dispatcher never responds, so each save is interrupted while it downloads a package. After SIGTERM the
    // save cleans up and fails. SIGKILL leaves no exit code, and a partial directory.
    for (signal, code, remaining) in
        [(Signal::TERM, Some(exit::FAILED), &[][..]), (Signal::KILL, None, &[".metastore-partial"])]
    {
        let child = spawn(&cluster, &save);
        let _download = next_request(&dispatcher).await;
        cluster.exits(&save, exit::CONFLICT, "another backup is being written").await;
        assert_eq!(stop(child, signal).await, code);
        assert_eq!(names(&directory), remaining);
        cluster
            .exits(&format!("backup verify {}", directory.display()), exit::FAILED, "contains no backup")
            .await;
    }

    // If the package is removed during its download, the save starts again with a new snapshot.
    let child = spawn(&cluster, &save);
    let mut batch = next_request(&dispatcher).await;
    assert_eq!(cluster.ctl("icp remove lib:1.0 --wait").await.code, 0);
    // After a batch has failed, the save requests its first file alone.
    let not_found = b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    batch.write_all(not_found).await.unwrap();
    let mut file = next_request(&dispatcher).await;
    file.write_all(not_found).await.unwrap();
    let output = timeout(TIMEOUT, child.wait_with_output()).await.unwrap().unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && err.contains("lib:1.0 was removed during the backup"), "{err}");
    assert_eq!(names(&directory).len(), 1);
    let verified = cluster.json(&format!("backup verify {}", directory.display())).await;
    assert_eq!(verified["packages"], 0);
    assert_eq!(verified["missing"], serde_json::json!([]));
    stop_all(cluster, nodes).await;
}

/// Starts a schedule, and returns its process and the URL of its metrics. The URL is the last word of its first line on
/// stderr.
async fn schedule(cluster: &TestCluster, arguments: &str) -> (Child, String) {
    let mut child =
        spawn(cluster, &format!("backup schedule {arguments} --listen-metrics {}", testkit::own_port()));
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    (child, line.split_whitespace().last().unwrap().to_owned())
}

/// Returns the value of the metric `metastore_backup_NAME`.
async fn metric(url: &str, name: &str) -> u64 {
    let address = url.split('/').nth(2).unwrap();
    let mut text = String::new();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes()).await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("metastore_backup_{name} ")));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_counts_failures_expires_its_backups_and_remembers_its_last_success() {
    const LAST_SUCCESS: &str = "last_success_timestamp_seconds";
    let cluster = TestCluster::start().await;
    let directory = cluster.dir.path().join("backups");
    let path = directory.display();
    cluster.exits(&format!("backup schedule {path} --keep 0"), exit::USAGE, "--keep").await;
    cluster.exits(&format!("backup schedule {path} --every 0"), exit::USAGE, "the minimum is 1s").await;
    cluster.ok(&format!("backup save {path}")).await;
    let manual = names(&directory).remove(0);

    // Backups fail while the test holds the directory's lock. Afterwards they succeed, and only scheduled ones expire.
    let lock = fs::File::open(directory.join(".metastore-lock")).unwrap();
    lock.lock().unwrap();
    let (child, url) = schedule(&cluster, &format!("{path} --every 1s --keep 1")).await;
    wait_until(async || metric(&url, "failures_total").await > 0).await;
    assert_eq!(metric(&url, LAST_SUCCESS).await, 0);
    lock.unlock().unwrap();
    wait_until(async || metric(&url, LAST_SUCCESS).await > 0).await;
    let first_scheduled = names(&directory).pop().unwrap();
    wait_until(async || !directory.join(&first_scheduled).exists()).await;
    assert_eq!(stop(child, Signal::TERM).await, Some(0));
    let remaining = names(&directory);
    assert!(remaining.len() == 2 && remaining[0] == manual, "{remaining:?}");

    // A restarted schedule takes its last success from the newest backup, and saves none before the next is due.
    let newest = cluster.json(&format!("backup verify {path}")).await;
    let created_ms = records::time::parse_rfc3339(newest["created"].as_str().unwrap()).unwrap();
    let (child, url) = schedule(&cluster, &format!("{path} --every 1h")).await;
    assert_eq!(metric(&url, LAST_SUCCESS).await, created_ms / 1000);
    assert_eq!(metric(&url, "interval_seconds").await, 3600);
    assert_eq!(stop(child, Signal::INT).await, Some(0));
    assert_eq!(names(&directory), remaining);
    cluster.stop().await;
}
