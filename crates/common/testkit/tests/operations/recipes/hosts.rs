//! Runs hosts with a real systemd, sshd and sudo, through `system-tests/hosts/hosts.sh`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;

use testkit::{Missing, OwnFaults, binaries};

/// The hosts of one test. They shut down when this value is dropped, or when the test process dies.
pub(crate) struct Hosts {
    /// The `hosts.sh serve` process. The hosts run until its stdin is closed.
    supervisor: Child,
    booted: Mutex<BTreeSet<String>>,
    directory: tempfile::TempDir,
    /// The faults that the test has declared. On drop, any other fault in a host's journal fails the test.
    pub faults: OwnFaults,
}

fn script() -> PathBuf {
    binaries::root().join("system-tests/hosts/hosts.sh")
}

impl Hosts {
    /// Prepares the hosts' environment. Each mount is a pair of a local path and its path on every host. Returns `None`
    /// if the test is skipped because a prerequisite is missing.
    pub(crate) fn start(mounts: &[(&Path, &Path)]) -> Option<Self> {
        // `hosts.sh lacking` prints a missing prerequisite: a program, or "root".
        let output = Command::new(script()).arg("lacking").output().unwrap();
        let missing = String::from_utf8_lossy(&output.stdout);
        let missing = missing.trim();
        if !missing.is_empty() {
            testkit::skip(if missing == "root" { Missing::Root } else { Missing::Program(missing) });
            return None;
        }
        if testkit::lacks_namespaces(&["unshare", "--mount", "--net", "--pid", "--fork"]) {
            return None;
        }
        let directory = tempfile::Builder::new().prefix("hosts-").tempdir().unwrap();
        let mut serve = Command::new(script());
        serve.arg("serve").arg(directory.path());
        serve.args(mounts.iter().map(|(from, to)| format!("{}:{}", from.display(), to.display())));
        let mut supervisor = serve.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(supervisor.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let hosts = Self { supervisor, booted: Mutex::default(), directory, faults: OwnFaults::default() };
        assert_eq!(line, "ready\n", "hosts.sh has not started");
        Some(hosts)
    }

    /// Boots a host and runs `set_up` there as root. Does nothing if the host is already running.
    pub(crate) fn boot(&self, name: &str, address: &str, set_up: &str) {
        let mut booted = self.booted.lock().unwrap();
        if booted.insert(name.to_owned()) {
            for words in [&["boot", name, address][..], &["root", name, "sh", "-ec", set_up]] {
                let output = self.run(words);
                assert!(output.status.success(), "{words:?}: {output:?}");
            }
        }
    }

    /// Cuts a host's power.
    pub(crate) fn cut_power(&self, name: &str) {
        assert!(self.run(&["cut", name]).status.success());
        self.booted.lock().unwrap().remove(name);
    }

    /// Cuts a host's power, and deletes its disk.
    pub(crate) fn wipe(&self, name: &str) {
        assert!(self.run(&["wipe", name]).status.success());
        self.booted.lock().unwrap().remove(name);
    }

    /// Cuts a host's power, and gives its disk to the host `new_name`.
    pub(crate) fn move_disk(&self, name: &str, new_name: &str) {
        assert!(self.run(&["move", name, new_name]).status.success());
        self.booted.lock().unwrap().remove(name);
    }

    /// Runs a subcommand of `hosts.sh`.
    pub(crate) fn run(&self, words: &[&str]) -> Output {
        let mut command = Command::new(script());
        command
            .arg(words[0])
            .arg(self.directory.path())
            .args(&words[1..])
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let booted = self.booted.lock().map(|booted| booted.clone()).unwrap_or_default();
        let journal = |name: String| {
            let journal = self.run(&["root", &name, "journalctl", "--quiet", "--all", "--unit=metastore-*"]);
            (name, String::from_utf8_lossy(&journal.stdout).into_owned())
        };
        let journals: BTreeMap<_, _> = booted.into_iter().map(journal).collect();
        if std::thread::panicking() {
            for (name, journal) in &journals {
                let lines: Vec<_> = journal.lines().collect();
                eprintln!(
                    "--- the journal of {name}\n{}",
                    lines[lines.len().saturating_sub(30)..].join("\n")
                );
            }
        }
        drop(self.supervisor.stdin.take());
        let _ = self.supervisor.wait();
        self.faults.assert_none(&journals);
    }
}
