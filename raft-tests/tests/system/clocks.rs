//! Tests a real cluster whose processes each have their own wall clock, through `raft-tests/shift-clock.c`. The long form
//! is `cargo xtask conformance flink-clocks`.

use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::Value;
use tempfile::TempDir;
use testkit::{Cluster, ClusterOptions, binaries, eventually, sandbox};

const NAMES: [&str; 7] =
    ["replica-1", "replica-2", "replica-3", "dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2"];
/// Stands in for `java`. A job sleeps for the seconds of its last argument.
const JAVA: &str =
    "#!/bin/sh\n[ \"$1\" != -version ] || exit 0\nfor seconds; do :; done\nexec sleep \"$seconds\"\n";
const DAY: i64 = 86_400;
const WITHIN: Duration = Duration::from_secs(60);

struct Site {
    cluster: Cluster,
    /// Has the library, each process's offset, and a `metastored` that loads both.
    directory: TempDir,
}

impl Site {
    fn start() -> Self {
        let directory = sandbox::readable_directory();
        let (path, source) = (directory.path(), binaries::root().join("raft-tests/shift-clock.c"));
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o"]).arg(path.join("shift-clock.so")).arg(source).arg("-ldl");
        assert!(compile.status().unwrap().success());
        // A process's config is NAME.toml, and is its third argument.
        let script = format!(
            "#!/bin/sh\nfile={0}/$(basename \"$3\" .toml)\n\
             [ ! -f \"$file\" ] || export LD_PRELOAD={0}/shift-clock.so SHIFT_CLOCK_FILE=$file\nexec {1} \"$@\"\n",
            path.display(),
            binaries::path("metastored").display()
        );
        sandbox::write_program(&path.join("metastored"), &script);
        std::os::unix::fs::symlink(binaries::path("metactl"), path.join("metactl")).unwrap();
        NAMES.iter().for_each(|name| std::fs::write(path.join(name), [0; 16]).unwrap());
        let cluster = Cluster::start_from(path, &ClusterOptions::new(3, 2, 2).java(JAVA));
        Self { cluster, directory }
    }

    fn shift(&self, names: &[&str], seconds: i64) {
        for name in names {
            let file = std::fs::File::options().write(true).open(self.directory.path().join(name)).unwrap();
            file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
        }
    }

    fn json(&self, line: &str) -> Value {
        self.cluster.ctl().json(&Vec::from_iter(line.split(' ')))
    }

    fn apply(&self, kind: &str, settings: &str, seconds: u32) {
        let (file, jar) =
            (self.directory.path().join("file.yaml"), binaries::root().join("examples/hello.jar"));
        std::fs::write(&file, format!("{settings}\nrun: {{jar: {}, args: [{seconds}]}}\n", jar.display()))
            .unwrap();
        self.cluster.ctl().ok(&[kind, "apply", "-f", file.to_str().unwrap()]);
    }

    /// Waits until `cluster status` names exactly these processes for their clocks.
    fn until_named(&self, expected: &[&str]) {
        eventually(WITHIN, "the wrong clocks are named", || {
            let status = self.json("cluster status");
            let reasons =
                status["reasons"].as_array().unwrap().iter().filter(|it| it["kind"] == "wrong-clock");
            let named: Vec<_> =
                reasons.map(|reason| reason["subject"].as_str().unwrap_or("no majority")).collect();
            if named == expected { Ok(()) } else { Err(format!("{named:?}")) }
        });
    }

    /// Returns the due times of the schedule's recent runs, in Unix seconds.
    fn due_times(&self) -> Vec<i64> {
        let history = self.json("schedule describe tick")["history"].as_array().unwrap().clone();
        let runs = history.iter().filter(|entry| entry["trigger-id"].is_string());
        runs.map(|entry| entry["due"].as_i64().unwrap() / 1000).collect()
    }

    fn until_run_between(&self, first: i64, last: i64) {
        eventually(WITHIN, "the schedule starts a run", || {
            let due_times = self.due_times();
            due_times
                .iter()
                .any(|due| (first..last).contains(due))
                .then_some(())
                .ok_or(format!("{due_times:?}"))
        });
    }
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed()
}

#[test]
fn wrong_clocks_are_named_and_outvoted_and_a_step_of_all_clocks_ends_no_timeout() {
    let mut site = Site::start();
    site.apply("schedule", "name: tick\ncron: '@every 5s'\noverlap: allow", 0);
    site.apply("deployment", "name: service\nhealthy-after: 1h\nhealth-timeout: 1h", 86_400);
    let jar = binaries::root().join("examples/hello.jar");
    let submit = |site: &Site, name: &str, limit: &str| {
        let line = format!("run submit --trigger-id {name} --time-limit {limit} {} 86400", jar.display());
        site.json(&line);
    };
    submit(&site, "limited", "1h");

    site.shift(&["replica-2", "dispatcher-2"], DAY);
    site.shift(&["jobmaster-1"], -600);
    site.cluster.kill("dispatcher-2");
    site.cluster.restart("dispatcher-2");
    site.cluster.kill_leader();
    let down: Vec<_> = site.json("cluster status")["replicas"].as_array().unwrap().clone();
    let down = down.iter().find(|replica| replica["state"] == "unreachable").unwrap();
    site.cluster.restart(down["name"].as_str().unwrap());
    site.until_named(&["replica-2", "dispatcher-2", "jobmaster-1"]);
    site.until_run_between(now(), i64::MAX);
    assert!(site.due_times().iter().all(|due| *due <= now()), "no run has started early");

    let submitted = Instant::now();
    submit(&site, "short", "6s");
    site.shift(&NAMES, DAY);
    site.until_run_between(now() + DAY - 60, i64::MAX);
    let warnings = site.json("doctor")["warnings"].to_string();
    assert!(warnings.contains("the clock of this machine is 1d behind"), "{warnings}");
    site.shift(&NAMES, 0);
    site.until_run_between(now(), now() + 60);
    site.until_named(&[]);

    let state = |name: &str| site.cluster.ctl().ok(&["run", "describe", name]);
    eventually(WITHIN, "the time limit ends the job", || {
        Some(state("short")).filter(|page| page.contains("time limit of 6s")).ok_or(String::new())
    });
    assert!(submitted.elapsed() >= Duration::from_secs(6));
    assert!(state("limited").contains("RUNNING: attempt 1"), "{}", state("limited"));
    let events = site.cluster.ctl().ok(&["deployment", "describe", "service"]);
    assert!(
        !events.contains("is healthy") && !events.contains("FAILED") && !events.contains("has failed"),
        "{events}"
    );
}
