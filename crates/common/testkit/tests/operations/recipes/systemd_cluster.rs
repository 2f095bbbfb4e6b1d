//! Builds the manual's cluster with `metactl cluster init` and `cluster install`, and runs commands on its machines.
//!
//! The machines are the cluster's three hosts and an administration machine. A step that names a host runs there as
//! root. The other steps run on the administration machine, as a user with sudo.
//! The machines mount the binaries at the package's paths, which is faster than building and installing a package.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{OwnFaults, binaries, eventually};

use super::hosts::Hosts;
use super::output_pattern::output_matches;
use super::page::{self, Step};

/// How long a step is repeated until its output matches.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of one step, in seconds.
const STEP_TIMEOUT_SECS: &str = "300";
/// The hosts of the cluster.
pub(crate) const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
/// The administration machine.
pub(crate) const ADMIN: &str = "10.0.0.100";
/// Where `cluster init` writes the cluster directory.
pub(crate) const CLUSTER_DIRECTORY: &str = "~/.local/share/metastore/cluster";
/// An example JAR that is mounted on every machine.
pub(crate) const JAR: &str = "/usr/share/metastore/examples/hello.jar";
/// Starts the line with which a command names the default context's cluster. The manual omits that line.
const CLUSTER_NOTICE: &str = "using the cluster at ";

/// The scripts that prepare a new machine, as installing the package or unpacking the archive would.
const SET_UP_PACKAGE: &str = "cp /srv/systemd/metastore-* /usr/lib/systemd/system
    sed -i s,/opt/metastore/bin,/usr/bin, /usr/lib/systemd/system/metastore-*
    sh /srv/systemd/prepare-host.sh";
const SET_UP_ARCHIVE: &str =
    "sh /opt/metastore/systemd/prepare-host.sh; cp /opt/metastore/systemd/metastore-* /etc/systemd/system";
/// Writes a stand-in for Java. A job runs forever, unless its last argument is `finish`.
const SET_UP_JAVA: &str = r#"cat > /opt/java <<'END'
#!/bin/sh
case "$*" in
  -version*) echo 'openjdk version "17.0.0"' >&2 ;;
  *' finish') ;;
  *) exec sleep 86400 ;;
esac
END
chmod 755 /opt/java"#;
/// The line of a node's config that selects the stand-in.
pub(crate) const JAVA_SETTING: &str = r#"engine.process.java = "/opt/java""#;

/// The cluster's hosts and the administration machine.
pub(crate) struct SystemdCluster {
    hosts: Hosts,
    /// Pairs of a text in the manual and the text that replaces it in this test.
    replacements: Vec<(String, String)>,
    /// The script that installs the software on a new machine.
    set_up: String,
    /// The script that precedes all commands.
    profile: &'static str,
}

/// Whether a step that starts with "Or " replaces the step before it.
#[derive(Clone, Copy, PartialEq)]
enum Alternatives {
    Skip,
    Take,
}

/// The result of a script. `printed` has both stdout and stderr.
struct ScriptResult {
    succeeded: bool,
    printed: String,
}

impl SystemdCluster {
    /// Installs the cluster. Returns when it serves. If this machine cannot run the hosts, reports a skip and returns
    /// `None`.
    pub(crate) fn install_or_skip() -> Option<Self> {
        Self::install_with_mounts_or_skip(&[])
    }

    /// Like [`Self::install_or_skip`], with additional mounts. Each is a pair of a local path and its path on every machine.
    pub(crate) fn install_with_mounts_or_skip(mounts: &[(&Path, &Path)]) -> Option<Self> {
        let cluster = Self::boot_with_package_or_skip(mounts)?;
        cluster.ok(&format!("metactl cluster init --hosts {}", HOSTS.join(",")));
        cluster.ok(&format!(
            "echo '{JAVA_SETTING}' | tee -a {CLUSTER_DIRECTORY}/processes/jobmaster-*/config.toml"
        ));
        cluster.ok("metactl cluster install");
        Some(cluster)
    }

    /// Boots hosts that have the package's files, but no configs. Returns `None` if the test is skipped.
    pub(crate) fn boot_with_package_or_skip(mounts: &[(&Path, &Path)]) -> Option<Self> {
        let [metactl, metastored] = ["metactl", "metastored"].map(binaries::path);
        let units = binaries::root().join("deploy/systemd");
        let package = [
            (metactl.as_path(), Path::new("/usr/bin/metactl")),
            (&metastored, Path::new("/usr/bin/metastored")),
            (&units, Path::new("/srv/systemd")),
        ];
        let empty_profile = "";
        Self::start(&[&package[..], mounts].concat(), SET_UP_PACKAGE, empty_profile)
    }

    /// Boots hosts that have the archive and its units, but no configs. Returns `None` if the test is skipped.
    pub(crate) fn boot_with_archive_or_skip() -> Option<Self> {
        let units = binaries::root().join("deploy/systemd");
        let archive = [
            (binaries::directory(), Path::new("/opt/metastore/bin")),
            (&units, Path::new("/opt/metastore/systemd")),
        ];
        let profile = "export PATH=/opt/metastore/bin:$PATH METACTL_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379";
        Self::start(&archive, SET_UP_ARCHIVE, profile)
    }

    fn start(mounts: &[(&Path, &Path)], set_up: &str, profile: &'static str) -> Option<Self> {
        let jar = binaries::root().join("examples/hello.jar");
        let hosts = Hosts::start(&[mounts, &[(&jar, Path::new(JAR))]].concat())?;
        // The procedures stop and replace replicas.
        hosts.faults.injects_outage();
        let cluster =
            Self { hosts, replacements: Vec::new(), set_up: format!("{set_up}\n{SET_UP_JAVA}"), profile };
        HOSTS.into_iter().for_each(|host| cluster.boot(host));
        Some(cluster)
    }

    /// Returns the list of errors that the test permits in the hosts' logs. Declaring one does not cause it.
    pub(crate) fn faults(&self) -> &OwnFaults {
        &self.hosts.faults
    }

    /// Replaces `documented` with `actual` in all later commands, and the reverse in their output.
    pub(crate) fn substitute(&mut self, documented: &str, actual: &str) {
        self.replacements.push((documented.to_owned(), actual.to_owned()));
    }

    /// Writes a file on a machine.
    pub(crate) fn write(&self, machine: &str, path: &str, text: &str) {
        self.ok_on(machine, &format!("cat > {path} <<'END OF FILE'\n{}\nEND OF FILE", text.trim_end()));
    }

    /// Runs the procedure in a section of the manual, given as `PAGE#ANCHOR`.
    pub(crate) fn follow(&self, link: &str) {
        self.follow_steps(link, Alternatives::Skip);
    }

    /// Runs a procedure, and takes the alternative where it offers one.
    pub(crate) fn follow_alternative(&self, link: &str) {
        self.follow_steps(link, Alternatives::Take);
    }

    fn follow_steps(&self, link: &str, alternatives: Alternatives) {
        let mut steps: Vec<Step> = Vec::new();
        for step in page::steps(&page::section(link)) {
            if !step.is_alternative {
                steps.push(step);
            } else if alternatives == Alternatives::Take {
                *steps.last_mut().expect("an alternative follows a step") = step;
            }
        }
        assert!(!steps.is_empty(), "{link} has no commands");
        for step in steps {
            if step.hosts.is_empty() {
                self.run_step(link, ADMIN, &step);
            }
            step.hosts.iter().for_each(|machine| self.run_step(link, machine, &step));
        }
    }

    /// Runs a step on a machine, and checks its exit status and its output.
    fn run_step(&self, link: &str, machine: &str, step: &Step) {
        let attempt = || {
            let result = self.run(machine, &step.commands);
            println!("{machine}: {}\n{}", step.commands, result.printed);
            let (succeeded, wanted) = match &step.expected {
                // A step may fail only if the page shows the error.
                Some(shown) => {
                    let may_fail = shown.text.contains("metactl: ");
                    let is_as_shown = output_matches(&shown.text, &result.printed);
                    (is_as_shown && (result.succeeded || may_fail), shown.text.as_str())
                }
                None => (result.succeeded, "(any output, and exit code 0)"),
            };
            if succeeded {
                Ok(())
            } else {
                Err(format!("the step printed\n{}\nbut the page expects\n{wanted}", result.printed))
            }
        };
        let timeout = if step.expected.as_ref().is_some_and(|shown| shown.is_eventual) {
            RETRY_TIMEOUT
        } else {
            Duration::ZERO
        };
        eventually(timeout, &format!("{link}, {machine}: {}", step.commands), attempt);
    }

    /// Runs commands on the administration machine, asserts that they succeed, and returns their output.
    pub(crate) fn ok(&self, commands: &str) -> String {
        self.ok_on(ADMIN, commands)
    }

    /// Runs commands on a machine, asserts that they succeed, and returns their output.
    pub(crate) fn ok_on(&self, machine: &str, commands: &str) -> String {
        let result = self.run(machine, commands);
        assert!(result.succeeded, "{commands}:\n{}", result.printed);
        result.printed.trim_end().to_owned()
    }

    /// Whether commands succeed on a machine.
    pub(crate) fn succeeds_on(&self, machine: &str, commands: &str) -> bool {
        self.run(machine, commands).succeeded
    }

    /// Runs the commands that `write` returns in a loop while `work` runs, and returns how often they succeeded. A
    /// failure is accepted only if its output contains `tolerated_error`.
    pub(crate) fn repeat_during(
        &self,
        write: impl Fn(usize) -> String + Sync,
        tolerated_error: &str,
        work: impl FnOnce(),
    ) -> usize {
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut writes = 0;
                while !done.load(Ordering::Relaxed) {
                    let result = self.run(ADMIN, &write(writes));
                    let is_tolerated = result.printed.contains(tolerated_error);
                    assert!(result.succeeded || is_tolerated, "write {writes}: {}", result.printed);
                    if result.succeeded {
                        writes += 1;
                    }
                }
                writes
            });
            // Catch a panic of `work`, because the scope would otherwise wait for the writer forever.
            let work_result = catch_unwind(AssertUnwindSafe(work));
            done.store(true, Ordering::Relaxed);
            let writes = writer.join();
            work_result.and(writes).unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Repeats commands on the administration machine until they succeed, and returns their output.
    pub(crate) fn retry_until_ok(&self, commands: &str) -> String {
        eventually(RETRY_TIMEOUT, commands, || {
            let result = self.run(ADMIN, commands);
            if result.succeeded { Ok(result.printed) } else { Err(result.printed) }
        })
    }

    /// Destroys a host with its disk, and boots one at its address that has only the software.
    pub(crate) fn replace_with_empty(&self, host: &str) {
        self.hosts.wipe(&host_name(host));
        self.boot(host);
    }

    /// Cuts a host's power. It boots from its disk at the first command for the address `new`.
    pub(crate) fn change_address(&self, old: &str, new: &str) {
        self.hosts.move_disk(&host_name(old), &host_name(new));
    }

    /// Boots a host, unless it is running.
    pub(crate) fn power_on(&self, host: &str) {
        self.ok_on(host, "true");
    }

    /// Cuts a host's power. It boots from its disk at the next command.
    pub(crate) fn cut_power(&self, host: &str) {
        self.hosts.cut_power(&host_name(host));
    }

    fn boot(&self, machine: &str) {
        self.hosts.boot(&host_name(machine), machine, &self.set_up);
    }

    /// Runs commands on a machine, after booting it if necessary.
    fn run(&self, machine: &str, commands: &str) -> ScriptResult {
        self.boot(machine);
        let mut commands = commands.to_owned();
        for (documented, actual) in &self.replacements {
            commands = commands.replace(documented, actual);
        }
        let script = format!("exec 2>&1; {}\n{commands}", self.profile);
        let name = host_name(machine);
        let user = if machine == ADMIN { "admin" } else { "root" };
        let output = self.hosts.run(&[
            user,
            &name,
            "timeout",
            STEP_TIMEOUT_SECS,
            "bash",
            "-euo",
            "pipefail",
            "-c",
            &script,
        ]);
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let mut printed: String =
            printed.split_inclusive('\n').filter(|line| !line.starts_with(CLUSTER_NOTICE)).collect();
        for (documented, actual) in &self.replacements {
            printed = printed.replace(actual, documented);
        }
        ScriptResult { succeeded: output.status.success(), printed }
    }
}

/// Returns the name that `hosts.sh` has for an address, such as `r2` for 10.0.0.2.
fn host_name(address: &str) -> String {
    address.replace("10.0.0.", "r")
}
