//! Runs the cluster that the monitoring checks scrape: `deploy/local-cluster.sh` on loopback, and `metactl backup schedule`.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::Context as _;

use crate::tools;

/// Makes alerts easy to trigger: every job fails at once, the store's quota fills quickly, and a lease expires soon.
const SETTINGS: [&str; 5] = [
    // It passes the node's test, `-version`, and rejects the arguments of a job.
    "engine.process.java=/usr/bin/test",
    "quota=1MiB",
    "node.lease=4s",
    "node.keep-alive=500ms",
    "node.lease.margin=1s",
];

/// A running cluster. Its processes are killed when it is dropped.
pub(crate) struct Cluster {
    binaries: PathBuf,
    pub dir: PathBuf,
    /// The `KEY=VALUE` lines that `local-cluster.sh start` prints, such as `endpoints=...`.
    description: String,
    /// The `metactl backup schedule` process, and the address at which it serves metrics.
    schedule: Option<(Child, String)>,
}

impl Cluster {
    /// Starts a cluster in `dir`. `flags` are those of `local-cluster.sh start`.
    pub(crate) fn start(binaries: &Path, dir: PathBuf, flags: &str) -> anyhow::Result<Self> {
        let mut cluster =
            Self { binaries: binaries.to_owned(), dir, description: String::new(), schedule: None };
        let mut start = cluster.script(&["start"]);
        start.args(flags.split(' ')).args(SETTINGS.iter().flat_map(|setting| ["--set", setting]));
        cluster.description = tools::output(&mut start)?;
        Ok(cluster)
    }

    /// Starts the backup schedule, or restarts it on the same address with other `flags`.
    pub(crate) fn schedule_backups(&mut self, flags: &str) -> anyhow::Result<()> {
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
        // These calls fail only if the process has already exited.
        let _ = schedule.kill();
        let _ = schedule.wait();
        Some(address)
    }

    pub(crate) fn backup_address(&self) -> Option<&str> {
        self.schedule.as_ref().map(|(_, address)| address.as_str())
    }

    pub(crate) fn dispatcher_url(&self) -> anyhow::Result<String> {
        let url =
            fs::read_to_string(self.dir.join("dispatcher-1.url")).context("reading a dispatcher's URL")?;
        Ok(url.trim().to_owned())
    }

    /// Returns metactl for this cluster, with arguments that are separated by spaces.
    pub(crate) fn metactl(&self, arguments: &str) -> Command {
        let value_of =
            |key| self.description.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        let mut command = tools::program(&self.binaries.join("metactl").to_string_lossy(), &[]);
        command.env("METACTL_CONTEXT", value_of("context=")).env("METACTL_ENDPOINTS", value_of("endpoints="));
        command.env_remove("METACTL_DISPATCHER").env("METASTORE_SECURE_DIR", self.dir.join("secure"));
        command.args(arguments.split(' '));
        command
    }

    /// Runs metactl, which must succeed.
    pub(crate) fn run(&self, arguments: &str) -> anyhow::Result<()> {
        tools::output(&mut self.metactl(arguments)).map(drop)
    }

    pub(crate) fn kill(&self, name: &str) -> anyhow::Result<()> {
        tools::output(&mut self.script(&["kill", name])).map(drop)
    }

    /// Kills a process, and starts it with a further `KEY=VALUE`.
    pub(crate) fn restart_with(&self, name: &str, setting: &str) -> anyhow::Result<()> {
        self.kill(name)?;
        let file = self.dir.join(format!("{name}.args"));
        fs::write(&file, format!("{}--set\n{setting}\n", fs::read_to_string(&file)?))?;
        tools::output(&mut self.script(&["start", name])).map(drop)
    }

    /// Fails if a log shows a denied request or a failed control loop, unless a regex in `expected_errors` matches it.
    pub(crate) fn check_logs(&self, expected_errors: &[&str]) -> anyhow::Result<()> {
        let mut check = tools::program("python3", &["system-tests/systest/harness/own_faults.py"]);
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
        // Kills the processes, because a clean stop would wait for a quorum. The order is the reverse of the start, so the
        // replicas still serve when the supervisor of a killed dispatcher or node revokes that process's lease.
        for name in self.names().into_iter().rev() {
            let _ = self.kill(&name); // Fails only if the process has already exited.
        }
    }
}
