//! Tests the `run`, `job` and `node` commands on a cluster that runs jobs: the exit codes of `--wait`, complete and
//! followed logs, local files on the class path, and node drains.

use std::io::{BufReader, Read as _};

use serde_json::{Value, json};
use testkit::{binaries, eventually};

use crate::process_cluster::{ProcessCluster, TIMEOUT, assert_exit, read_line, write_atomically};
use crate::user::User;

/// The environment variable with a node's Flink URLs, which may contain a password.
const FLINK_URLS: &str = "METASTORED_ENGINE_FLINK_REST";

/// The scenarios share one cluster. The test runs in its own process, so that the nodes inherit the variable
/// `FLINK_URLS`.
#[test]
fn runs_jobs_and_nodes_of_a_live_cluster() {
    if !testkit::in_own_process("runs::runs_jobs_and_nodes_of_a_live_cluster", &[&format!("{FLINK_URLS}=")]) {
        return;
    }
    let cluster = ProcessCluster::start();
    wait_exits_with_the_jobs_result(&cluster);
    wait_fails_if_the_job_record_has_expired(&cluster);
    commands_work_with_only_a_dispatcher(&cluster);
    a_deleted_run_stays_deleted(&cluster);
    a_large_log_is_returned_completely(&cluster);
    a_job_does_not_inherit_the_flink_urls(&cluster);
    a_local_class_path_file_is_deployed_as_a_package(&cluster);
    a_drain_waits_for_running_jobs_and_blocks_new_ones(&cluster);
    logs_are_followed_from_attempt_to_attempt(&cluster);
}

fn wait_fails_if_the_job_record_has_expired(cluster: &ProcessCluster) {
    let submit = |flag| cluster.run(&cluster.submit_args("expired", "finish", &[flag], &[]));
    assert_exit("the first submission", &submit("--wait"), 0, "FINISHED");
    cluster.ctl.ok(&["del", &format!("/job/{}", cluster.wait_for_job_state("expired", "FINISHED"))]);
    cluster.expect("run wait expired --timeout 10s", 5, "no longer retained");
    for flag in ["--wait", "--follow"] {
        assert_exit(flag, &submit(flag), 5, "no longer retained");
    }
}

fn commands_work_with_only_a_dispatcher(cluster: &ProcessCluster) {
    let (user, dispatcher) = (User::new(), cluster.via_dispatcher());
    user.expect(&format!("{dispatcher} run wait fail"), 10, "it broke");
    user.expect(
        &format!("{dispatcher} {}", cluster.submit_args("rest", "finish", &[], &["followed"]).join(" ")),
        0,
        "rest",
    );
    user.expect(&format!("{dispatcher} run logs rest -f"), 0, "followed");
    user.expect(&format!("{dispatcher} run wait rest"), 0, "jobState: FINISHED");
    user.expect(&format!("{dispatcher} run delete rest"), 0, "");
}

fn wait_exits_with_the_jobs_result(cluster: &ProcessCluster) {
    for (action, code, expected) in
        [("finish", 0, "jobState: FINISHED"), ("fail", 10, "jobState: FAILED"), ("throw", 10, "boom")]
    {
        let words = cluster.submit_args(action, action, &["--wait"], &["a b"]);
        assert_exit(action, &cluster.run(&words), code, expected);
        // Repeating the submission does not run the job again. It reports the same result, and so does `run wait`.
        assert_exit(action, &cluster.run(&words), code, expected);
        cluster.expect(&format!("run wait {action}"), code, expected);
    }
    assert_eq!(cluster.ctl.ok(&["run", "logs", "finish"]), "a b");
    cluster.expect("run logs fail --stderr", 0, "it broke");
    for flags in ["", " -f"] {
        cluster.expect(
            &format!("run logs fail{flags}"),
            0,
            "is empty, but stderr has 9 bytes: pass --stderr",
        );
    }
    cluster.expect("run wait fail", 10, "\nfailure: MAIN_FAILED, exit code 3\n  it broke\n");
    cluster.expect(
        "run wait fail -o json",
        10,
        "FAILED: exit code 3: it broke (attempt 1 on node jobmaster-",
    );
    cluster.expect("job status fail", 0, "\nexit: MAIN_FAILED, exit code 3\n  it broke\n");
    cluster.expect("run cancel fail", 4, "already FAILED");
    let progress = cluster.run(&cluster.submit_args("progress", "finish", &["--wait"], &[]));
    assert!(
        String::from_utf8_lossy(&progress.stderr).contains("\nattempt 1 started on node"),
        "{progress:?}"
    );
    assert!(progress.stdout.starts_with(b"FINISHED: attempt 1 on node jobmaster-"), "{progress:?}");

    // This job waits for a file that never appears, until it is cancelled.
    let never = cluster.path("never").display().to_string();
    let waiting = cluster.spawn(&cluster.submit_args("cancelled", "until", &["--wait"], &[&never]));
    let job = cluster.wait_for_job_state("cancelled", "RUNNING");
    cluster.expect(
        "run wait cancelled --timeout 200ms",
        3,
        "has not ended yet: check with metactl run status cancelled",
    );
    cluster.expect(&format!("job status {job}"), 0, "node: jobmaster-");
    cluster.expect("job list", 0, &job);
    cluster.expect(&format!("job cancel {job}"), 0, "is being cancelled");
    assert_exit("cancelled", &waiting.wait_with_output().unwrap(), 11, "jobState: CANCELED");
    cluster.expect("run wait cancelled", 11, "CANCELED");
    cluster.expect(&format!("job status {job}"), 0, "state: CANCELED");
    cluster.expect("run list", 0, &job);

    // Unknown runs, jobs and attempts exit with code 5.
    cluster.expect("run wait nosuch", 5, "there is no run nosuch");
    cluster.expect("job logs 00000000000000000000000000000001", 5, "there is no job");
    cluster.expect("job logs 00000000000000000000000000000001 -f", 5, "there is no job");
    cluster.expect("job cancel 00000000000000000000000000000001", 5, "there is no job 0000");
    cluster.expect(&format!("job logs {job} --attempt 9"), 5, "no attempt 9");
    cluster.expect(&format!("job logs {job} --attempt 9 -f"), 5, "no attempt 9");
}

fn a_deleted_run_stays_deleted(cluster: &ProcessCluster) {
    let wait = |trigger: &str| cluster.spawn(&["run".into(), "wait".into(), trigger.into()]);
    // Deleting a run in progress cancels its job. A waiting client is notified, although the run's record is gone.
    let submit = cluster.submit_args("stuck", "stuck", &[], &[]);
    assert_exit("submit", &cluster.run(&submit), 0, "stuck");
    let job = cluster.status("stuck")["job"].as_str().unwrap().to_owned();
    let waiting = wait("stuck");
    cluster.expect("--command-timeout 25s run delete stuck", 0, "");
    assert_exit("wait", &waiting.wait_with_output().unwrap(), 11, "DELETED");
    cluster.expect(&format!("job status {job}"), 0, "state: CANCELED");
    cluster.expect("run status stuck", 0, "status: DELETED");
    cluster.expect("run delete stuck", 0, "");
    assert_exit("submit", &cluster.run(&submit), 4, "deleted");
    cluster.expect("run delete nosuch", 5, "nosuch");

    // Deleting a completed run leaves its job running, and a waiting client keeps waiting for the job.
    let never = cluster.path("never").display().to_string();
    assert_exit("submit", &cluster.run(&cluster.submit_args("made", "until", &[], &[&never])), 0, "made");
    let job = cluster.wait_for_job_state("made", "RUNNING");
    cluster.wait_until_run_completes("made");
    let waiting = wait("made");
    cluster.expect("run delete made", 0, "");
    cluster.expect(&format!("job status {job}"), 0, "state: RUNNING");
    cluster.expect(&format!("job cancel {job}"), 0, "");
    assert_exit("wait", &waiting.wait_with_output().unwrap(), 11, "CANCELED");
}

fn a_job_does_not_inherit_the_flink_urls(cluster: &ProcessCluster) {
    assert_exit(
        "variable",
        &cluster.run(&cluster.submit_args("variable", "variable", &["--wait"], &[FLINK_URLS])),
        0,
        "FINISHED",
    );
    cluster.expect("run logs variable", 0, "unset");
}

/// The log has 6.9 MB, which is more than fits into one response of a node.
fn a_large_log_is_returned_completely(cluster: &ProcessCluster) {
    const LINES: u32 = 1_000_000;
    let words = cluster.submit_args("flood", "flood", &["--wait"], &[&LINES.to_string()]);
    assert_exit("flood", &cluster.run(&words), 0, "FINISHED");
    let expected_log: String = (1..=LINES).map(|line| format!("{line}\n")).collect();
    let job = cluster.status("flood")["job"].as_str().unwrap().to_owned();
    for words in [vec!["run", "logs", "flood"], vec!["job", "logs", &job], vec!["run", "logs", "flood", "-f"]]
    {
        let output = cluster.ctl.run(&words);
        assert_eq!(output.status.code(), Some(0));
        assert!(output.stdout == expected_log.as_bytes(), "{words:?}: {} bytes", output.stdout.len());
    }
}

fn a_local_class_path_file_is_deployed_as_a_package(cluster: &ProcessCluster) {
    let dep = cluster.path("Dep 1.jar");
    std::fs::write(&dep, "a JAR").unwrap();
    let dep = dep.display().to_string();
    let words = cluster.submit_args("dep", "class_path", &["-C", &dep, "--wait"], &[]);
    assert_exit("dep", &cluster.run(&words), 0, "Dep 1.jar is deployed as package cp-dep_1.jar.of-");
    let packages = cluster.status("dep")["packages"].clone();
    let package = packages[0].as_str().unwrap();
    let class_path = cluster.ctl.ok(&["run", "logs", "dep"]);
    let path = format!("/icp/{}/Dep 1.jar", package.replace(':', "/"));
    assert!(class_path.contains(&path), "{path} in {class_path}");
    // Repeating the submission is idempotent, and another run reuses the package.
    assert_exit("dep", &cluster.run(&words), 0, "FINISHED");
    assert_exit(
        "dep2",
        &cluster.run(&cluster.submit_args("dep2", "class_path", &["-C", &dep, "--wait"], &[])),
        0,
        "FINISHED",
    );
    assert_eq!(cluster.status("dep2")["packages"], packages);
    // Compare the lists as JSON, because the table has ages, which change.
    let list = || cluster.ctl.json(&["icp", "list", "cp-"]);
    let (before, table) = (list(), cluster.ctl.ok(&["icp", "list", "--all"]));
    assert_eq!(table.matches("cp-").count(), 1, "{table}");
    let private = table.lines().any(|row| row.starts_with("cp-") && row.contains(" private "));
    assert!(private, "the package must be private, so that it is removed when no job needs it: {table}");
    // If one file is missing, no other file is deployed.
    let other = cluster.path("other.jar");
    std::fs::write(&other, "another JAR").unwrap();
    let words = cluster.submit_args(
        "dep3",
        "class_path",
        &["-C", &other.display().to_string(), "-C", "./nosuch.jar"],
        &[],
    );
    assert_exit("dep3", &cluster.run(&words), 2, "there is no file ./nosuch.jar");
    assert_eq!(list(), before);
}

/// A job whose restart strategy is `none` is never moved, so the drain waits until the job ends.
fn a_drain_waits_for_running_jobs_and_blocks_new_ones(cluster: &ProcessCluster) {
    let never = cluster.path("never").display().to_string();
    submit_without_restarts(cluster, "stays", &never);
    let job = cluster.wait_for_job_state("stays", "RUNNING");
    let node = cluster.ctl.json(&["job", "status", &job])["node"].as_str().unwrap().to_owned();
    let drain = format!("node drain {node}");
    cluster.expect(
        &format!("{drain} --timeout 300ms"),
        3,
        &format!("1 job is left on {node}: {job}; the drain continues"),
    );
    assert_eq!(draining(cluster), [node.as_str()]);
    let waiting = cluster.spawn(&["node".into(), "drain".into(), node.clone()]);
    // New jobs go elsewhere.
    assert_exit(
        "elsewhere",
        &cluster.run(&cluster.submit_args("elsewhere", "finish", &["--wait"], &[])),
        0,
        "FINISHED",
    );
    let elsewhere = attempt_node(cluster, "elsewhere");
    assert_ne!(elsewhere, node);
    cluster.expect(&format!("job cancel {job}"), 0, "");
    assert_exit("drain", &waiting.wait_with_output().unwrap(), 0, &format!("{node} DRAINED"));
    cluster.expect(&drain, 0, "DRAINED");

    // With both nodes drained, a new job waits until the drains are cancelled.
    cluster.expect(&format!("node drain {elsewhere}"), 0, "DRAINED");
    let waits = cluster.spawn(&cluster.submit_args("waits", "finish", &["--wait"], &[]));
    eventually(TIMEOUT, "the run waits", || {
        let list = cluster.ctl.ok(&["run", "list"]);
        let row = list.lines().find(|row| row.starts_with("waits")).unwrap_or_default().to_owned();
        if row.contains("INITIALIZING") && !row.ends_with('-') { Ok(()) } else { Err(list) }
    });
    for node in [&node, &elsewhere] {
        cluster.expect(&format!("node drain {node} --cancel"), 0, &format!("{node} NOT DRAINED"));
    }
    assert_exit("waits", &waits.wait_with_output().unwrap(), 0, "FINISHED");
    assert!(draining(cluster).is_empty());
    cluster.expect(&format!("node drain {node} --cancel"), 0, "NOT DRAINED");

    cluster.expect("node drain nosuch", 5, "nosuch");
    cluster.expect("node drain nosuch --cancel", 5, "there is no node nosuch");
    cluster.expect("node drain dispatcher-1", 4, "a dispatcher without JobMasters");
    cluster.expect("node drain n1 --timeout soon", 2, "not a valid duration");
    cluster.expect("node drain", 2, "Usage");
}

/// Submits a job with the restart strategy `none`, which runs until `file` exists.
fn submit_without_restarts(cluster: &ProcessCluster, trigger: &str, file: &str) {
    let jar = binaries::root().join("examples/hello.jar");
    let rest = cluster.processes.rest(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let jar = rest.upload("hello.jar", std::fs::read(jar).unwrap()).await;
        let body = json!({ "jarId": jar, "triggerId": trigger, "programArgsList": ["until", file],
            "flinkConfiguration": { "restart-strategy": "none" } });
        let (status, response) = rest.post("/run-async", &body).await.unwrap();
        assert_eq!(status, 200, "{response}");
    });
}

/// Returns the names of the nodes that are marked as draining.
fn draining(cluster: &ProcessCluster) -> Vec<String> {
    let nodes = cluster.ctl.json(&["node", "list"]);
    let drained = nodes.as_array().unwrap().iter().filter(|node| node["draining"] == true);
    drained.map(|node| node["node"].as_str().unwrap().to_owned()).collect()
}

/// Returns the node of the first attempt in the record of a run's job.
fn attempt_node(cluster: &ProcessCluster, trigger: &str) -> String {
    let job = cluster.status(trigger)["job"].as_str().unwrap().to_owned();
    let record = cluster.ctl.ok(&["get", &format!("/job/{job}"), "--print-value-only"]);
    let record: Value = serde_json::from_str(&record).unwrap();
    record["attempts"][0]["owner"]["node"].as_str().unwrap().to_owned()
}

fn logs_are_followed_from_attempt_to_attempt(cluster: &ProcessCluster) {
    let file = cluster.path("last-words");
    let words = cluster.submit_args("followed", "until", &[], &[&file.display().to_string()]);
    assert_exit("submit", &cluster.run(&words), 0, "followed");
    let words: Vec<_> = ["run", "logs", "followed", "-f"].map(str::to_owned).into();
    let mut follower = cluster.spawn(&words);
    let mut lines = BufReader::new(follower.stdout.take().unwrap());
    assert_eq!(read_line(&mut lines), "attempt 1\n");
    let job = cluster.wait_for_job_state("followed", "RUNNING");
    cluster.processes.kill(cluster.ctl.json(&["job", "status", &job])["node"].as_str().unwrap());
    assert_eq!(read_line(&mut lines), "attempt 2\n");
    write_atomically(&file, "the end\n");
    let mut rest = String::new();
    lines.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "the end\n");
    let output = follower.wait_with_output().unwrap();
    assert_exit("logs -f", &output, 0, "attempt 2 is on node jobmaster-");
    cluster.expect("run logs followed --attempt 2 -f", 0, "attempt 2\nthe end\n");
    // The first attempt's log is on the killed node, and the error says that the node is down.
    cluster.expect("run logs followed --attempt 1", 3, "is not alive");
}
