//! Executes the steps that act on hosts, for the start scripts and for systemd.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Stdio;

use super::intent::Intent;
use super::release::Release;
use super::{Options, configure};
use crate::commands::cluster::installation::inventory::{self, Found, KEY_FILE};
use crate::commands::cluster::installation::survey::Survey;
use crate::commands::cluster::installation::{
    Home, Input, Output, Peers, Route, Terminal, absolute_path, config, in_parallel, lists, same_host,
};
use crate::commands::cluster::setup::{self, Kind, Process, Validity, members};
use crate::exit::Failure;

const SCRIPT: &str = include_str!("host.sh");
const DEFAULT_HOME: &str = "/opt/metastore";
const THIS_MACHINE: &str = "localhost";

/// Where the cluster is installed, and what runs its processes.
pub struct Site {
    pub home: Home,
    /// The directory of the units' configs, if systemd runs the processes.
    pub systemd: Option<String>,
    /// The cluster directory, if this machine has one.
    pub directory: Option<PathBuf>,
}

impl Site {
    pub fn open(options: &Options) -> Result<Self, Failure> {
        let own = || own_home().filter(|_| !options.systemd);
        let path = options.home.clone().or_else(own).unwrap_or_else(|| DEFAULT_HOME.into());
        let path = std::path::absolute(&path).map_err(|error| Failure::of_file(&path, error))?;
        let home = Home {
            path,
            named_directory: options.location.named().map(absolute_path),
            this_machine: Vec::new(),
        };
        let candidate = home.named_directory.clone().unwrap_or_else(|| home.path.join("secure"));
        if candidate.join(".commit").exists() {
            // This completes a change that was interrupted.
            members::listed(&candidate)?;
        }
        let directory = match inventory::find(&home)? {
            Some(Found::Directory(directory)) => Some(directory),
            Some(Found::Copy(_)) | None => None,
        };
        Ok(Self { home, systemd: options.systemd.then(|| options.config_dir.clone()), directory })
    }

    /// The config file of a role on the hosts.
    pub fn config(&self, kind: Kind) -> String {
        format!("{}/{}.toml", self.systemd.clone().unwrap_or_else(|| self.home.file("conf")), kind.name())
    }

    /// Runs an operation of `host.sh`.
    pub fn operate(&self, host: &str, arguments: &[&str], input: Option<Input>) -> Result<String, Failure> {
        report(self.home.run(host, &self.home.script(SCRIPT, arguments, self.systemd.is_some()), input))
    }

    fn execute(&self, host: &str, words: &[&str]) -> Result<String, Failure> {
        report(self.home.run(host, &self.home.script(r#"exec "$@""#, words, self.systemd.is_some()), None))
    }

    fn write(&self, host: &str, file: &str, text: &str) -> Result<(), Failure> {
        let input = |to: &mut dyn Write| to.write_all(text.as_bytes());
        self.operate(host, &["write", file, &text.len().to_string()], Some(&input)).map(drop)
    }

    /// Fails unless the `metastored` in `bin` runs on the host and accepts the process's config.
    pub fn check_config(&self, process: &Process, bin: &str) -> Result<(), Failure> {
        // The start scripts complete a config with their own settings, so only its keys can be checked.
        let check = if self.systemd.is_some() { "--check-config" } else { "--print-config" };
        let (server, config) = (self.home.file(&format!("{bin}/metastored")), self.config(process.kind));
        self.execute(&process.host, &[&server, process.kind.name(), "--config", &config, check]).map(drop)
    }
}

/// The archive that contains this program. A link to it is preferred, because the start scripts also keep the path by
/// which they were called, and a new host gets only one path.
fn own_home() -> Option<PathBuf> {
    let real = setup::home().canonicalize().ok()?;
    let search = std::env::var_os("PATH").unwrap_or_default();
    let called =
        std::env::args_os().next().and_then(|program| Some(PathBuf::from(program).parent()?.to_owned()));
    let above = called
        .into_iter()
        .chain(std::env::split_paths(&search))
        .filter_map(|bin| Some(bin.parent()?.to_owned()));
    let mut paths = above.chain(std::env::var_os("PWD").map(PathBuf::from)).chain([DEFAULT_HOME.into()]);
    paths.find(|path| path.is_absolute() && path.canonicalize().is_ok_and(|path| path == real)).or(Some(real))
}

/// Returns a command's output, and passes its warnings on.
fn report(output: Output) -> Result<String, Failure> {
    let warnings = output
        .err
        .lines()
        .filter(|line| output.is_ok && (line.starts_with("warning: ") || line.ends_with("SIGKILL")));
    warnings.for_each(|line| warn(line.trim_start_matches("warning: ")));
    output.into_result()
}

pub fn warn(text: impl std::fmt::Display) {
    crate::show::Progress::new().line(format!("warning: {text}"));
}

/// The hosts of one command.
pub struct Hosts<'a> {
    pub site: &'a Site,
    pub intent: &'a Intent,
    pub survey: &'a Survey,
}

impl Hosts<'_> {
    pub fn stage(&self, host: &str, release: &Release) -> Result<(), Failure> {
        self.site.operate(host, &["stage"], Some(&|to| release.pack(to)))?;
        let mut processes = self.intent.keep.iter().filter(|process| same_host(&process.host) == host);
        processes.try_for_each(|process| self.site.check_config(process, "bin/.staged"))?;
        self.site.operate(host, &["staged", &release.digest], None).map(drop)
    }

    /// Upgrades the archive from which the operator runs these commands, if it is not a host's.
    pub fn upgrade_this_machine(&self, release: &Release) {
        let (site, mut survey) =
            (Site { home: self.site.home.clone(), systemd: None, directory: None }, Survey::default());
        survey.add(&site.home, [THIS_MACHINE]);
        if survey.host(THIS_MACHINE).is_some_and(|it| it.is_installed && it.release != self.intent.release) {
            let upgraded = (site.operate(THIS_MACHINE, &["stage"], Some(&|to| release.pack(to))))
                .and_then(|_| site.operate(THIS_MACHINE, &["staged", &release.digest], None))
                .and_then(|_| site.operate(THIS_MACHINE, &["install"], None));
            if let Err(failure) = upgraded {
                warn(format!("{} on this machine is not upgraded: {failure}", site.home.file("bin")));
            }
        }
    }

    /// The existing processes on reachable hosts, those of `kind` first.
    pub fn models(&self, kind: Kind) -> impl Iterator<Item = &Process> {
        let existing = self.intent.keep.iter().chain(&self.intent.remove);
        let mut found: Vec<_> = existing.filter(|process| self.survey.record(process).is_some()).collect();
        found.sort_by_key(|process| process.kind != kind);
        found.into_iter()
    }

    /// Copies from a host of the cluster, so that the new one gets the same release and settings.
    pub fn provision(&self, host: &str) -> Result<(), Failure> {
        let kind =
            self.intent.add.iter().find(|it| same_host(&it.host) == host).map_or(Kind::Replica, |it| it.kind);
        let source = self.models(kind).next().map_or(THIS_MACHINE, |model| &model.host);
        let copy = |to: &mut dyn Write| {
            let mut pack = self.site.home.command(
                source,
                &self.site.home.script(SCRIPT, &["pack"], false),
                Terminal::NoInput,
            );
            let mut child = pack.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
            let copied = child.stdout.take().map_or(Ok(0), |mut archive| io::copy(&mut archive, to));
            let status = child.wait()?;
            copied?;
            if status.success() {
                Ok(())
            } else {
                Err(io::Error::other(format!("cannot read them on {source}")))
            }
        };
        self.site.operate(host, &["provision"], Some(&copy)).map(drop)
    }

    pub fn register(&self, validity: Validity) -> Result<(), Failure> {
        let Intent { add, remove, .. } = self.intent;
        if let Some(directory) = &self.site.directory {
            return members::add(directory, add, validity);
        }
        // A line gets the name that is remembered for its address.
        add.iter().for_each(|process| self.site.home.remember(process));
        let leaving = remove.iter().filter(|_| !self.intent.is_in_place());
        lists::update(&self.site.home, add, &self.intent.wanted().chain(leaving).cloned().collect::<Vec<_>>())
    }

    pub fn unregister(&self) -> Result<(), Failure> {
        if let Some(directory) = &self.site.directory {
            return members::remove(directory, &self.intent.remove);
        }
        // The name stays reserved, but its address is free.
        for process in &self.intent.remove {
            self.site.home.remember(&Process { host: "-".to_owned(), port: 0, ..process.clone() });
        }
        lists::update(
            &self.site.home,
            &self.intent.remove,
            &self.intent.wanted().cloned().collect::<Vec<_>>(),
        )
    }

    pub fn distribute(&self) -> Result<(), Failure> {
        let Site { home, systemd, directory } = self.site;
        let mut processes: Vec<_> = self.intent.wanted().collect();
        for Process { name, host, .. } in processes.extract_if(.., |it| self.survey.host(&it.host).is_none())
        {
            warn(format!("{host} is unreachable: send {name} the changed files once it is back"));
        }
        let results = match (directory, systemd) {
            (Some(directory), None) => {
                inventory::keep(home, directory)?;
                in_parallel(&processes, |process| {
                    report(inventory::push(home, Some(directory), process)).map(drop)
                })
            }
            (Some(directory), Some(_)) => {
                let list = members::read(directory, "crl.pem")?;
                in_parallel(&processes, |process| match self.setting(process, "tls.crl-file") {
                    "" => Ok(()),
                    file => self.site.write(&process.host, file, &list),
                })
            }
            (None, _) => {
                let hosts: BTreeSet<_> =
                    processes.iter().map(|it| &it.host).filter(|it| home.needs_ssh(it)).collect();
                let send = |host: &&String| {
                    self.site.operate(host, &["lists"], Some(&|to| lists::pack(home, to))).map(drop)
                };
                // Two names may denote one machine, so the hosts take turns.
                hosts.iter().map(send).collect()
            }
        };
        results.into_iter().collect()
    }

    /// The printed config of a process's unit. Empty without systemd.
    pub fn printed_config(&self, process: &Process) -> &str {
        let host = self.survey.record(process).and_then(|_| self.survey.host(&process.host));
        host.and_then(|host| host.configs.get(&process.kind)).map_or("", String::as_str)
    }

    fn setting(&self, process: &Process, key: &str) -> &str {
        config::value(self.printed_config(process), key)
    }

    fn systemctl(&self, process: &Process, verb: &[&str]) -> Result<(), Failure> {
        let unit = format!("metastore-{}", process.kind.name());
        self.site.execute(&process.host, &[&["systemctl"], verb, &[&unit]].concat()).map(drop)
    }

    pub fn start(&self, process: &Process) -> Result<(), Failure> {
        if self.site.systemd.is_some() {
            let is_new = self.intent.add.contains(process);
            return self
                .systemctl(process, if is_new { &["enable", "--quiet", "--now"] } else { &["start"] });
        }
        let mut replicas = self.intent.wanted_replicas();
        // A new replica must know a member through which it can join.
        if process.kind == Kind::Replica && self.intent.keep.iter().all(|it| it.kind != Kind::Replica) {
            let is_free = |old: &&Process| self.intent.add.iter().all(|new| new.address() != old.address());
            replicas.extend(
                self.intent.remove.iter().filter(|it| it.kind == Kind::Replica).filter(is_free).cloned(),
            );
        }
        let (separate_jobmasters, directory) =
            (self.intent.separate_jobmasters, self.site.directory.as_deref());
        // Catching up may take longer than process.sh waits, so a later step waits for that.
        let route = if process.kind == Kind::Replica { Route::Live } else { Route::Ready };
        report(self.site.home.start(
            process,
            Peers { replicas: &replicas, separate_jobmasters, directory },
            route,
        ))
        .map(drop)
    }

    pub fn restart(&self, process: &Process) -> Result<(), Failure> {
        self.site.check_config(process, "bin")?;
        if self.site.systemd.is_none() {
            report(self.site.home.stop(&process.host, &process.name))?;
            return self.start(process);
        }
        if !self.intent.changes_processes() {
            return self.systemctl(process, &["restart"]);
        }
        let (file, endpoints) = (self.site.config(process.kind), self.intent.endpoints());
        let edited =
            configure::with_endpoints(&self.site.execute(&process.host, &["cat", &file])?, &endpoints);
        let edited =
            edited.ok_or_else(|| Failure::failed(format!("{file} must set store.endpoints on one line")))?;
        // The file changes only while the unit is stopped, so it always shows the endpoints of a running process.
        self.systemctl(process, &["stop"])?;
        self.site.write(&process.host, &file, &edited)?;
        if let Some(directory) = &self.site.directory {
            members::edit_config(directory, &process.name, |text| {
                configure::with_endpoints(text, &endpoints)
            })?;
        }
        self.start(process)
    }

    pub fn retire(&self, process: &Process) -> Result<(), Failure> {
        let Process { name, host, kind, .. } = process;
        if self.site.systemd.is_none() {
            return self.site.operate(host, &["retire", name], None).map(drop);
        }
        let (config, data) =
            (self.site.config(*kind), if *kind == Kind::Replica { "data-dir" } else { "work-dir" });
        // Only the keys that the cluster directory has provided are deleted.
        let secrets =
            self.site.directory.as_deref().map(|it| members::secrets_on_host(it, name)).transpose()?;
        let keys: Vec<_> =
            secrets.iter().flat_map(|it| ["tls.key", KEY_FILE].map(|key| format!("{it}/{key}"))).collect();
        let mut arguments = vec!["retire-unit", kind.name(), &config, name, self.setting(process, data)];
        arguments.extend(keys.iter().map(String::as_str));
        self.site.operate(host, &arguments, None).map(drop)
    }
}
