//! Tests resources, time limits, quotas, secrets, deployments and schedules through `metactl`, on real processes.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::process::Output;

use raft_tests::RECOVERY;
use raft_tests::strike::{is_gone, processes_of, send};
use rustix::process::Signal;
use serde_json::json;
use testkit::{Cluster, ClusterOptions, Ctl, binaries, eventually};

/// Stands in for `java`, and runs the program's last argument as a shell script.
const JAVA: &str = r#"#!/bin/sh
[ "$1" != -version ] || { echo 'openjdk version "17.0.0"' >&2; exit; }
for script; do :; done
exec sh -c "$script"
"#;

struct Shared {
    cluster: Cluster,
    ctl: Ctl,
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl Shared {
    fn start(options: ClusterOptions) -> Self {
        let cluster = Cluster::start(&options.java(JAVA));
        Self { ctl: cluster.ctl(), cluster }
    }

    fn ok(&self, line: &str) -> String {
        self.ctl.ok(&line.split(' ').collect::<Vec<_>>())
    }

    /// Submits a run whose main() is a shell script.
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

    /// Waits until the command prints `expected`, and returns its output.
    #[track_caller]
    fn until(&self, line: &str, expected: &str) -> String {
        eventually(RECOVERY, &format!("{line} prints {expected}"), || {
            let printed = text(&self.ctl.run(&line.split(' ').collect::<Vec<_>>()));
            if printed.contains(expected) { Ok(printed) } else { Err(printed) }
        })
    }
}

#[test]
fn resources_are_reserved_and_limited() {
    let options = ClusterOptions::new(1, 1, 1).set("node.slots", "4").set("node.labels", "zone=b");
    let site = Shared::start(options.set("node.memory", "1280MiB").set("node.cpus", "4"));
    site.submit("first", "--memory 768MiB --cpus 1.5 --require zone=b --priority 70", "exec sleep 600");
    site.submit("second", "--memory 512MiB", "true");
    site.until("run status second", "the nodes are busy");
    let node = &site.ctl.json(&["node", "list", "--role", "jobmaster"])[0];
    assert_eq!((&node["memoryBytes"], &node["labels"]), (&json!(1 << 30), &json!({ "zone": "b" })));
    assert_eq!((&node["memoryBytesUsed"], &node["cpusUsed"]), (&json!(768 << 20), &json!(1.5)));
    site.until("node list", "1.5/4");

    site.ok("quota set --default --cpus 2");
    site.ok("run cancel second");
    site.submit("capped", "--cpus 1", "true");
    site.until("run status capped", "the quota of user admin is reached");
    site.until("quota list", "1.5/2");
    site.ok("quota delete --default");
    site.ok("run wait capped");
    let attempt = &site.ctl.json(&["run", "describe", "capped"])["history"]["attempts"][0];
    assert!(attempt["peak-memory-bytes"].as_u64() > Some(0) && attempt["cpu-time-ms"].is_u64(), "{attempt}");

    site.submit("greedy", "--memory 32MiB", "x=$(yes | head -c 200000000); sleep 600");
    site.until("run status greedy", "FAILED");
    site.until("run describe greedy", "memory limit");
}

#[test]
fn a_time_limit_stops_the_job_gracefully_also_after_a_failover() {
    let mut site = Shared::start(ClusterOptions::new(1, 1, 1));
    let script = "trap 'echo stopped; exit 0' TERM; echo up; sleep 600 & wait";
    site.submit("moved", "--time-limit 12s", script);
    site.until("run logs moved", "up");
    site.cluster.kill("jobmaster-1");
    site.cluster.restart("jobmaster-1");
    site.submit("short", "--time-limit 2s", script);
    for trigger in ["short", "moved"] {
        let waited = site.ctl.run(&["run", "wait", trigger, "--timeout", "90s"]);
        assert!(waited.status.code() == Some(10) && text(&waited).contains("time limit"), "{waited:?}");
    }
    site.until("run logs short", "stopped");
}

#[test]
fn each_attempt_gets_the_current_secret_and_no_file_keeps_it() {
    let options = ClusterOptions::new(1, 1, 1).set("node.reattach-timeout", "0s");
    let mut site = Shared::start(options);
    let script = r#"echo "[$DB] [$(cat db.txt)]" | tr a-z A-Z; [ "$JOB_ATTEMPT" != 1 ] || exec sleep 600"#;
    site.submit("t", "--secret-env DB=db --secret-file db.txt=db", script);
    site.until("run status t", "secret db does not exist");
    assert_eq!(site.put_secret("db", "\n").status.code(), Some(2));
    let misplaced = site.ctl.run(&["secret", "put", "db", "hunter-one"]);
    assert!(misplaced.status.code() == Some(2) && !text(&misplaced).contains("hunter"), "{misplaced:?}");
    assert!(site.put_secret("db", "hunter-one\n").status.success());
    site.until("run logs t", "[HUNTER-ONE] [HUNTER-ONE]");

    assert!(site.put_secret("db", "hunter-two").status.success());
    let keys = format!("--dir {}", site.cluster.path().join("secure").display());
    let old = site.ctl.json(&["secret", "list"])[0]["key-id"].as_str().unwrap().to_owned();
    site.until(&format!("secret key remove {old} {keys}"), "encrypts new values");
    site.ok(&format!("secret key add {keys}"));
    site.until("secret reencrypt", "encrypted 1 secret");
    site.ok(&format!("secret key remove {old} {keys}"));
    site.cluster.kill("jobmaster-1");
    site.cluster.restart("jobmaster-1");
    site.ok("run wait t");
    site.until("run logs t", "[HUNTER-TWO] [HUNTER-TWO]");
    assert!(!site.ok("doctor").contains("secret"));

    site.ok(&format!("snapshot save {}", site.cluster.path().join("snapshot").display()));
    eventually(RECOVERY, "no file has a value", || {
        let mut grep = std::process::Command::new("grep");
        let found = grep.args(["-rlaE", "hunter-(one|two)"]).arg(site.cluster.path()).output().unwrap();
        if found.stdout.is_empty() { Ok(()) } else { Err(text(&found)) }
    });

    let old = site.ctl.json(&["secret", "list"])[0]["key-id"].as_str().unwrap().to_owned();
    site.ok(&format!("secret key add {keys}"));
    site.ok(&format!("secret key remove {old} {keys}"));
    site.until("doctor", &format!("such as db: add key {old}"));
    site.until("secret reencrypt", "failed to decrypt secret db");
    site.ok("secret delete db");
}

#[test]
fn a_job_that_is_slow_to_stop_does_not_kill_another_when_their_node_restarts() {
    let options = ClusterOptions::new(1, 1, 1)
        .set("node.slots", "2")
        .set("job.cancel.grace", "60s")
        .set("jobmaster.stop-timeout", "1s");
    let mut site = Shared::start(options);
    site.submit("slow", "--priority 50", "trap 'echo stopping' TERM; echo up; while :; do sleep 1; done");
    site.submit("healthy", "--priority 50", "echo attempt $JOB_ATTEMPT; exec sleep 600");
    site.until("run logs slow", "up");
    site.until("run logs healthy", "attempt 1");
    site.ok("job cancel slow");
    site.until("run logs slow", "stopping");
    let job = site.ctl.json(&["run", "describe", "healthy"])["job"].as_str().unwrap().to_owned();
    let node = site.cluster.pids["jobmaster-1"];
    let [main] = processes_of(&job)[..] else { panic!("expected one process: {:?}", processes_of(&job)) };
    send(node, Signal::USR2);
    eventually(RECOVERY, "the node exits", || is_gone(node).then_some(()).ok_or(String::new()));
    site.cluster.restart("jobmaster-1");
    assert!(!is_gone(main));
}

#[test]
fn a_deployment_keeps_a_process_running_and_replaces_it() {
    let site = Shared::start(ClusterOptions::new(1, 2, 1));
    let (file, jar) = (site.cluster.path().join("service.yaml"), binaries::root().join("examples/hello.jar"));
    let apply = |site: &Shared, script: &str| {
        let run = json!({ "jar": jar, "args": [script] });
        fs::write(&file, format!("name: service\nhealthy-after: 1s\nrun: {run}\n")).unwrap();
        site.ctl.run(&["deployment", "apply", "--wait", "--timeout", "60s", "-f", file.to_str().unwrap()])
    };
    assert!(apply(&site, "echo one; exec sleep 600").status.success());
    site.cluster.kill("dispatcher-1");
    assert!(apply(&site, "echo two; exec sleep 600").status.success());
    let broken = apply(&site, "echo no luck >&2; exit 3");
    assert!(broken.status.code() == Some(10) && text(&broken).contains("no luck"), "{broken:?}");
    site.until("deployment list", "running");
    site.until("deployment logs service", "two");

    let job = site.ctl.json(&["deployment", "describe", "service"])["job"].as_str().unwrap().to_owned();
    site.ok(&format!("job cancel {job}"));
    site.until("run list --label generation=2", "service-5-");
    site.ok("deployment rollback service --wait --timeout 60s");
    site.until("deployment logs service", "one");
    site.ok("doctor");
    site.ok("deployment delete service");
    assert!(!site.ok("job list").contains("RUNNING"));
}

#[test]
fn a_schedule_starts_each_due_time_once_while_dispatchers_die_and_another_is_damaged() {
    let mut site = Shared::start(ClusterOptions::new(1, 2, 1));
    let (file, jar) = (site.cluster.path().join("tick.yaml"), binaries::root().join("examples/hello.jar"));
    site.ok("put /run-schedule/damaged {");
    let run = json!({ "jar": jar, "args": ["echo $JOB_SCHEDULE $JOB_SCHEDULED_TIME ${timestamp}"] });
    fs::write(
        &file,
        format!("name: tick\ncron: '@every 1s'\noverlap: allow\ncatch-up-runs: 100\nrun: {run}\n"),
    )
    .unwrap();
    site.ok(&format!("schedule apply -f {}", file.display()));
    for name in ["dispatcher-1", "dispatcher-2"] {
        site.cluster.kill(name);
        let now = records::time::rfc3339(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 1_000);
        site.until("run list --label schedule=tick", &now.replace(['-', ':'], ""));
        site.cluster.restart(name);
    }
    site.ok("schedule pause tick");

    let runs = site.ok("run list --label schedule=tick --limit 1000");
    let mut triggers: Vec<_> =
        runs.lines().filter_map(|line| line.split(' ').next().filter(|id| id.starts_with("tick-"))).collect();
    triggers.sort_unstable();
    site.until(&format!("run logs {}", triggers[0]), "tick 2");
    let output = site.ok(&format!("run logs {}", triggers[0]));
    let first: u64 = output.split_whitespace().last().unwrap().parse().unwrap();
    assert_eq!(output.trim(), format!("tick {} {first}", records::time::rfc3339(first * 1000)));
    let expected = (first..)
        .map(|second| format!("tick-{}", records::time::rfc3339(second * 1000).replace(['-', ':'], "")));
    assert_eq!(triggers, expected.take(triggers.len()).collect::<Vec<_>>());

    assert!(text(&site.ctl.run(&["doctor"])).contains("/run-schedule/damaged"));
    site.ok("schedule delete damaged");
    site.ok("doctor");
}
