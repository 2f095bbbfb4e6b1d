//! Tests the sandbox of a Flink application that starts from a savepoint or checkpoint. The node reports which
//! directories that snapshot needs, and the application's processes may read only those.
//!
//! `runs_in_child_as` reruns a test in child processes as other users. The parent process then returns early.

use std::fs;
use std::os::unix::fs::symlink;

use jobmaster::NodeOptions;
use records::applications::{self, Preparation};
use records::keys::JobOwnerKey;
use records::record::{Engine, JobSpec, Mode, PackageRef};
use records::{JobId, Scope, commit};
use rustix::process::geteuid;
use serde_json::{Value, json};

use super::ROOT_AND_UNPRIVILEGED;
use super::host::{Host, NodeUser, allows_namespaces, landlock_abi, runs_in_child_as};
use crate::common::{TestNode, install_fake_plugin, spec};
use crate::launch::configured;

/// The ids of Flink jobs, which name the directories of their checkpoints.
const JOB_ID: &str = "0123456789abcdef0123456789abcdef";
const EARLIER_JOB_ID: &str = "ffffffffffffffffffffffffffffffff";
/// A savepoint's directory, relative to the node's state directory `state`.
const SAVEPOINT: &str = "deployments/old/savepoints/savepoint-012345-0123456789ab";

/// Returns the options of a node whose Flink runs `shared/script`, and whose state directory is reached through a link.
fn with_flink(host: &Host) -> NodeOptions {
    let script = format!("#!/bin/sh\nTOP={}; . $TOP/shared/script; exec sleep 60\n", host.top.display());
    for name in ["standalone-job.sh", "taskmanager.sh"] {
        host.write(&format!("flink/bin/{name}"), &script, 0o755);
    }
    for name in ["conf/config.yaml", "lib/flink-dist-2.3.0.jar"] {
        host.write(&format!("flink/{name}"), "", 0o644);
    }
    install_fake_plugin(&host.top.join("flink"));
    host.write("keys/tls.key", "sesame", 0o644);
    fs::create_dir(host.path("volume")).unwrap();
    symlink("volume", host.path("state")).unwrap();
    let mut options = host.options();
    options.config.flink_home = host.top.join("flink");
    options.config.flink_state_dir = host.path("state");
    // Start Flink through the scripts above, instead of starting its JVM directly.
    options.config.flink_direct_start = false;
    options.config.sandbox.hidden_paths = vec![host.path("keys")];
    options
}

/// Flink's magic number, with which a `_metadata` file starts.
const MAGIC: &str = "\x49\x60\x67\x2d";

/// A part of a snapshot's state.
enum Handle {
    /// The state is in the file at this path.
    File(String),
    /// The state is inside `_metadata`. Its name is a path, but it needs no file.
    Inline(String),
}

/// Writes a Flink `_metadata` file with these state handles into `directory`.
fn write_snapshot(host: &Host, directory: &str, handles: &[Handle]) {
    // Pad the file, so that the first path spans two of the 256 KiB chunks that the node reads.
    let mut bytes = MAGIC.as_bytes().to_vec();
    bytes.resize((256 << 10) - 30, 0);
    for handle in handles {
        // A handle starts with its type. A file's handle also has the file's size, in eight bytes.
        let (head, path): (&[u8], _) = match handle {
            Handle::File(path) => (&[2, 0, 0, 0, 0, 0, 0, 64, 0], path),
            Handle::Inline(path) => (&[1], path),
        };
        let url = format!("file:{}", host.path(path));
        bytes.extend([head, &u16::try_from(url.len()).unwrap().to_be_bytes(), url.as_bytes()].concat());
    }
    fs::write(host.write(&format!("{directory}/_metadata"), "", 0o644), bytes).unwrap();
}

/// Returns the node's report on the snapshot at `path`.
async fn inspect(node: &TestNode, path: &str) -> Value {
    let request = reqwest::Client::builder().no_proxy().build().unwrap().post(node.url("/state/start"));
    let request =
        request.header("content-type", "application/json").body(json!({ "path": path }).to_string());
    serde_json::from_str(&request.send().await.unwrap().text().await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_the_directories_of_a_snapshot_or_why_it_is_unusable() {
    if !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    let node = host.cluster.node_with(with_flink(&host)).await;
    write_snapshot(&host, &format!("state/{SAVEPOINT}"), &[]);
    fs::create_dir_all(host.path("state/deployments/empty/checkpoints")).unwrap();
    // `/state/occupied` reports whether a directory contains state. Empty subdirectories do not count.
    let used = SAVEPOINT.split_once("/savepoints").unwrap().0;
    for (directory, expected) in
        [(used, "true"), ("deployments/empty", "false"), ("deployments/absent", "false")]
    {
        let request =
            reqwest::Client::builder().no_proxy().build().unwrap().post(node.url("/state/occupied"));
        let response = request.json(&json!({ "directory": directory })).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), expected, "{directory}");
    }
    // Every spelling of the savepoint's path resolves to the same directory. `X` stands for `SAVEPOINT`.
    for path in ["state/X", "volume/X/", "state/X/_metadata", "keys/../state//X"] {
        for scheme in ["", "file:", "file://"] {
            let report =
                inspect(&node, &format!("{scheme}{}", host.path(&path.replace('X', SAVEPOINT)))).await;
            assert_eq!(
                report,
                json!({ "directory": SAVEPOINT, "references": [], "problem": null }),
                "{path}"
            );
        }
    }

    // A checkpoint also needs the directories of the shared files that it refers to.
    let needed = [
        format!("old/{JOB_ID}/shared"),
        format!("old/{JOB_ID}/taskowned"),
        format!("old/{EARLIER_JOB_ID}/shared"),
    ];
    let mut files = Vec::from_iter(needed.iter().map(|directory| format!("{directory}/file")));
    // The directories of these two files are not reported: every job sees the top-level `shared/`, and the second path
    // is not in Flink's layout.
    files.extend([format!("shared/{EARLIER_JOB_ID}/shared/file"), "data/shared/input".into()]);
    files.iter().for_each(|file| drop(host.write(file, "", 0o644)));
    let mut handles = Vec::from_iter(files.into_iter().map(Handle::File));
    handles.push(Handle::Inline(format!("deleted/{EARLIER_JOB_ID}/shared/inline")));
    write_snapshot(&host, &format!("old/{JOB_ID}/chk-7"), &handles);
    let report = inspect(&node, &host.path(&format!("old/{JOB_ID}/chk-7"))).await;
    let references = needed.map(|directory| host.path(&directory));
    let directory = host.path(&format!("old/{JOB_ID}/chk-7"));
    assert_eq!(report, json!({ "directory": directory, "references": references, "problem": null }));
    // A copied savepoint does not need the original that its inline state is named after. Every job sees
    // `shared/`, so the report lists no directory.
    write_snapshot(&host, "shared/s", &[Handle::Inline(format!("state/{SAVEPOINT}/inline"))]);
    let report = inspect(&node, &host.path("shared/s")).await;
    assert_eq!(report, json!({ "directory": null, "references": [], "problem": null }));

    // Each unusable snapshot is reported with its cause.
    host.write("old/text/_metadata", "not Flink's", 0o644);
    for directory in ["keys/s", "state", "old/private"] {
        write_snapshot(&host, directory, &[]);
    }
    write_snapshot(&host, "old/moved", &[Handle::File(format!("deleted/{JOB_ID}/shared/file"))]);
    write_snapshot(&host, "old/forged", &[Handle::File(format!("state/../keys/{JOB_ID}/shared/file"))]);
    symlink(host.path(&format!("old/{JOB_ID}")), host.path("state/deployments/old/savepoints/link")).unwrap();
    symlink(host.path(&format!("state/{SAVEPOINT}")), host.path("shared/link")).unwrap();
    // The node must not decode `%6f` to `o`.
    let encoded = format!("state/{}", SAVEPOINT.replace("old", "%6fld"));
    let mut unusable = vec![
        ("old/absent", "missing"),
        ("old", "missing"),
        (&encoded, "missing"),
        ("old/text", "not the metadata of a savepoint"),
        ("old/moved", "a checkpoint cannot be moved"),
        ("old/forged", "the sandbox cannot show"),
        ("keys/s", "the sandbox cannot show"),
        ("a/jobs", "the sandbox cannot show"),
        ("state", "the sandbox cannot show"),
        ("state/deployments/old/savepoints/link/chk-7", "symbolic link"),
        ("shared/link", "symbolic link"),
    ];
    // Only a root node runs its jobs as another user, who cannot read this file.
    if geteuid().is_root() {
        host.write("old/private/_metadata", MAGIC, 0o600);
        unusable.push(("old/private", "who may not read"));
    }
    for (path, cause) in unusable {
        let report = inspect(&node, &host.path(path)).await;
        assert!(
            report["problem"].to_string().contains(cause) && report["directory"].is_string(),
            "{path}: {report}"
        );
    }
    for path in ["relative/s", "file://host/s"] {
        assert!(inspect(&node, path).await["problem"].to_string().contains("not an absolute path"), "{path}");
    }
    node.stop().await;
}

/// Submits an application that may read the directories in `readable`.
async fn start_application(host: &Host, program: &PackageRef, readable: &[String]) -> JobId {
    let sizes = [("jobmanager.memory.process.size", "256m"), ("taskmanager.memory.process.size", "256m")];
    let run = configured(JobSpec { engine: Engine::Flink, ..spec(program, "Main", &[]) }, &sizes);
    let job = host
        .cluster
        .admit_with(run, |request| {
            request.submission.options.mode = Some(Mode::Application);
            request.submission.options.flink_version = Some("2.3".into());
            request.readable_state = readable.iter().cloned().collect();
        })
        .await;
    // Prepare the application, as a dispatcher does.
    let (ui_key, credential, now_ms) = (7, None, 0);
    let (scope, inputs) = (applications::prepare_scope(&job), Preparation::new(ui_key, credential, now_ms));
    commit(&*host.cluster.kv, &scope, |view| applications::prepare(view, &job, &inputs)).await.unwrap();
    job
}

/// Checks that a JobManager and a TaskManager can read their start state, but cannot modify it or read other files.
async fn check_processes(host: &Host, options: NodeOptions) {
    // `foreign` is a directory of checkpoint files outside the node's state directory. `linked` becomes a link to a
    // directory that the application must not read.
    let (foreign, linked) = (format!("old/{JOB_ID}/shared"), "deployments/old/savepoints/link");
    for file in
        [format!("state/{SAVEPOINT}"), foreign.clone(), "state/deployments/old/ha".into(), "old".into()]
    {
        host.write(&format!("{file}/file"), "x", 0o666);
    }
    symlink(host.path("keys/tls.key"), host.path(&format!("state/{SAVEPOINT}/key"))).unwrap();
    symlink(host.path("state/deployments/old/ha"), host.path(&format!("state/{linked}"))).unwrap();
    // Each process writes the commands that have the wrong result, and then "checked", to `shared/<its script's name>`.
    // The commands of the first loop must succeed, and those of the second must fail.
    let script = format!(
        "S=$TOP/state/{SAVEPOINT}; result=$TOP/shared/$(basename $0)
        for command in \"cat $S/file\" \"cat $TOP/{foreign}/file\"; do $command || echo denied: $command >> $result.new; done
        for command in \"touch $S/new\" \"tee $S/file\" \"rm $S/file\" \"cat $S/key\" \"cat $TOP/keys/tls.key\" \\
            \"cat $TOP/old/file\" \"cat $TOP/state/deployments/old/ha/file\" \"cat $TOP/state/{linked}/file\"; do
            ! $command < /dev/null || echo allowed: $command >> $result.new
        done
        echo checked >> $result.new; mv $result.new $result"
    );
    host.write("shared/script", &script, 0o644);
    let (node, program) = host.start(options).await;
    let pruned = "deployments/old/savepoints/pruned";
    // Only the first two may be granted. The others are a link, an absent directory, a hidden one, and one that leaves
    // the state directory.
    let readable =
        [SAVEPOINT, &host.path(&foreign), linked, pruned, &host.path("keys"), "../old"].map(String::from);
    let job = start_application(host, &program, &readable).await;
    host.until_shared("standalone-job.sh").await;
    // The scheduler of these tests places only the JobManager. Add a TaskManager by hand: `resize` does that only for
    // an application that counts as placed, which means `last_number > 0`.
    let (kv, scope) = (&*host.cluster.kv, Scope::jobs());
    let epoch = host.cluster.view(scope.clone()).await.created_at(&JobOwnerKey::new(&job)).unwrap().unwrap();
    commit(kv, &scope, |view| {
        applications::report(view, &job, epoch, |application| application.last_number = 1)
    })
    .await
    .unwrap();
    let now_ms = 0;
    commit(kv, &scope, |view| applications::resize(view, &job, now_ms)).await.unwrap();
    host.until_shared("taskmanager.sh").await;
    for process in ["standalone-job.sh", "taskmanager.sh"] {
        assert_eq!(
            fs::read_to_string(host.top.join("shared").join(process)).unwrap(),
            "checked\n",
            "{process}"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_can_read_only_its_start_state() {
    if !runs_in_child_as(&ROOT_AND_UNPRIVILEGED) || !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    check_processes(&host, with_flink(&host)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_can_read_only_its_start_state_under_landlock() {
    if !runs_in_child_as(&[NodeUser::Unprivileged]) {
        return;
    }
    if landlock_abi() < 3 {
        return testkit::skip(testkit::Missing::Feature("Landlock"));
    }
    let host = Host::new().await;
    let mut options = with_flink(&host);
    options.config.sandbox.mode = "confined".into();
    options.config.isolation = "subreaper".into();
    check_processes(&host, options).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_becomes_a_link_after_the_nodes_check_is_not_mounted() {
    if !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    let mut options = with_flink(&host);
    let savepoint = host.path(&format!("state/{SAVEPOINT}"));
    host.write(&format!("state/{SAVEPOINT}/file"), "", 0o644);
    host.write("shared/script", "", 0o644);
    // This wrapper of the guard swaps the directory for a symlink after the node's check, as the job that owns the
    // directory could. It skips the guards that the node starts for its own probes.
    let swap = format!(
        "case $1 in *sandbox-probe* | *self-test*) ;; *) rm -r {savepoint}; ln -s {} {savepoint};; esac; exec \"$0\" \"$@\"",
        host.path("keys")
    );
    options.guard.splice(..0, ["/bin/sh".into(), "-c".into(), swap.into()]);
    let (node, program) = host.start(options).await;
    let job = start_application(&host, &program, &[SAVEPOINT.into()]).await;
    let has_failed = |job: &records::record::Job| json!(job).to_string().contains("failed to bind");
    host.cluster.until_job(&job, "the guard's rejection", has_failed).await;
    node.stop().await;
}
