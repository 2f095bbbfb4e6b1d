//! Runs the cluster that the monitoring checks scrape: `deploy/local-cluster.sh` on loopback, and `metactl backup schedule`.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::Context as _;

use crate::tools;

/// Every job fails at once and needs no Java. The quota is quick to fill, and a lease is quick to expire.
const SETTINGS: [&str; 5] = [
    "engine.process.java=/bin/false",
    "quota=1MiB",
    "node.lease=4s",
    "node.keep-alive=500ms",
    "node.lease.margin=1s",
];

/// A running cluster. Its processes are killed when it is dropped.
pub struct Cluster {
    binaries: PathBuf,
    pub dir: PathBuf,
    /// The `KEY=VALUE` lines in which the script describes the cluster.
    description: String,
    /// The backup schedule and the address of its metrics.
    schedule: Option<(Child, String)>,
}

impl Cluster {
    /// Starts a cluster in `dir`. `flags` are those of `local-cluster.sh start`.
    pub fn start(binaries: &Path, dir: PathBuf, flags: &str) -> anyhow::Result<Self> {
        let mut cluster =
            Self { binaries: binaries.to_owned(), dir, description: String::new(), schedule: None };
        let mut start = cluster.script(&["start"]);
        start.args(flags.split(' ')).args(SETTINGS.iter().flat_map(|setting| ["--set", setting]));
        cluster.description = tools::output(&mut start)?;
        Ok(cluster)
    }

    /// Starts the backup schedule, or restarts it on the same address with other `flags`.
    pub fn schedule_backups(&mut self, flags: &str) -> anyhow::Result<()> {
        let address = match self.kill_schedule() {
            Some(address) => address,
            None => TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string(),
        };
        let log = File::create(self.dir.join("backup.log"))?;
        let mut schedule = self.metactl(&format!("backup schedule --listen-metrics {address} {flags}"));
        schedule.arg(self.dir.join("backups")).stdout(log.try_clone()?).stderr(log);
        self.schedule = Some((schedule.spawn()?, address));
        Ok(())
    }

    fn kill_schedule(&mut self) -> Option<String> {
        let (mut schedule, address) = self.schedule.take()?;
        // Both fail only if it has ended already.
        let _ = schedule.kill();
        let _ = schedule.wait();
        Some(address)
    }

    /// Returns the `HOST:PORT` of the backup schedule's metrics, if it runs.
    pub fn backup_address(&self) -> Option<&str> {
        self.schedule.as_ref().map(|(_, address)| address.as_str())
    }

    pub fn dispatcher_url(&self) -> anyhow::Result<String> {
        let url =
            fs::read_to_string(self.dir.join("dispatcher-1.url")).context("reading a dispatcher's URL")?;
        Ok(url.trim().to_owned())
    }

    /// Returns metactl for this cluster, with arguments that are separated by spaces.
    pub fn metactl(&self, arguments: &str) -> Command {
        let value_of =
            |key| self.description.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        let mut command = tools::program(&self.binaries.join("metactl").to_string_lossy(), &[]);
        command.env("METACTL_CONTEXT", value_of("context=")).env("METACTL_ENDPOINTS", value_of("endpoints="));
        command.env_remove("METACTL_DISPATCHER").env("METASTORE_SECURE_DIR", self.dir.join("secure"));
        command.args(arguments.split(' '));
        command
    }

    /// Runs metactl, which must succeed.
    pub fn run(&self, arguments: &str) -> anyhow::Result<()> {
        tools::output(&mut self.metactl(arguments)).map(drop)
    }

    pub fn kill(&self, name: &str) -> anyhow::Result<()> {
        tools::output(&mut self.script(&["kill", name])).map(drop)
    }

    /// Fails if a process was denied a request, or a reconciler failed with an error that matches none of `expected_errors`.
    pub fn check_logs(&self, expected_errors: &[&str]) -> anyhow::Result<()> {
        let mut check = tools::program("python3", &["raft-tests/conformance/flink/own_faults.py"]);
        tools::run(check.arg(&self.dir).args(expected_errors))
    }

    /// Reads the names of the processes from the cluster's directory, which has them even after a failed start.
    fn names(&self) -> Vec<String> {
        let listing = fs::read_to_string(self.dir.join("cluster")).unwrap_or_default();
        listing.lines().filter_map(|line| Some(line.strip_prefix("name=")?.to_owned())).collect()
    }

    fn script(&self, arguments: &[&str]) -> Command {
        let mut command = tools::program("bash", &["deploy/local-cluster.sh"]);
        command.args(arguments).arg("--dir").arg(&self.dir).env("METASTORE_BIN", &self.binaries);
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_schedule();
        // A clean stop would wait for the quorum. A kill fails only for a process that has ended already.
        // The replicas go last, so that the supervisors of the others can release their leases and exit.
        for name in self.names().into_iter().rev() {
            let _ = self.kill(&name);
        }
    }
}
