//! Runs `examples/coordinator.py` as a store user of a secured cluster that loses its leader.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use testkit::{Cluster, ClusterOptions, binaries, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Coordinator {
    process: Child,
    output: PathBuf,
}

impl Coordinator {
    fn start(cluster: &Cluster, name: &str) -> Self {
        let output = cluster.path().join(format!("{name}.out"));
        let mut command = Command::new("python3");
        command.arg(binaries::root().join("examples/coordinator.py")).arg(name);
        command.args(["--endpoints", &cluster.endpoints.join(",")]);
        command.args(["--cacert", "ca.crt", "--cert", "users/shop/tls.crt", "--key", "users/shop/tls.key"]);
        command.current_dir(cluster.path().join("secure")).stdout(File::create(&output).unwrap());
        Self { process: command.spawn().unwrap(), output }
    }

    /// Waits for a line with `event`, and returns its epoch.
    fn epoch_of(&self, event: &str) -> u64 {
        eventually(TIMEOUT, event, || {
            let output = fs::read_to_string(&self.output).unwrap();
            let line = output.lines().find(|line| line.contains(event));
            line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).ok_or(output)
        })
    }

    fn signal(&self, signal: &str) {
        let kill = format!("kill -{signal} {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_paused_coordinator_is_replaced_and_fenced() {
    if testkit::lacks_program("python3") {
        return;
    }
    let cluster = Cluster::start(&ClusterOptions::new(3, 1, 0));
    let ctl = |line: &str| cluster.ctl().ok(&line.split(' ').collect::<Vec<_>>());
    for line in [
        "user add root --no-password",
        "user grant-role root root",
        "role add shop",
        "role grant-permission shop readwrite shop/ --prefix",
        "user add shop --no-password",
        "user grant-role shop shop",
        "auth enable",
    ] {
        ctl(line);
    }
    let directory = cluster.path().join("secure");
    let issue =
        ["cluster", "cert", "issue", "shop", "--role", "store-user", "--dir", directory.to_str().unwrap()];
    cluster.ctl().ok(&issue);

    let first = Coordinator::start(&cluster, "a");
    let epoch = first.epoch_of("elected");
    first.signal("STOP");
    cluster.kill_leader();
    let second = Coordinator::start(&cluster, "b");
    assert!(second.epoch_of("elected") > epoch);
    let plan = || ctl("--command-timeout 30s get shop/plan --print-value-only");
    eventually(TIMEOUT, "the successor's write", || if plan() == "by b" { Ok(()) } else { Err(plan()) });

    // Otherwise its next write would hide one of its predecessor.
    second.signal("STOP");
    first.signal("CONT");
    assert_eq!(first.epoch_of("fenced"), epoch);
    assert_eq!(plan(), "by b");
}
