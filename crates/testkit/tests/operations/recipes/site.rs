//! The machines that the recipes speak of, on loopback: each is a directory that has its `/etc/metastore`,
//! `/var/lib/metastore` and `/opt/metastore`, an address of its own, and a small `systemctl` (see `machine/`). What a page
//! says is carried out as it stands, but for those paths and addresses.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{binaries, cluster, eventually, own_address};

use super::fits::fits;
use super::page::{self, Step};

/// What every machine has for itself.
const PATHS: [&str; 4] = ["/etc/metastore", "/var/lib/metastore", "/var/backups", "/opt"];
/// Machines that have an address. A process has 64 of them for all of its tests.
const MACHINES: u32 = 5;
/// Longest wait for what a page says comes soon.
const SOON: Duration = Duration::from_secs(60);
/// Longest run of a step's commands, in seconds.
const STEP_S: &str = "60";
/// Where commands are given that belong on no machine of the store.
const ANYWHERE: &str = "admin";

/// The machines.
pub struct Site {
    directory: Option<tempfile::TempDir>,
    path: PathBuf,
    /// The real address of each of the pages.
    addresses: BTreeMap<String, String>,
    /// What `METACTL_ENDPOINTS` says.
    endpoints: String,
}

/// What commands did.
struct Did {
    well: bool,
    printed: String,
}

impl Site {
    /// Replicas of these names, as in the manual's example cluster. Returns when they serve.
    pub fn start(replicas: &[&str]) -> Self {
        let directory = tempfile::Builder::new().prefix("recipe-").tempdir().expect("a temporary directory");
        let documented = (1..=MACHINES).map(|number| format!("10.0.0.{number}:"));
        let site = Self {
            path: directory.path().to_path_buf(),
            directory: Some(directory),
            addresses: documented.map(|address| (address, format!("{}:", own_address()))).collect(),
            endpoints: replicas
                .iter()
                .map(|name| format!("{}:2379", address(name)))
                .collect::<Vec<_>>()
                .join(","),
        };
        for name in replicas {
            site.configure(name);
            site.ok_on(name, "systemctl start metastore-replica");
        }
        site.soon("metactl endpoint health --cluster");
        site
    }

    /// Writes a replica's configuration: that of the example cluster, with its own name and address.
    pub fn configure(&self, name: &str) {
        let example = page::block(&page::section("operate/install.md#the-example-cluster"), "toml");
        let own = |line: &str| match line.starts_with("cluster.initial") {
            true => format!("{line}\n"),
            false => format!("{}\n", line.replace("r1", name).replace("10.0.0.1", &address(name))),
        };
        let config = example.lines().map(own).collect::<String>();
        self.write(name, "/etc/metastore/replica.toml", &config);
    }

    /// Where something is that the pages know by another address.
    pub fn is_at(&mut self, documented: &str, address: &str) {
        self.addresses.insert(documented.to_owned(), address.to_owned());
    }

    /// Writes a file of a machine.
    pub fn write(&self, name: &str, path: &str, text: &str) {
        std::fs::write(below(&self.machine(name), path), self.as_here(name, text))
            .expect("it can be written");
    }

    /// The root directory of a machine, made when it is first asked for.
    pub fn machine(&self, name: &str) -> PathBuf {
        let root = self.path.join(name);
        if !root.exists() {
            for path in PATHS {
                std::fs::create_dir_all(below(&root, path)).expect("a machine's directories");
            }
            let installed = root.join("opt/metastore-0.1.0-linux-x86_64");
            std::fs::create_dir(&installed).expect("its programs' directory");
            symlink(binaries::directory(), installed.join("bin")).expect("its programs");
            symlink(&installed, root.join("opt/metastore")).expect("a link to them");
        }
        root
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
                self.take(link, ANYWHERE, &step);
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
        self.ok_on(ANYWHERE, commands)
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
                    let did = self.run(ANYWHERE, &write(writes));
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
            let did = self.run(ANYWHERE, commands);
            if did.well { Ok(did.printed) } else { Err(did.printed) }
        })
    }

    /// A machine is gone at once, with all it has.
    pub fn dies(&self, name: &str) {
        self.kill(name);
        std::fs::remove_dir_all(self.machine(name)).expect("its disk can be lost");
    }

    /// SIGKILL to what runs on a machine.
    pub fn kill(&self, name: &str) {
        self.ok_on(name, "systemctl kill -s KILL 'metastore-*'");
    }

    fn run(&self, name: &str, commands: &str) -> Did {
        let root = self.machine(name);
        let own = binaries::root().join("crates/testkit/tests/operations/recipes/machine");
        let programs = root.join("opt/metastore/bin");
        let path = std::env::var("PATH").unwrap_or_default();
        let output = Command::new("timeout")
            .args([STEP_S, "bash", "-euo", "pipefail", "-c"])
            .arg(format!("exec 2>&1\n{}", self.as_here(name, commands)))
            .env_clear()
            .env("PATH", format!("{}:{}:{path}", own.display(), programs.display()))
            .env("METACTL_ENDPOINTS", self.as_here(name, &self.endpoints))
            .env("MACHINE", &root)
            .env("HOME", &root)
            .env("DEPLOY", binaries::root().join("deploy"))
            .current_dir(&root)
            .output()
            .expect("bash can be started");
        let printed = String::from_utf8_lossy(&output.stdout);
        Did { well: output.status.success(), printed: self.as_documented(name, &printed) }
    }

    /// The text of a page with the paths and addresses of this site.
    fn as_here(&self, machine: &str, text: &str) -> String {
        let root = self.machine(machine);
        let text = PATHS.iter().fold(text.to_owned(), |text, path| {
            text.replace(path, &below(&root, path).display().to_string())
        });
        self.addresses.iter().fold(text, |text, (documented, here)| text.replace(documented, here))
    }

    /// The reverse.
    fn as_documented(&self, machine: &str, text: &str) -> String {
        let text = text.replace(&self.machine(machine).display().to_string(), "");
        self.addresses.iter().fold(text, |text, (documented, here)| text.replace(here, documented))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for entry in std::fs::read_dir(&self.path).into_iter().flatten().flatten() {
            if entry.path().is_dir() {
                self.kill(&entry.file_name().to_string_lossy());
            }
        }
        // The disks of their own that machines have.
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let own = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        for mount in own.filter(|mount| Path::new(mount).starts_with(&self.path)) {
            let unmounted = Command::new("umount").arg(mount).status();
            assert!(
                unmounted.is_ok_and(|status| status.success()) || std::thread::panicking(),
                "{mount} stays"
            );
        }
        cluster::keep_if_failing(&mut self.directory);
    }
}

/// The address of `r2` in the pages: 10.0.0.2.
fn address(name: &str) -> String {
    format!("10.0.0.{}", name.trim_start_matches('r'))
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}
