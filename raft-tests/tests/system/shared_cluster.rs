//! Tests resources, time limits, quotas, secrets, deployments and schedules through `metactl`, on real processes.
//! `ClusterOptions::new` takes the numbers of replicas, dispatchers and jobmasters (nodes).

use std::fs;
use std::io::{Seek as _, Write as _};
use std::process::Output;

use raft_tests::RECOVERY;
use raft_tests::process_faults::{is_gone, processes_of, send};
use rustix::process::Signal;
use serde_json::json;
use testkit::{Cluster, ClusterOptions, Ctl, binaries, eventually};

/// Stands in for `java`, and runs the program's last argument as a shell script.
const JAVA: &str = r#"#!/bin/sh
[ "$1" != -version ] || { echo 'openjdk version "17.0.0"' >&2; exit; }
for script; do :; done # Leaves the last argument in $script.
exec sh -c "$script"
"#;
const EXIT_USAGE: i32 = 2;
const EXIT_JOB_FAILED: i32 = 10;

struct TestEnv {
    cluster: Cluster,
    ctl: Ctl,
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl TestEnv {
    fn start(options: ClusterOptions) -> Self {
        let cluster = Cluster::start(&options.java(JAVA));
        Self { ctl: cluster.ctl(), cluster }
    }

    fn ok(&self, command: &str) -> String {
        self.ctl.ok(&command.split(' ').collect::<Vec<_>>())
    }

    /// Submits a run whose main() is a shell script. Later commands refer to the run by `trigger`.
    fn submit(&self, trigger: &str, flags: &str, script: &str) {
        let jar = binaries::root().join("examples/hello.jar");
        let mut args = vec!["run", "submit", "--trigger-id", trigger];
        args.extend(flags.split(' ').chain([jar.to_str().unwrap(), script]));
        self.ctl.ok(&args);
    }

    fn put_secret(&self, name: &str, value: &str) -> Output {
        let mut input = tempfile::tempfile().unwrap();
        input.write_all(value.as_bytes()).and_then(|()| input.rewind()).unwrap();
        self.ctl.command(&["secret", "put", name]).stdin(input).output().unwrap()
    }

    /// Repeats the command until its stdout or stderr contains `expected`, and returns both. The command may fail.
    #[track_caller]
    fn wait_for(&self, command: &str, expected: &str) -> String {
        eventually(RECOVERY, &format!("{command} prints {expected}"), || {
            let printed = output_text(&self.ctl.run(&command.split(' ').collect::<Vec<_>>()));
            if printed.contains(expected) { Ok(printed) } else { Err(printed) }
        })
    }
}

#[test]
fn runs_wait_for_free_resources_and_quota_and_fail_above_their_memory_limit() {
    let options = ClusterOptions::new(1, 1, 1).set("node.slots", "4").set("node.labels", "zone=b");
    // Runs can reserve 1 GiB: `node.memory` less the 256 MiB of `node.reserve.memory`.
    let env = TestEnv::start(options.set("node.memory", "1280MiB").set("node.cpus", "4"));
    env.submit("first", "--memory 768MiB --cpus 1.5 --require zone=b --priority 70", "exec sleep 600");
    env.submit("second", "--memory 512MiB", "true");
    env.wait_for("run status second", "the nodes are busy");
    let node = &env.ctl.json(&["node", "list", "--role", "jobmaster"])[0];
    assert_eq!((&node["memoryBytes"], &node["labels"]), (&json!(1 << 30), &json!({ "zone": "b" })));
    assert_eq!((&node["memoryBytesUsed"], &node["cpusUsed"]), (&json!(768 << 20), &json!(1.5)));
    env.wait_for("node list", "1.5/4"); // CPUs reserved / total.

    env.ok("quota set --default --cpus 2");
    env.ok("run cancel second");
    env.submit("capped", "--cpus 1", "true");
    env.wait_for("run status capped", "the quota of user admin is reached");
    env.wait_for("quota list", "1.5/2");
    env.ok("quota delete --default");
    env.ok("run wait capped");
    let attempt = &env.ctl.json(&["run", "describe", "capped"])["history"]["attempts"][0];
    assert!(attempt["peak-memory-bytes"].as_u64() > Some(0) && attempt["cpu-time-ms"].is_u64(), "{attempt}");

    env.submit("greedy", "--memory 32MiB", "x=$(yes | head -c 200000000); sleep 600");
    env.wait_for("run status greedy", "FAILED");
    env.wait_for("run describe greedy", "memory limit");
}

#[test]
fn a_time_limit_stops_the_job_gracefully_also_after_a_failover() {
    let mut env = TestEnv::start(ClusterOptions::new(1, 1, 1));
    let script = "trap 'echo stopped; exit 0' TERM; echo up; sleep 600 & wait";
    env.submit("moved", "--time-limit 12s", script); // Is running when its node crashes.
    env.wait_for("run logs moved", "up");
    env.cluster.kill("jobmaster-1");
    env.cluster.restart("jobmaster-1");
    env.submit("short", "--time-limit 2s", script);
    for trigger in ["short", "moved"] {
        let waited = env.ctl.run(&["run", "wait", trigger, "--timeout", "90s"]);
        assert!(
            waited.status.code() == Some(EXIT_JOB_FAILED) && output_text(&waited).contains("time limit"),
            "{waited:?}"
        );
    }
    env.wait_for("run logs short", "stopped");
}

#[test]
fn each_attempt_gets_the_current_secret_and_no_file_keeps_it() {
    let options = ClusterOptions::new(1, 1, 1).set("node.reattach-timeout", "0s"); // Jobs die with the node.
    let mut env = TestEnv::start(options);
    // Prints the secret in upper case, so that the search for leaks below skips the job's log. Only attempt 1 keeps running.
    let script = r#"echo "[$DB] [$(cat db.txt)]" | tr a-z A-Z; [ "$JOB_ATTEMPT" != 1 ] || exec sleep 600"#;
    env.submit("t", "--secret-env DB=db --secret-file db.txt=db", script);
    env.wait_for("run status t", "secret db does not exist");
    // An empty value is rejected. So is a value on the command line, and the error does not repeat it.
    assert_eq!(env.put_secret("db", "\n").status.code(), Some(EXIT_USAGE));
    let value_as_argument = env.ctl.run(&["secret", "put", "db", "hunter-one"]);
    assert!(
        value_as_argument.status.code() == Some(EXIT_USAGE)
            && !output_text(&value_as_argument).contains("hunter"),
        "{value_as_argument:?}"
    );
    assert!(env.put_secret("db", "hunter-one\n").status.success());
    env.wait_for("run logs t", "[HUNTER-ONE] [HUNTER-ONE]");

    // Change the value, rotate the encryption key, and crash the node. Attempt 2 must get the new value.
    assert!(env.put_secret("db", "hunter-two").status.success());
    let dir_flag = format!("--dir {}", env.cluster.path().join("secure").display());
    let old_key_id = env.ctl.json(&["secret", "list"])[0]["key-id"].as_str().unwrap().to_owned();
    env.wait_for(&format!("secret key remove {old_key_id} {dir_flag}"), "encrypts new values"); // Rejected.
    env.ok(&format!("secret key add {dir_flag}"));
    env.wait_for("secret reencrypt", "encrypted 1 secret");
    env.ok(&format!("secret key remove {old_key_id} {dir_flag}"));
    env.cluster.kill("jobmaster-1");
    env.cluster.restart("jobmaster-1");
    env.ok("run wait t");
    env.wait_for("run logs t", "[HUNTER-TWO] [HUNTER-TWO]");
    assert!(!env.ok("doctor").contains("secret")); // The health check reports no problem with secrets.

    env.ok(&format!("snapshot save {}", env.cluster.path().join("snapshot").display()));
    eventually(RECOVERY, "no file contains the secret in plaintext", || {
        let mut grep = std::process::Command::new("grep");
        let found = grep.args(["-rlaE", "hunter-(one|two)"]).arg(env.cluster.path()).output().unwrap();
        if found.stdout.is_empty() { Ok(()) } else { Err(output_text(&found)) }
    });

    // Rotate the key without `secret reencrypt`, so that the secret can no longer be decrypted.
    let old_key_id = env.ctl.json(&["secret", "list"])[0]["key-id"].as_str().unwrap().to_owned();
    env.ok(&format!("secret key add {dir_flag}"));
    env.ok(&format!("secret key remove {old_key_id} {dir_flag}"));
    env.wait_for("doctor", &format!("such as db: add key {old_key_id}"));
    env.wait_for("secret reencrypt", "failed to decrypt secret db");
    env.ok("secret delete db");
}

#[test]
fn a_job_that_is_slow_to_stop_does_not_kill_another_when_their_node_restarts() {
    let options = ClusterOptions::new(1, 1, 1)
        .set("node.slots", "2")
        .set("job.cancel.grace", "60s")
        .set("jobmaster.stop-timeout", "1s");
    let mut env = TestEnv::start(options);
    env.submit("slow", "--priority 50", "trap 'echo stopping' TERM; echo up; while :; do sleep 1; done");
    env.submit("healthy", "--priority 50", "echo attempt $JOB_ATTEMPT; exec sleep 600");
    env.wait_for("run logs slow", "up");
    env.wait_for("run logs healthy", "attempt 1");
    env.ok("job cancel slow");
    env.wait_for("run logs slow", "stopping");
    let job = env.ctl.json(&["run", "describe", "healthy"])["job"].as_str().unwrap().to_owned();
    let node = env.cluster.pids["jobmaster-1"];
    let [main] = processes_of(&job)[..] else { panic!("expected one process: {:?}", processes_of(&job)) };
    send(node, Signal::USR2); // Requests a graceful restart, during which jobs keep running.
    eventually(RECOVERY, "the node exits", || is_gone(node).then_some(()).ok_or(String::new()));
    env.cluster.restart("jobmaster-1");
    assert!(!is_gone(main)); // The healthy job's process has survived.
}

#[test]
fn a_deployment_upgrades_rolls_back_and_replaces_a_cancelled_job() {
    let env = TestEnv::start(ClusterOptions::new(1, 2, 1));
    let (file, jar) = (env.cluster.path().join("service.yaml"), binaries::root().join("examples/hello.jar"));
    let apply = |env: &TestEnv, script: &str| {
        let run = json!({ "jar": jar, "args": [script] });
        fs::write(&file, format!("name: service\nhealthy-after: 1s\nrun: {run}\n")).unwrap();
        env.ctl.run(&["deployment", "apply", "--wait", "--timeout", "60s", "-f", file.to_str().unwrap()])
    };
    assert!(apply(&env, "echo one; exec sleep 600").status.success());
    env.cluster.kill("dispatcher-1");
    assert!(apply(&env, "echo two; exec sleep 600").status.success());
    let broken = apply(&env, "echo no luck >&2; exit 3");
    assert!(
        broken.status.code() == Some(EXIT_JOB_FAILED) && output_text(&broken).contains("no luck"),
        "{broken:?}"
    );
    env.wait_for("deployment list", "running");
    env.wait_for("deployment logs service", "two"); // The failed upgrade was rolled back.

    let job = env.ctl.json(&["deployment", "describe", "service"])["job"].as_str().unwrap().to_owned();
    env.ok(&format!("job cancel {job}"));
    // Run 3 was the broken one, and run 4 restored generation (version) 2. Run 5 must replace the cancelled job.
    env.wait_for("run list --label generation=2", "service-5-");
    env.ok("deployment rollback service --wait --timeout 60s");
    env.wait_for("deployment logs service", "one");
    env.ok("doctor");
    env.ok("deployment delete service");
    assert!(!env.ok("job list").contains("RUNNING"));
}

#[test]
fn a_schedule_fires_once_per_due_time_despite_killed_dispatchers_and_a_corrupt_schedule() {
    let mut env = TestEnv::start(ClusterOptions::new(1, 2, 1));
    let (file, jar) = (env.cluster.path().join("tick.yaml"), binaries::root().join("examples/hello.jar"));
    env.ok("put /run-schedule/damaged {"); // The value is invalid JSON.
    let run = json!({ "jar": jar, "args": ["echo $JOB_SCHEDULE $JOB_SCHEDULED_TIME ${timestamp}"] });
    fs::write(
        &file,
        format!("name: tick\ncron: '@every 1s'\noverlap: allow\ncatch-up-runs: 100\nrun: {run}\n"),
    )
    .unwrap();
    env.ok(&format!("schedule apply -f {}", file.display()));
    for name in ["dispatcher-1", "dispatcher-2"] {
        env.cluster.kill(name);
        let next_second =
            records::time::rfc3339(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 1_000);
        env.wait_for("run list --label schedule=tick", &next_second.replace(['-', ':'], ""));
        env.cluster.restart(name);
    }
    env.ok("schedule pause tick");

    let runs = env.ok("run list --label schedule=tick --limit 1000");
    let mut triggers: Vec<_> =
        runs.lines().filter_map(|line| line.split(' ').next().filter(|id| id.starts_with("tick-"))).collect();
    triggers.sort_unstable();
    // The job prints "tick 20YY-MM-DDT... UNIX_SECONDS".
    env.wait_for(&format!("run logs {}", triggers[0]), "tick 2");
    let output = env.ok(&format!("run logs {}", triggers[0]));
    let first_second: u64 = output.split_whitespace().last().unwrap().parse().unwrap();
    assert_eq!(output.trim(), format!("tick {} {first_second}", records::time::rfc3339(first_second * 1000)));
    let expected = (first_second..) // One run for each second, without gaps or duplicates.
        .map(|second| format!("tick-{}", records::time::rfc3339(second * 1000).replace(['-', ':'], "")));
    assert_eq!(triggers, expected.take(triggers.len()).collect::<Vec<_>>());

    assert!(output_text(&env.ctl.run(&["doctor"])).contains("/run-schedule/damaged"));
    env.ok("schedule delete damaged");
    env.ok("doctor");
}
