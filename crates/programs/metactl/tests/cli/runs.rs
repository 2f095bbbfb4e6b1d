//! Tests the `run`, `job` and `node` commands on a cluster that runs jobs: the exit codes of `--wait`, complete and
//! followed logs, local files on the class path, and node drains.

use std::io::{BufReader, Read as _};
use std::path::Path;

use serde_json::{Value, json};
use testkit::{binaries, eventually};

use crate::exit;
use crate::process_cluster::{
    FakeJob, ProcessCluster, Submission, TIMEOUT, assert_exit, read_line, words, write_atomically,
};
use crate::user::User;

/// The environment variable with a node's Flink URLs, which may contain a password.
const FLINK_URLS: &str = "METASTORED_ENGINE_FLINK_REST";

/// The scenarios share one cluster. The test runs in its own process, so that the nodes inherit the variable
/// `FLINK_URLS`.
#[test]
fn runs_jobs_and_nodes_of_a_live_cluster() {
    // The parent process only checks the result of the child, which runs the rest of this function.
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
    let submission = |flag| Submission::new("expired", FakeJob::Finishes).flags(&[flag]);
    cluster.expect_submit(&submission("--wait"), exit::OK, "FINISHED");
    // Delete the job's record, as retention would.
    let job = cluster.wait_for_job_state("expired", "FINISHED");
    cluster.ctl.ok(&["del", &format!("/job/{job}")]);
    cluster.expect("run wait expired --timeout 10s", exit::NOT_FOUND, "no longer retained");
    // The run's record is still there, so a repeated submission is a replay, and has no job to wait for.
    for flag in ["--wait", "--follow"] {
        cluster.expect_submit(&submission(flag), exit::NOT_FOUND, "no longer retained");
    }
}

fn commands_work_with_only_a_dispatcher(cluster: &ProcessCluster) {
    let (user, dispatcher) = (User::new(), cluster.via_dispatcher());
    // The run `fail` is from `wait_exits_with_the_jobs_result`.
    user.expect(&format!("{dispatcher} run wait fail"), exit::JOB_FAILED, "it broke");
    let submission = Submission::new("rest", FakeJob::Finishes).program_arg("followed");
    user.expect(&format!("{dispatcher} {}", submission.words().join(" ")), exit::OK, "rest");
    user.expect(&format!("{dispatcher} run logs rest -f"), exit::OK, "followed");
    user.expect(&format!("{dispatcher} run wait rest"), exit::OK, "jobState: FINISHED");
    user.succeeds(&format!("{dispatcher} run delete rest"));
}

fn wait_exits_with_the_jobs_result(cluster: &ProcessCluster) {
    for (trigger, job, code, expected) in [
        ("finish", FakeJob::Finishes, exit::OK, "jobState: FINISHED"),
        ("fail", FakeJob::Fails, exit::JOB_FAILED, "jobState: FAILED"),
        ("throw", FakeJob::FailsBeforeCreation, exit::JOB_FAILED, "boom"),
    ] {
        // The job of `finish` prints this argument, which `run logs` shows below.
        let submission = Submission::new(trigger, job).flags(&["--wait"]).program_arg("a b");
        cluster.expect_submit(&submission, code, expected);
        // Repeating the submission does not run the job again. It reports the same result, and so does `run wait`.
        cluster.expect_submit(&submission, code, expected);
        cluster.expect(&format!("run wait {trigger}"), code, expected);
    }
    assert_eq!(cluster.ctl.ok(&["run", "logs", "finish"]), "a b");
    cluster.expect("run logs fail --stderr", exit::OK, "it broke");
    // The job of `fail` wrote nothing to stdout, and the 9 bytes of "it broke\n" to stderr.
    for flags in ["", " -f"] {
        cluster.expect(
            &format!("run logs fail{flags}"),
            exit::OK,
            "is empty, but stderr has 9 bytes: pass --stderr",
        );
    }
    cluster.expect("run wait fail", exit::JOB_FAILED, "\nfailure: MAIN_FAILED, exit code 3\n  it broke\n");
    cluster.expect(
        "run wait fail -o json",
        exit::JOB_FAILED,
        "FAILED: exit code 3: it broke (attempt 1 on node jobmaster-",
    );
    cluster.expect("job status fail", exit::OK, "\nexit: MAIN_FAILED, exit code 3\n  it broke\n");
    cluster.expect("run cancel fail", exit::CONFLICT, "already FAILED");
    let progress = cluster.run(&Submission::new("progress", FakeJob::Finishes).flags(&["--wait"]).words());
    assert!(
        String::from_utf8_lossy(&progress.stderr).contains("\nattempt 1 started on node"),
        "{progress:?}"
    );
    assert!(progress.stdout.starts_with(b"FINISHED: attempt 1 on node jobmaster-"), "{progress:?}");

    // This job waits for a file that never appears, until it is cancelled.
    let never = cluster.path("never");
    let submission = Submission::new("cancelled", FakeJob::WaitsFor(&never)).flags(&["--wait"]);
    let waiting = cluster.spawn(&submission.words());
    let job = cluster.wait_for_job_state("cancelled", "RUNNING");
    cluster.expect(
        "run wait cancelled --timeout 200ms",
        exit::UNAVAILABLE,
        "has not ended yet: check with metactl run status cancelled",
    );
    cluster.expect(&format!("job status {job}"), exit::OK, "node: jobmaster-");
    cluster.expect("job list", exit::OK, &job);
    cluster.expect(&format!("job cancel {job}"), exit::OK, "is being cancelled");
    assert_exit("cancelled", &waiting.wait_with_output().unwrap(), exit::JOB_CANCELLED, "jobState: CANCELED");
    cluster.expect("run wait cancelled", exit::JOB_CANCELLED, "CANCELED");
    cluster.expect(&format!("job status {job}"), exit::OK, "state: CANCELED");
    cluster.expect("run list", exit::OK, &job);

    // Unknown runs, jobs and attempts are reported as not found.
    cluster.expect("run wait nosuch", exit::NOT_FOUND, "there is no run nosuch");
    cluster.expect("job logs 00000000000000000000000000000001", exit::NOT_FOUND, "there is no job");
    cluster.expect("job logs 00000000000000000000000000000001 -f", exit::NOT_FOUND, "there is no job");
    cluster.expect("job cancel 00000000000000000000000000000001", exit::NOT_FOUND, "there is no job 0000");
    cluster.expect(&format!("job logs {job} --attempt 9"), exit::NOT_FOUND, "no attempt 9");
    cluster.expect(&format!("job logs {job} --attempt 9 -f"), exit::NOT_FOUND, "no attempt 9");
}

fn a_deleted_run_stays_deleted(cluster: &ProcessCluster) {
    let wait = |trigger: &str| cluster.spawn(&words(&format!("run wait {trigger}")));
    // Deleting a run in progress cancels its job. A waiting client is notified, although the run's record is gone.
    let submission = Submission::new("stuck", FakeJob::HangsBeforeCreation);
    cluster.expect_submit(&submission, exit::OK, "stuck");
    let job = cluster.status("stuck")["job"].as_str().unwrap().to_owned();
    let waiting = wait("stuck");
    cluster.expect("run delete stuck --keep-job", exit::CONFLICT, "deleting it cancels its job");
    cluster.succeeds("--command-timeout 25s run delete stuck");
    assert_exit("wait", &waiting.wait_with_output().unwrap(), exit::JOB_CANCELLED, "DELETED");
    cluster.expect(&format!("job status {job}"), exit::OK, "state: CANCELED");
    cluster.expect("run status stuck", exit::OK, "status: DELETED");
    // Deleting the run again succeeds, but its trigger id cannot be used again.
    cluster.succeeds("run delete stuck");
    cluster.expect_submit(&submission, exit::CONFLICT, "deleted");
    cluster.expect("run delete nosuch", exit::NOT_FOUND, "nosuch");

    // A run completes when its job is created. Deleting a completed run leaves its job running, which needs a flag. A
    // waiting client keeps waiting for the job.
    let never = cluster.path("never");
    cluster.expect_submit(&Submission::new("made", FakeJob::WaitsFor(&never)), exit::OK, "made");
    let job = cluster.wait_for_job_state("made", "RUNNING");
    cluster.wait_until_run_completes("made");
    let waiting = wait("made");
    cluster.expect("run delete made", exit::CONFLICT, "metactl run cancel made, or pass --keep-job");
    cluster.expect("run status made", exit::OK, "status: COMPLETED");
    for flag in ["--submitter", "--node"] {
        cluster.expect(&format!("run cancel --state RUNNING {flag}="), exit::USAGE, "it is empty");
    }
    cluster.succeeds("run delete made --keep-job");
    cluster.succeeds("run delete made");
    cluster.expect(&format!("job status {job}"), exit::OK, "state: RUNNING");
    cluster.succeeds(&format!("job cancel {job}"));
    assert_exit("wait", &waiting.wait_with_output().unwrap(), exit::JOB_CANCELLED, "CANCELED");
}

/// The nodes have the variable with an empty value. A job that inherited it would print an empty line instead of "unset".
fn a_job_does_not_inherit_the_flink_urls(cluster: &ProcessCluster) {
    let submission = Submission::new("variable", FakeJob::PrintsVariable(FLINK_URLS)).flags(&["--wait"]);
    cluster.expect_submit(&submission, exit::OK, "FINISHED");
    cluster.expect("run logs variable", exit::OK, "unset");
}

/// The log has 6.9 MB, which is more than fits into one response of a node.
fn a_large_log_is_returned_completely(cluster: &ProcessCluster) {
    const LINES: u32 = 1_000_000;
    let submission = Submission::new("flood", FakeJob::CountsTo(LINES)).flags(&["--wait"]);
    cluster.expect_submit(&submission, exit::OK, "FINISHED");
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
    let with_dep =
        |trigger| Submission::new(trigger, FakeJob::PrintsClassPath).flags(&["-C", &dep, "--wait"]);
    cluster.expect_submit(&with_dep("dep"), exit::OK, "Dep 1.jar is deployed as package cp-dep_1.jar.of-");
    let packages = cluster.status("dep")["packages"].clone();
    let package = packages[0].as_str().unwrap();
    let class_path = cluster.ctl.ok(&["run", "logs", "dep"]);
    let path = format!("/icp/{}/Dep 1.jar", package.replace(':', "/"));
    assert!(class_path.contains(&path), "{path} in {class_path}");
    // Repeating the submission is idempotent, and another run reuses the package.
    cluster.expect_submit(&with_dep("dep"), exit::OK, "FINISHED");
    cluster.expect_submit(&with_dep("dep2"), exit::OK, "FINISHED");
    assert_eq!(cluster.status("dep2")["packages"], packages);
    // Compare the lists as JSON, because the table has ages, which change.
    let list = || cluster.ctl.json(&["icp", "list", "cp-"]);
    let before = list();
    let table = cluster.ctl.ok(&["icp", "list", "--all"]);
    assert_eq!(table.matches("cp-").count(), 1, "{table}");
    let private = table.lines().any(|row| row.starts_with("cp-") && row.contains(" private "));
    assert!(private, "the package must be private, so that it is removed when no job needs it: {table}");
    // If one file is missing, no other file is deployed.
    let other = cluster.path("other.jar");
    std::fs::write(&other, "another JAR").unwrap();
    let with_missing_file = Submission::new("dep3", FakeJob::PrintsClassPath).flags(&[
        "-C",
        &other.display().to_string(),
        "-C",
        "./nosuch.jar",
    ]);
    cluster.expect_submit(&with_missing_file, exit::USAGE, "there is no file ./nosuch.jar");
    assert_eq!(list(), before);
}

/// A job whose restart strategy is `none` is never moved, so the drain waits until the job ends.
fn a_drain_waits_for_running_jobs_and_blocks_new_ones(cluster: &ProcessCluster) {
    let never = cluster.path("never");
    submit_without_restarts(cluster, "stays", &never);
    let job = cluster.wait_for_job_state("stays", "RUNNING");
    let node = cluster.ctl.json(&["job", "status", &job])["node"].as_str().unwrap().to_owned();
    let drain = format!("node drain {node}");
    cluster.expect(
        &format!("{drain} --timeout 300ms"),
        exit::UNAVAILABLE,
        &format!("1 job is left on {node}: {job}; the drain continues"),
    );
    assert_eq!(draining(cluster), [node.as_str()]);
    let waiting = cluster.spawn(&words(&drain));
    // New jobs go elsewhere.
    cluster.expect_submit(
        &Submission::new("elsewhere", FakeJob::Finishes).flags(&["--wait"]),
        exit::OK,
        "FINISHED",
    );
    let elsewhere = attempt_node(cluster, "elsewhere");
    assert_ne!(elsewhere, node);
    cluster.succeeds(&format!("job cancel {job}"));
    assert_exit("drain", &waiting.wait_with_output().unwrap(), exit::OK, &format!("{node} DRAINED"));
    cluster.expect(&drain, exit::OK, "DRAINED");

    // With both nodes drained, a new job waits until the drains are cancelled.
    cluster.expect(&format!("node drain {elsewhere}"), exit::OK, "DRAINED");
    let waits = cluster.spawn(&Submission::new("waits", FakeJob::Finishes).flags(&["--wait"]).words());
    eventually(TIMEOUT, "the run waits", || {
        let list = cluster.ctl.ok(&["run", "list"]);
        let row = list.lines().find(|row| row.starts_with("waits")).unwrap_or_default().to_owned();
        // The last column has the reason for the wait, or `-`.
        let has_reason = !row.ends_with('-');
        if row.contains("INITIALIZING") && has_reason { Ok(()) } else { Err(list) }
    });
    for node in [&node, &elsewhere] {
        cluster.expect(&format!("node drain {node} --cancel"), exit::OK, &format!("{node} NOT DRAINED"));
    }
    assert_exit("waits", &waits.wait_with_output().unwrap(), exit::OK, "FINISHED");
    assert!(draining(cluster).is_empty());
    cluster.expect(&format!("node drain {node} --cancel"), exit::OK, "NOT DRAINED");

    cluster.expect("node drain nosuch", exit::NOT_FOUND, "nosuch");
    cluster.expect("node drain nosuch --cancel", exit::NOT_FOUND, "there is no node nosuch");
    cluster.expect("node drain dispatcher-1", exit::CONFLICT, "a dispatcher without JobMasters");
    cluster.expect("node drain n1 --timeout soon", exit::USAGE, "not a valid duration");
    cluster.expect("node drain", exit::USAGE, "Usage");
}

/// Submits a job with the restart strategy `none`, which runs until `file` exists.
fn submit_without_restarts(cluster: &ProcessCluster, trigger: &str, file: &Path) {
    let jar = binaries::root().join("examples/hello.jar");
    let rest = cluster.processes.rest(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let jar = rest.upload("hello.jar", std::fs::read(jar).unwrap()).await;
        let body = json!({ "jarId": jar, "triggerId": trigger, "programArgsList": FakeJob::WaitsFor(file).args(),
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
    cluster.expect_submit(&Submission::new("followed", FakeJob::WaitsFor(&file)), exit::OK, "followed");
    let mut follower = cluster.spawn(&words("run logs followed -f"));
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
    assert_exit("logs -f", &output, exit::OK, "attempt 2 is on node jobmaster-");
    cluster.expect("run logs followed --attempt 2 -f", exit::OK, "attempt 2\nthe end\n");
    // The first attempt's log is on the killed node, and the error says that the node is down.
    cluster.expect("run logs followed --attempt 1", exit::UNAVAILABLE, "is not alive");
}

#[test]
fn a_run_that_fails_before_it_is_created_gets_its_retries_and_then_fails() {
    let cluster = ProcessCluster::start();
    let submission = Submission::new("t", FakeJob::FailsBeforeCreation)
        .flags(&["--wait", "-Drestart-strategy.type=fixed-delay"])
        .flags(&["-Drestart-strategy.fixed-delay.attempts=2", "-Drestart-strategy.fixed-delay.delay=10ms"]);
    cluster.expect_submit(&submission, exit::JOB_FAILED, "attempt: 3");
    cluster.expect("run status t", exit::OK, "boom");
}
