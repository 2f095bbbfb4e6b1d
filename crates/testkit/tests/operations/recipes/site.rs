//! Builds the manual's cluster with `metactl cluster init` and `cluster install`, and runs commands on its machines.
//!
//! A step that names a host runs there as root. The others run on an administration machine, as a user with sudo.
//! The machines mount the binaries at the package's paths, which is faster than building and installing a package.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{OwnFaults, binaries, eventually};

use super::fits::fits;
use super::hosts::Hosts;
use super::page::{self, Step};

/// Longest wait for what a page says comes soon.
const SOON: Duration = Duration::from_secs(60);
/// Longest run of a step's commands, in seconds.
const STEP_S: &str = "300";
/// The hosts of the cluster.
pub const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
/// The administration machine.
pub const ADMIN: &str = "10.0.0.100";
/// Where `cluster init` writes the cluster directory.
pub const CLUSTER_DIRECTORY: &str = "~/.local/share/metastore/cluster";
/// A program that every machine has.
pub const JAR: &str = "/usr/share/metastore/examples/hello.jar";
/// Starts the line with which a command names the default context's cluster. The manual omits that line.
const CLUSTER_NOTICE: &str = "using the cluster at ";

const SET_UP_PACKAGE: &str = "cp /srv/systemd/metastore-* /usr/lib/systemd/system
    sed -i s,/opt/metastore/bin,/usr/bin, /usr/lib/systemd/system/metastore-*
    sh /srv/systemd/prepare-host.sh";
const SET_UP_ARCHIVE: &str =
    "sh /opt/metastore/systemd/prepare-host.sh; cp /opt/metastore/systemd/metastore-* /etc/systemd/system";
/// Writes a stand-in for Java. A job runs forever, unless its last argument is `finish`.
const SET_UP_JAVA: &str = r#"cat > /opt/java <<'END'
#!/bin/sh
case "$*" in
  -version) echo 'openjdk version "17.0.0"' >&2 ;;
  *' finish') ;;
  *) exec sleep 86400 ;;
esac
END
chmod 755 /opt/java"#;
/// The line of a node's config that selects the stand-in.
pub const JAVA_SETTING: &str = r#"engine.process.java = "/opt/java""#;

/// The machines.
pub struct Site {
    hosts: Hosts,
    /// Texts of the pages, and what they are here.
    replacements: Vec<(String, String)>,
    /// The script that gives a new machine its software.
    set_up: String,
    /// The script that precedes all commands.
    profile: &'static str,
}

/// What commands did.
struct Did {
    well: bool,
    printed: String,
}

impl Site {
    /// Installs the cluster. Returns when it serves, or `None` after a skip.
    pub fn install() -> Option<Self> {
        Self::install_with(&[])
    }

    /// Like [`Self::install`]. Every machine has each path of `mounts` at the second path.
    pub fn install_with(mounts: &[(&Path, &Path)]) -> Option<Self> {
        let site = Self::with_package(mounts)?;
        site.ok(&format!("metactl cluster init --hosts {}", HOSTS.join(",")));
        site.ok(&format!(
            "echo '{JAVA_SETTING}' | tee -a {CLUSTER_DIRECTORY}/processes/jobmaster-*/config.toml"
        ));
        site.ok("metactl cluster install");
        Some(site)
    }

    /// Boots hosts that have the package's files, but no configs. Returns `None` after a skip.
    pub fn with_package(mounts: &[(&Path, &Path)]) -> Option<Self> {
        let [metactl, metastored] = ["metactl", "metastored"].map(binaries::path);
        let units = binaries::root().join("deploy/systemd");
        let package = [
            (metactl.as_path(), Path::new("/usr/bin/metactl")),
            (&metastored, Path::new("/usr/bin/metastored")),
            (&units, Path::new("/srv/systemd")),
        ];
        Self::start(&[&package[..], mounts].concat(), SET_UP_PACKAGE, "")
    }

    /// Boots hosts that have the archive and its units, but no configs. Returns `None` after a skip.
    pub fn with_archive() -> Option<Self> {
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
        let site =
            Self { hosts, replacements: Vec::new(), set_up: format!("{set_up}\n{SET_UP_JAVA}"), profile };
        HOSTS.into_iter().for_each(|host| site.boot(host));
        Some(site)
    }

    /// Where the test declares the faults that it injects.
    pub fn faults(&self) -> &OwnFaults {
        &self.hosts.faults
    }

    /// Where something is that the pages know by another address or path.
    pub fn is_at(&mut self, documented: &str, here: &str) {
        self.replacements.push((documented.to_owned(), here.to_owned()));
    }

    /// Writes a file of a machine.
    pub fn write(&self, machine: &str, path: &str, text: &str) {
        self.ok_on(machine, &format!("cat > {path} <<'END OF FILE'\n{}\nEND OF FILE", text.trim_end()));
    }

    /// Runs the procedure in a section of the manual, given as `PAGE#ANCHOR`.
    pub fn follow(&self, link: &str) {
        self.follow_way(link, false);
    }

    /// Runs a procedure, and takes the alternative where it offers one.
    pub fn follow_second_way(&self, link: &str) {
        self.follow_way(link, true);
    }

    fn follow_way(&self, link: &str, second: bool) {
        let mut steps: Vec<Step> = Vec::new();
        for step in page::steps(&page::section(link)) {
            match (step.instead, second) {
                (false, _) => steps.push(step),
                (true, true) => *steps.last_mut().expect("it stands for the step before") = step,
                (true, false) => {}
            }
        }
        assert!(!steps.is_empty(), "{link} has no commands");
        for step in steps {
            if step.on.is_empty() {
                self.take(link, ADMIN, &step);
            }
            step.on.iter().for_each(|machine| self.take(link, machine, &step));
        }
    }

    fn take(&self, link: &str, on: &str, step: &Step) {
        let attempt = || {
            let did = self.run(on, &step.commands);
            println!("{on}: {}\n{}", step.commands, did.printed);
            let (well, wanted) = match &step.shows {
                // An operator is told of a failure in advance, or something is wrong.
                Some(shown) => {
                    let may_fail = shown.text.contains("metactl: ");
                    (fits(&shown.text, &did.printed) && (did.well || may_fail), shown.text.as_str())
                }
                None => (did.well, "that it succeeds"),
            };
            if well {
                Ok(())
            } else {
                Err(format!("it prints\n{}\nand the page says\n{wanted}", did.printed))
            }
        };
        let within = if step.shows.as_ref().is_some_and(|shown| shown.soon) { SOON } else { Duration::ZERO };
        eventually(within, &format!("{link}, {on}: {}", step.commands), attempt);
    }

    /// Commands that must succeed, given anywhere: what they print.
    pub fn ok(&self, commands: &str) -> String {
        self.ok_on(ADMIN, commands)
    }

    /// Commands that must succeed on a machine: what they print.
    pub fn ok_on(&self, machine: &str, commands: &str) -> String {
        let did = self.run(machine, commands);
        assert!(did.well, "{commands}:\n{}", did.printed);
        did.printed.trim_end().to_owned()
    }

    /// Whether commands succeed on a machine.
    pub fn try_on(&self, machine: &str, commands: &str) -> bool {
        self.run(machine, commands).well
    }

    /// Runs the commands of `write` repeatedly during `work`, and returns how often they succeeded. They may fail only
    /// with the text `harmless`.
    pub fn repeated_meanwhile(
        &self,
        write: impl Fn(usize) -> String + Sync,
        harmless: &str,
        work: impl FnOnce(),
    ) -> usize {
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut writes = 0;
                while !done.load(Ordering::Relaxed) {
                    let did = self.run(ADMIN, &write(writes));
                    let again = did.printed.contains(harmless);
                    assert!(did.well || again, "write {writes}: {}", did.printed);
                    writes += usize::from(did.well);
                }
                writes
            });
            let worked = catch_unwind(AssertUnwindSafe(work));
            done.store(true, Ordering::Relaxed);
            let writes = writer.join();
            worked.and(writes).unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Waits until commands succeed.
    pub fn soon(&self, commands: &str) -> String {
        eventually(SOON, commands, || {
            let did = self.run(ADMIN, commands);
            if did.well { Ok(did.printed) } else { Err(did.printed) }
        })
    }

    /// Destroys a host with its disk, and boots one at its address that has only the software.
    pub fn replace_with_empty(&self, host: &str) {
        self.hosts.wipe(&host_name(host));
        self.boot(host);
    }

    /// Cuts a host's power. It boots from its disk at the next command.
    pub fn cut(&self, host: &str) {
        self.hosts.cut(&host_name(host));
    }

    fn boot(&self, machine: &str) {
        self.hosts.boot(&host_name(machine), machine, &self.set_up);
    }

    /// Boots the machine at its first use.
    fn run(&self, machine: &str, commands: &str) -> Did {
        self.boot(machine);
        let commands =
            self.replacements.iter().fold(commands.to_owned(), |text, (page, here)| text.replace(page, here));
        let script = format!("exec 2>&1; {}\n{commands}", self.profile);
        let name = host_name(machine);
        let user = if machine == ADMIN { "admin" } else { "root" };
        let output =
            self.hosts.run(&[user, &name, "timeout", STEP_S, "bash", "-euo", "pipefail", "-c", &script]);
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let printed: String =
            printed.split_inclusive('\n').filter(|line| !line.starts_with(CLUSTER_NOTICE)).collect();
        let printed = self.replacements.iter().fold(printed, |text, (page, here)| text.replace(here, page));
        Did { well: output.status.success(), printed }
    }
}

/// Returns the name that `hosts.sh` has for an address, such as `r2` for 10.0.0.2.
fn host_name(address: &str) -> String {
    address.replace("10.0.0.", "r")
}
