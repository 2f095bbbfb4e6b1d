//! Runs a local cluster, and restarts its processes with the latest release's binaries or with this version's.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Cluster, ClusterOptions, eventually};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const DISPATCHERS: [&str; 2] = ["dispatcher-1", "dispatcher-2"];
pub(crate) const NODES: [&str; 2] = ["jobmaster-1", "jobmaster-2"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Old,
    New,
}

/// One replica, [`DISPATCHERS`] and [`NODES`].
pub(crate) struct Processes {
    pub cluster: Cluster,
    /// The directories with the binaries of the two versions.
    old: PathBuf,
    new: PathBuf,
    versions: BTreeMap<String, Version>,
    _java: tempfile::TempDir, // Holds the fake `java` script.
}

impl Processes {
    /// Starts every process with the old version.
    pub(crate) fn start(old: &Path, new: &Path) -> Self {
        let java = testkit::sandbox::readable_directory();
        let options = ClusterOptions::new(1, DISPATCHERS.len(), NODES.len())
            .set("engine.process.java", testkit::fake_java::write(java.path()).display().to_string())
            .set("node.slots", "8");
        let cluster = Cluster::start_from(old, &options);
        let versions = cluster.pids.keys().map(|name| (name.clone(), Version::Old)).collect();
        Self { cluster, old: old.into(), new: new.into(), versions, _java: java }
    }

    fn binaries(&self, version: Version) -> &Path {
        match version {
            Version::Old => &self.old,
            Version::New => &self.new,
        }
    }

    /// Stops all the named processes, in reverse order, and then starts each with the given version.
    pub(crate) fn replace(&mut self, changes: &[(&str, Version)]) {
        for (name, _) in changes.iter().rev() {
            let pid = self.cluster.pids[*name];
            let process = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id is positive");
            kill_process(process, Signal::TERM).expect("the process is running");
            eventually(TIMEOUT, "the process exits", || {
                // The command line is empty for a zombie too.
                let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                if command.is_empty() { Ok(()) } else { Err(format!("{name} is still running")) }
            });
        }
        for (name, version) in changes {
            // `restart` runs `local-cluster.sh`, which reads the binaries' directory from the `bin=` line of this file.
            let file = self.cluster.path().join("cluster");
            let text = std::fs::read_to_string(&file).expect("the script wrote the file");
            let other_lines: Vec<_> = text.lines().filter(|line| !line.starts_with("bin=")).collect();
            let text = format!("bin={}\n{}\n", self.binaries(*version).display(), other_lines.join("\n"));
            std::fs::write(file, text).expect("the file is writable");
            self.cluster.restart(name);
            self.versions.insert((*name).to_owned(), *version);
        }
    }

    fn run_ctl(&self, version: Version, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(self.binaries(version).join("metactl"));
        command.args(["--endpoints", &self.cluster.endpoints.join(",")]).args(arguments);
        command.env("METACTL_CONTEXT", self.cluster.context());
        let Output { status, stdout, stderr } = command.output().expect("metactl can be started");
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if status.success() { Ok(stdout) } else { Err(format!("metactl {arguments:?}: {stdout}{stderr}")) }
    }

    pub(crate) fn ctl(&self, version: Version, arguments: &[&str]) -> String {
        self.run_ctl(version, arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until the job indexes are marked as complete, and `metactl doctor` finds no problem.
    pub(crate) fn check_indexes(&self) {
        eventually(TIMEOUT, "the indexes are complete", || {
            let status = self.run_ctl(Version::New, &["get", "/job-index-status/", "--prefix"])?;
            if status.contains("verified") { Ok(()) } else { Err(format!("{self}: {status}")) }
        });
        eventually(TIMEOUT, "doctor finds nothing", || self.run_ctl(Version::New, &["doctor"]));
    }
}

impl fmt::Display for Processes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let versions: Vec<_> =
            self.versions.iter().map(|(name, version)| format!("{name} {version:?}")).collect();
        f.write_str(&versions.join(", "))
    }
}
