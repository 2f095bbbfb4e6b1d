//! Builds a temporary installation, laid out like an unpacked archive with its own host lists, and runs its scripts.
//!
//! A test that starts processes first calls [`Home::secure`] or [`Home::unsecured`]. The processes' logs are checked for
//! faults when the installation is dropped.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use testkit::own_faults::logs_in;
use testkit::{Cleanup, Ctl, OwnFaults, binaries};

/// The timeout of a readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The default ports of a dispatcher's REST API and of a node.
pub(crate) const REST_PORT: u16 = 8081;
pub(crate) const NODE_PORT: u16 = 8092;
/// The default node port of a dispatcher that also runs jobs.
pub(crate) const DISPATCHER_NODE_PORT: u16 = 8093;
/// Each further process of the same role on a host adds this to the default port.
pub(crate) const PORT_STEP: u16 = 10;

/// The exit codes of the scripts and of `metactl`. `EXIT_USAGE` means invalid input.
pub(crate) const EXIT_FAILED: i32 = 1;
pub(crate) const EXIT_USAGE: i32 = 2;
pub(crate) const EXIT_CONFLICT: i32 = 4;
pub(crate) const EXIT_NOT_FOUND: i32 = 5;

/// The contents of the files REPLICAS, DISPATCHERS and JOB_MASTERS in `conf/`. Each has one host per line.
pub(crate) struct HostLists<'a> {
    pub replicas: &'a str,
    pub dispatchers: &'a str,
    pub jobmasters: &'a str,
}

/// An installation directory (`METASTORE_HOME`). Dropping it stops its processes.
pub(crate) struct Home {
    dir: tempfile::TempDir,
    /// Environment variables for every script.
    pub env: BTreeMap<String, String>,
    /// The faults that the test has declared. Any other fault in a log fails the test.
    pub faults: OwnFaults,
    may_be_unsecured: bool,
    _cleanup: Cleanup,
}

/// Where the JobMasters run. This sets `jobmanager.jobmaster.single.enable`.
#[derive(Clone, Copy)]
pub(crate) enum JobMasters {
    /// In their own processes, on the hosts of the list JOB_MASTERS.
    Separate,
    /// Inside the dispatchers.
    InDispatchers,
}

/// The exit code and the output of a script.
#[derive(Debug)]
pub(crate) struct ScriptResult {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Home {
    /// Creates an installation with the given contents of the three host lists. Its path contains a space, to catch
    /// missing quotes in the scripts.
    pub(crate) fn new(
        mode: JobMasters,
        HostLists { replicas, dispatchers, jobmasters }: HostLists<'_>,
    ) -> Self {
        let dir = tempfile::Builder::new().prefix("meta store-").tempdir().unwrap();
        // Without a mount namespace, a job's user must be able to reach the work directories.
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        // This command stops the processes if the test process is killed.
        let mut stop = Command::new("sh");
        stop.args(["-c", r#"for role in jobmaster dispatcher replica; do "$0" stop-all $role; done"#]);
        stop.arg(dir.path().join("bin/process.sh")).env_remove("METASTORE_HOME");
        let home = Self {
            _cleanup: Cleanup::if_killed(&dir.path().join("log"), &stop),
            dir,
            env: BTreeMap::new(),
            faults: OwnFaults::default(),
            may_be_unsecured: false,
        };
        for part in ["bin", "conf"] {
            std::fs::create_dir(home.path(part)).unwrap();
        }
        copy_all(&binaries::root().join("deploy"), &home.path("bin"));
        copy_all(&binaries::root().join("conf"), &home.path("conf"));
        for binary in ["metastored", "metactl"] {
            symlink(binaries::path(binary), home.path("bin").join(binary)).unwrap();
        }
        // Despite its name, `single.enable = true` selects separate JobMaster processes.
        let is_separate = matches!(mode, JobMasters::Separate);
        let conf = home.path("conf/dispatcher.toml");
        let text = std::fs::read_to_string(&conf).unwrap();
        let line = |value| format!("jobmanager.jobmaster.single.enable = {value}\n");
        assert!(text.contains(&line(false)), "the shipped config must have this setting");
        std::fs::write(conf, text.replace(&line(false), &line(is_separate))).unwrap();
        for (list, text) in
            [("REPLICAS", replicas), ("DISPATCHERS", dispatchers), ("JOB_MASTERS", jobmasters)]
        {
            home.write_list(list, text);
        }
        home
    }

    /// Runs `cluster init` on the lists, so that the scripts start a secured cluster.
    pub(crate) fn secure(&mut self) {
        self.env.insert("METASTORE_HOME".into(), self.dir.path().display().to_string());
        self.ok("metactl cluster init");
    }

    /// Lets the test start an unsecured cluster. `why` documents the call.
    pub(crate) fn unsecured(mut self, why: &str) -> Self {
        assert!(!why.is_empty());
        self.may_be_unsecured = true;
        self
    }

    /// Returns a `metactl` that acts as the administrator of the secured cluster.
    pub(crate) fn admin(&self, endpoint: &str) -> Ctl {
        Ctl::new(endpoint).with_context(self.path("secure/users/admin/context.toml"))
    }

    /// Whether a process of the secured cluster passes one readiness probe, without retries.
    pub(crate) fn serves(&self, host: Ipv4Addr, port: u16) -> bool {
        let mut probe = self.command(&format!("metactl cluster probe https://{host}:{port}/readyz --trust"));
        probe.arg(self.path("secure/ca.crt")).output().unwrap().status.success()
    }

    /// Writes the host list `conf/NAME`.
    pub(crate) fn write_list(&self, name: &str, text: &str) {
        std::fs::write(self.path("conf").join(name), text).unwrap();
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    /// Builds the command for a program in `bin/`, followed by its arguments.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(self.path("bin").join(words.next().unwrap()));
        command.args(words).env_remove("METASTORE_HOME").envs(&self.env);
        command
    }

    pub(crate) fn run(&self, line: &str) -> ScriptResult {
        ScriptResult::from_output(self.command(line).output().unwrap())
    }

    /// Runs a command, asserts that it succeeds with an empty stderr, and returns the lines of its stdout.
    pub(crate) fn ok(&self, line: &str) -> Vec<String> {
        let result = self.run(line);
        assert_eq!((result.code, result.stderr.as_str()), (0, ""), "{line}: {result:?}");
        result.stdout.lines().map(str::to_owned).collect()
    }

    /// Returns the pid in the process's pid file, if that file exists.
    pub(crate) fn pid(&self, name: &str) -> Option<u32> {
        let pid = std::fs::read_to_string(self.path("run").join(format!("{name}.pid"))).ok()?;
        Some(pid.trim().parse().unwrap())
    }

    /// Returns the pid in the process's pid file, and asserts that it belongs to a running `metastored`.
    pub(crate) fn running_pid(&self, name: &str) -> u32 {
        let pid = self.pid(name).unwrap_or_else(|| panic!("no run/{name}.pid"));
        assert!(is_metastored(pid), "{name} has process id {pid}, which is no metastored");
        pid
    }

    pub(crate) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path("log").join(format!("{name}.log"))).unwrap()
    }

    /// Installs `script` as the program `name`, at the front of the scripts' PATH.
    pub(crate) fn fake_program(&mut self, name: &str, script: &str) {
        let dir = self.path("fake-bin");
        std::fs::create_dir_all(&dir).unwrap();
        let file = dir.join(name);
        std::fs::write(&file, script).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap());
        self.env.insert("PATH".into(), path);
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.env.insert("METASTORE_STOP_SECONDS".into(), "10".into());
        for role in ["jobmaster", "dispatcher", "replica"] {
            let _ = self.command(&format!("process.sh stop-all {role}")).output();
        }
        let mut logs = logs_in(&self.path("log"));
        logs.extend(logs_in(&self.path("remote/log")));
        if std::thread::panicking() {
            for (name, text) in &logs {
                let lines: Vec<_> = text.lines().collect();
                eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(8)..].join("\n"));
            }
        } else {
            // The scripts install the certificates of a secured cluster there.
            let is_secured = self.path("secrets").exists();
            assert!(
                logs.is_empty() || is_secured || self.may_be_unsecured,
                "call `secure`, or say why not with `unsecured`"
            );
        }
        self.faults.assert_none(&logs);
    }
}

impl ScriptResult {
    pub(crate) fn from_output(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}

fn copy_all(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.path().is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

pub(crate) fn is_metastored(pid: u32) -> bool {
    let exe = std::fs::read_link(format!("/proc/{pid}/exe"));
    exe.is_ok_and(|exe| exe.file_name().is_some_and(|name| name == "metastored"))
}

/// Whether the server at this address passes one readiness probe over plain HTTP, without retries.
pub(crate) fn serves(host: Ipv4Addr, port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect((host, port)) else { return false };
    stream.set_read_timeout(Some(PROBE_TIMEOUT)).unwrap();
    write!(stream, "GET /readyz HTTP/1.0\r\nHost: {host}:{port}\r\n\r\n").unwrap();
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    response.split(' ').nth(1) == Some("200")
}
