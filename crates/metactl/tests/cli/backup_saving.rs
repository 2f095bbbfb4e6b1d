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

use crate::site::{PATIENCE, Site, end, flip_silently, with_lib};

/// Returns the names in a directory, except that of the lock.
fn names(directory: &Path) -> Vec<String> {
    let names =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name != ".metastore-lock").collect();
    names.sort();
    names
}

/// Returns the path of the file `a.jar` in a backup that `-o json` described.
fn a_jar(saved: &Value) -> PathBuf {
    format!("{}/files/{}", saved["backup"].as_str().unwrap(), blake3::hash(b"one")).into()
}

fn spawn(site: &Site, line: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.args(site.via_store().split(' ')).args(line.split(' '));
    command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
}

async fn stop(mut child: Child, signal: Signal) -> Option<i32> {
    kill_process(Pid::from_raw(child.id().unwrap() as i32).unwrap(), signal).unwrap();
    timeout(PATIENCE, child.wait()).await.unwrap().unwrap().code()
}

/// Waits for a request to a mock dispatcher, and returns its connection.
async fn next_request(dispatcher: &TcpListener) -> TcpStream {
    let (mut stream, _) = timeout(PATIENCE, dispatcher.accept()).await.unwrap().unwrap();
    assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_are_private_share_intact_files_and_report_lost_packages() {
    let (site, nodes) = with_lib().await;
    site.stuck().await;
    let home = site.dir.path().display();
    let save = format!("backup save {home}/backups");
    let (first, second) = (site.json(&save).await, site.json(&save).await);
    assert_eq!((first["packages"].as_u64(), first["package_bytes"].as_u64()), (Some(1), Some(6)));
    let inode = |saved| a_jar(saved).metadata().unwrap().ino();
    assert_eq!(inode(&first), inode(&second));
    let exposed = Command::new("find").arg(format!("{home}/backups")).args(["-perm", "/077"]).output().await;
    assert_eq!(String::from_utf8(exposed.unwrap().stdout).unwrap(), "");
    site.fails(&format!("backup restore {home}/backups --work-dir {home}/n1"), 4, "is in use").await;

    // A damaged file is downloaded again.
    flip_silently(&a_jar(&first));
    assert_ne!(inode(&site.json(&save).await), inode(&first));
    site.ok(&format!("backup verify {home}/backups")).await;

    // A lost package comes from an earlier backup, if there is one.
    ["n1", "n2"].iter().for_each(|node| flip_silently(&site.file(node, "a.jar")));
    site.ok(&save).await;
    assert_eq!(site.json(&format!("backup list {home}/backups")).await.as_array().unwrap().len(), 4);
    let did = site.ctl(&format!("backup save {home}/fresh")).await;
    assert!(did.code != 0 && did.err.contains("failed to back up package lib:1.0"), "{did:?}");
    assert!(names(&site.dir.path().join("fresh")).is_empty());
    site.fails(&format!("backup save {home}/fresh --allow-missing-packages"), 0, "lacks package lib:1.0")
        .await;
    site.fails(&format!("backup verify {home}/fresh"), 0, "lacks package lib:1.0").await;
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interruption_leaves_no_backup_and_a_removal_causes_a_new_snapshot() {
    let (site, nodes) = with_lib().await;
    let directory = site.dir.path().join("backups");
    let dispatcher = TcpListener::bind(testkit::own_port()).await.unwrap();
    let save = format!(
        "backup save {} --dispatcher http://{}",
        directory.display(),
        dispatcher.local_addr().unwrap()
    );
    for (signal, code, left) in
        [(Signal::TERM, Some(1), &[][..]), (Signal::KILL, None, &[".metastore-partial"])]
    {
        let child = spawn(&site, &save);
        let _download = next_request(&dispatcher).await;
        site.fails(&save, 4, "another backup is being written").await;
        assert_eq!(stop(child, signal).await, code);
        assert_eq!(names(&directory), left);
        site.fails(&format!("backup verify {}", directory.display()), 1, "contains no backup").await;
    }

    let child = spawn(&site, &save);
    let mut download = next_request(&dispatcher).await;
    assert_eq!(site.ctl("icp remove lib:1.0 --wait").await.code, 0);
    download.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    let output = timeout(PATIENCE, child.wait_with_output()).await.unwrap().unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && err.contains("lib:1.0 was removed during the backup"), "{err}");
    assert_eq!(names(&directory).len(), 1);
    let verified = site.json(&format!("backup verify {}", directory.display())).await;
    assert_eq!((verified["packages"].as_u64(), &verified["missing"]), (Some(0), &serde_json::json!([])));
    end(site, nodes).await;
}

/// Starts a schedule, and returns the URL of its metrics.
async fn schedule(site: &Site, arguments: &str) -> (Child, String) {
    let mut child =
        spawn(site, &format!("backup schedule {arguments} --listen-metrics {}", testkit::own_port()));
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    (child, line.split_whitespace().last().unwrap().to_owned())
}

async fn metric(url: &str, name: &str) -> u64 {
    let (address, mut text) = (url.split('/').nth(2).unwrap(), String::new());
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes()).await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("metastore_backup_{name} ")));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_counts_failures_expires_its_backups_and_remembers_its_last_success() {
    const LAST: &str = "last_success_timestamp_seconds";
    let site = Site::start().await;
    let directory = site.dir.path().join("backups");
    let path = directory.display();
    site.fails(&format!("backup schedule {path} --keep 0"), 2, "--keep").await;
    site.fails(&format!("backup schedule {path} --every 0"), 2, "the minimum is 1s").await;
    site.ok(&format!("backup save {path}")).await;
    let manual = names(&directory).remove(0);

    let lock = fs::File::open(directory.join(".metastore-lock")).unwrap();
    lock.lock().unwrap();
    let (child, url) = schedule(&site, &format!("{path} --every 1s --keep 1")).await;
    until(async || metric(&url, "failures_total").await > 0).await;
    assert_eq!(metric(&url, LAST).await, 0);
    lock.unlock().unwrap();
    until(async || metric(&url, LAST).await > 0).await;
    let first = names(&directory).pop().unwrap();
    until(async || !directory.join(&first).exists()).await;
    assert_eq!(stop(child, Signal::TERM).await, Some(0));
    let left = names(&directory);
    assert!(left.len() == 2 && left[0] == manual, "{left:?}");

    let newest = site.json(&format!("backup verify {path}")).await;
    let created_ms = records::time::parse_rfc3339(newest["created"].as_str().unwrap()).unwrap();
    let (child, url) = schedule(&site, &format!("{path} --every 1h")).await;
    assert_eq!((metric(&url, LAST).await, metric(&url, "interval_seconds").await), (created_ms / 1000, 3600));
    assert_eq!(stop(child, Signal::INT).await, Some(0));
    assert_eq!(names(&directory), left);
    site.stop().await;
}
