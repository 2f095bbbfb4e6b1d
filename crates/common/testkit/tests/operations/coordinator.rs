//! Tests leader election and fencing in `examples/coordinator.py`. The example runs as a store user of a secured
//! cluster, whose Raft leader is killed during the test.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use testkit::{Cluster, ClusterOptions, binaries, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A running `coordinator.py`, and the file with its stdout. Dropping it kills the process.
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

    /// Waits for a line with `event`, and returns its last word: the epoch, which is the fencing token.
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
    let (replicas, dispatchers, nodes) = (3, 1, 0);
    let cluster = Cluster::start(&ClusterOptions::new(replicas, dispatchers, nodes));
    let ctl = |line: &str| cluster.ctl().ok(&line.split(' ').collect::<Vec<_>>());
    // Enable store authentication, with a user `shop` that may use only the prefix `shop/`.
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

    // The first coordinator is elected and then paused, so the second takes over with a higher epoch. The store's
    // Raft leader is killed in between, so the takeover must also survive a failover of the store.
    let first = Coordinator::start(&cluster, "a");
    let epoch = first.epoch_of("elected");
    first.signal("STOP");
    cluster.kill_leader();
    let second = Coordinator::start(&cluster, "b");
    assert!(second.epoch_of("elected") > epoch);
    // An elected coordinator writes "by NAME" to this key every second.
    let plan = || ctl("--command-timeout 30s get shop/plan --print-value-only");
    eventually(TIMEOUT, "the successor's write", || if plan() == "by b" { Ok(()) } else { Err(plan()) });

    // Resume the first coordinator, whose write must be rejected. The second is paused, because its next write would
    // otherwise overwrite a stale one and hide it.
    second.signal("STOP");
    first.signal("CONT");
    assert_eq!(first.epoch_of("fenced"), epoch);
    assert_eq!(plan(), "by b");
}
