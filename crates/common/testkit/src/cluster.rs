//! A cluster of real processes on free loopback ports, driven through `deploy/local-cluster.sh`.
//!
//! It is secured like an installed cluster: mutual TLS, the permissions of each role, and jobs in the sandbox. When it
//! is dropped, its test fails if the logs show a fault that the test did not inject ([`OwnFaults`]).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use tls_kit::Connector;

use crate::ctl::Ctl;
use crate::loopback::PortBlock;
use crate::own_faults::{OwnFaults, logs_in};
use crate::rest::{Rest, connector_of};
use crate::{Cleanup, binaries, sandbox};

/// What to start.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Number of replicas.
    pub replicas: usize,
    /// Number of dispatchers.
    pub dispatchers: usize,
    /// Number of nodes; 0 = the dispatchers host the JobMasters.
    pub jobmasters: usize,
    /// Configuration, `key` and `value`, given to every process.
    pub set: Vec<(String, String)>,
    java: Option<String>,
    shared: Vec<PathBuf>,
    is_secured: bool,
}

impl ClusterOptions {
    /// A secured cluster with these numbers of processes, and the default configuration.
    pub fn new(replicas: usize, dispatchers: usize, jobmasters: usize) -> Self {
        Self {
            replicas,
            dispatchers,
            jobmasters,
            set: Vec::new(),
            java: None,
            shared: Vec::new(),
            is_secured: true,
        }
    }

    /// With one more configuration value.
    pub fn set(mut self, key: &str, value: impl Into<String>) -> Self {
        self.set.push((key.into(), value.into()));
        self
    }

    /// Runs jobs with this script instead of `java`.
    pub fn java(self, script: &str) -> Self {
        Self { java: Some(script.to_owned()), ..self }
    }

    /// Lets jobs read and write a [`sandbox::writable_directory`].
    pub fn share(mut self, directory: &Path) -> Self {
        self.shared.push(directory.to_owned());
        self
    }

    /// Without TLS, permissions and the sandbox. `why` documents the call: the subject must be the loopback default,
    /// etcd's behaviour, or a comparison with a peer that is not secured.
    pub fn unsecured(self, why: &str) -> Self {
        assert!(!why.trim().is_empty(), "a test of an unsecured cluster must say why");
        Self { is_secured: false, ..self }
    }

    /// Returns the arguments of the script. `programs` gets the script that replaces `java`.
    fn arguments(&self, first_port: Option<u16>, programs: &Path) -> Vec<String> {
        let mut args: Vec<String> = vec!["start".into()];
        for (flag, number) in [
            ("--replicas", self.replicas),
            ("--dispatchers", self.dispatchers),
            ("--jobmasters", self.jobmasters),
        ]
        .into_iter()
        .chain(first_port.map(|port| ("--port-base", port.into())))
        {
            args.extend([flag.into(), number.to_string()]);
        }
        let mut settings = Vec::new();
        if let Some(script) = &self.java {
            let java = programs.join("java");
            sandbox::write_program(&java, script);
            settings.push(format!("engine.process.java={}", java.display()));
        }
        if self.is_secured {
            args.push("--secure".into());
            if !self.shared.is_empty() {
                settings.push(format!("job.sandbox.write-paths={:?}", self.shared));
            }
        }
        settings.extend(self.set.iter().map(|(key, value)| format!("{key}={value}")));
        args.extend(settings.into_iter().flat_map(|setting| ["--set".into(), setting]));
        args
    }
}

/// A running cluster. Dropped, it is stopped and its logs are checked; its directory stays if the test fails.
pub struct Cluster {
    directory: Option<TempDir>,
    path: PathBuf,
    /// The directory of the binaries.
    bin: PathBuf,
    /// The administrator's context file, if the cluster is secured.
    context: Option<PathBuf>,
    faults: OwnFaults,
    /// Client endpoints of the replicas, `host:port`, in order of their names.
    pub endpoints: Vec<String>,
    /// URLs of the dispatchers, in order of their names.
    pub dispatchers: Vec<String>,
    /// Process ids by name, as of the start.
    pub pids: BTreeMap<String, u32>,
    /// Outside the cluster's directory, which is hidden from jobs.
    _programs: TempDir,
    _ports: Option<PortBlock>,
    _cleanup: Cleanup,
}

impl Cluster {
    /// Starts the processes and waits until they serve. [`Self::ctl`] and [`Self::rest`] act as the administrator.
    pub fn start(options: &ClusterOptions) -> Self {
        Self::start_from(binaries::directory(), options)
    }

    /// Like [`Self::start`], with the binaries in `bin`.
    pub fn start_from(bin: &Path, options: &ClusterOptions) -> Self {
        // Without a mount namespace, a job's user must be able to reach the work directories.
        let (directory, programs) = (sandbox::readable_directory(), sandbox::readable_directory());
        let count = 2 * options.replicas + 2 * options.dispatchers + options.jobmasters;
        // A benchmark's cluster may not fit into a block. It has the machine to itself, so the script can choose its ports.
        let ports = (count <= PortBlock::MAX_PORTS).then(|| PortBlock::reserve(count));
        let args = options.arguments(ports.as_ref().map(|ports| ports.first), programs.path());
        let cleanup = Cleanup::if_killed(directory.path(), &script(bin, directory.path(), &["stop".into()]));
        let mut cluster = Self {
            path: directory.path().to_owned(),
            directory: Some(directory),
            bin: bin.to_owned(),
            context: None,
            faults: OwnFaults::default(),
            endpoints: Vec::new(),
            dispatchers: Vec::new(),
            pids: BTreeMap::new(),
            _programs: programs,
            _ports: ports,
            _cleanup: cleanup,
        };
        let printed = cluster.script_ok(&args);
        cluster.read(&printed);
        assert_eq!(cluster.endpoints.len(), options.replicas, "endpoints in:\n{printed}");
        assert_eq!(cluster.dispatchers.len(), options.dispatchers, "dispatchers in:\n{printed}");
        cluster
    }

    /// Where the test declares the faults that it injects. Killing a replica declares an outage.
    pub fn faults(&self) -> &OwnFaults {
        &self.faults
    }

    /// Kills one process by name with SIGKILL.
    pub fn kill(&self, name: &str) {
        if name.starts_with("replica-") {
            self.faults.injects_outage();
        }
        self.script_ok(&["kill".into(), name.into()]);
    }

    /// Kills the metastore's leader with SIGKILL; its client endpoint.
    pub fn kill_leader(&self) -> String {
        self.faults.injects_outage();
        let printed = self.script_ok(&["kill".into(), "leader".into()]);
        let line = printed.lines().find_map(|l| l.strip_prefix("endpoint "));
        line.unwrap_or_else(|| panic!("no endpoint line in:\n{printed}")).trim().to_owned()
    }

    /// Starts a stopped process again and waits until it serves.
    pub fn restart(&mut self, name: &str) {
        let printed = self.script_ok(&["start".into(), name.into()]);
        self.read(&printed);
    }

    /// Starts several stopped processes at the same time: replicas without a quorum wait for each other.
    pub fn restart_all(&mut self, names: &[&str]) {
        let this = &*self;
        let printed: Vec<String> = std::thread::scope(|scope| {
            let starts: Vec<_> = names
                .iter()
                .map(|name| scope.spawn(move || this.script_ok(&["start".into(), (*name).into()])))
                .collect();
            starts.into_iter().map(|start| start.join().expect("a start succeeds")).collect()
        });
        printed.iter().for_each(|text| self.read(text));
    }

    /// `metactl` against all replicas.
    pub fn ctl(&self) -> Ctl {
        self.ctl_at(&self.endpoints.join(","))
    }

    /// `metactl` against these endpoints, comma-separated.
    pub fn ctl_at(&self, endpoints: &str) -> Ctl {
        Ctl::new(endpoints).with_context(self.context())
    }

    /// The administrator's value of `METACTL_CONTEXT`, which is empty in an unsecured cluster.
    pub fn context(&self) -> &Path {
        self.context.as_deref().unwrap_or(Path::new(""))
    }

    /// The flags with which `metactl` acts as the administrator of a secured cluster, without learning any address.
    pub fn credential_flags(&self) -> String {
        let admin = self.context().parent().expect("the cluster is secured").display();
        format!("--cacert {admin}/ca.crt --cert {admin}/tls.crt --key {admin}/tls.key")
    }

    /// Returns the URL of a process's `host:port`.
    pub fn url(&self, address: &str) -> String {
        format!("{}://{address}", if self.context.is_some() { "https" } else { "http" })
    }

    /// TLS with the administrator's certificate, for clients of [`Self::url`].
    pub fn connector(&self) -> Connector {
        self.context
            .as_deref()
            .and_then(Path::parent)
            .map_or_else(Connector::system, |admin| connector_of(admin, true))
    }

    /// The directory with the certificate, the key and the installed config of a secured cluster's process.
    pub fn files_of(&self, name: &str) -> PathBuf {
        self.path.join("secure/processes").join(name)
    }

    /// A REST client of dispatcher number `index`, from 0.
    pub fn rest(&self, index: usize) -> Rest {
        self.rest_with_token(index, None)
    }

    /// Like [`Self::rest`]. In a secured cluster, `token` replaces the administrator's certificate.
    pub fn rest_with_token(&self, index: usize, token: Option<&str>) -> Rest {
        match self.context.as_deref().and_then(Path::parent) {
            Some(admin) => Rest::secured(&self.dispatchers[index], admin, token),
            None => Rest::new(&self.dispatchers[index]),
        }
    }

    /// The cluster's directory: data in `NAME/`, logs in `NAME.log`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn read(&mut self, printed: &str) {
        for line in printed.lines() {
            if let Some(list) = line.strip_prefix("endpoints=") {
                self.endpoints = split(list);
            } else if let Some(list) = line.strip_prefix("dispatchers=") {
                self.dispatchers = split(list);
            } else if let Some(file) = line.strip_prefix("context=") {
                self.context = Some(file.into());
            } else if let Some(rest) = line.strip_prefix("pid ")
                && let Some((name, pid)) = rest.split_once(' ')
            {
                self.pids.insert(name.into(), pid.trim().parse().expect("a process id"));
            }
        }
    }

    fn script_ok(&self, args: &[String]) -> String {
        let output = self.script(args);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "local-cluster.sh {args:?} failed ({}):\n{printed}\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        printed
    }

    fn script(&self, args: &[String]) -> Output {
        script(&self.bin, &self.path, args).output().expect("local-cluster.sh can be started")
    }
}

fn script(bin: &Path, directory: &Path, args: &[String]) -> Command {
    let mut command = Command::new(binaries::root().join("deploy/local-cluster.sh"));
    command.args(args).arg("--dir").arg(directory).env("METASTORE_BIN", bin);
    command
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.script(&["stop".into()]);
        let logs = logs_in(&self.path);
        if (std::thread::panicking() || self.faults.check(&logs).is_err())
            && let Some(directory) = self.directory.take()
        {
            eprintln!(
                "the cluster's logs and data stay in {}; the ends of the logs:",
                directory.keep().display()
            );
            logs.iter().for_each(|(name, log)| eprintln!("--- {name}\n{}", end_of(log)));
            self.faults.assert_none(&logs);
        }
    }
}

/// How much of each log a failing test shows: elsewhere, say in a CI, nobody can look into the directory.
const LOG_LINES_SHOWN: usize = 12;

fn end_of(log: &str) -> String {
    let skipped = log.lines().count().saturating_sub(LOG_LINES_SHOWN);
    log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
}

fn split(list: &str) -> Vec<String> {
    list.split(',').filter(|s| !s.is_empty()).map(|s| s.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_each_log_is_shown() {
        let directory = tempfile::tempdir().unwrap();
        let lines: Vec<String> = (1..=100).map(|n| format!("line {n}")).collect();
        std::fs::write(directory.path().join("replica-1.log"), lines.join("\n")).unwrap();
        std::fs::write(directory.path().join("replica-1.toml"), "listen").unwrap();
        let logs = logs_in(directory.path());
        assert_eq!(logs.keys().collect::<Vec<_>>(), ["replica-1.log"]);
        let end = end_of(&logs["replica-1.log"]);
        let end: Vec<&str> = end.lines().collect();
        assert_eq!((end.len(), end[0], end[11]), (LOG_LINES_SHOWN, "line 89", "line 100"));
    }
}
