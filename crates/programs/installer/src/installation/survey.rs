//! Finds the processes and data directories on the hosts, from what `survey.sh` prints there.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cluster_clock::monotonic_ms;
use ctl_client::address::without_scheme;
use syntax::address::host_port;

use super::{Home, address_of, config, in_parallel, lists::is_name, same_host};
use crate::setup::{Kind, Process};

const SCRIPT: &str = include_str!("survey.sh");

/// Where the address of a record comes from, in ascending order of trust.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    None,
    Log,
    Directory,
    Process,
}

/// The state in a process's data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Data {
    Absent,
    Empty,
    /// Tells two directories of one name apart.
    Id(String),
}

/// A process that is running.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Running {
    /// Its start time and process id, which a restart changes.
    pub instance: (u64, u64),
    /// False if the binary on the disk was replaced after its start.
    pub has_installed_binary: bool,
    /// Its `store.endpoints`, as `HOST:PORT`.
    pub endpoints: Vec<String>,
}

/// A process that runs on a host, or has its data there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub name: String,
    pub kind: Kind,
    /// The address on which it listens or last listened. Empty if that is unknown.
    pub host: String,
    pub port: u16,
    /// 0 if it is unknown.
    pub node_port: u16,
    pub source: Source,
    pub data: Data,
    pub running: Option<Running>,
}

impl Record {
    pub(crate) fn new(name: &str, kind: Kind) -> Self {
        let (host, port, node_port, running) = Default::default();
        Self {
            name: name.to_owned(),
            kind,
            host,
            port,
            node_port,
            source: Source::None,
            data: Data::Absent,
            running,
        }
    }

    /// Sets the address from `HOST:PORT`, unless a more trusted source has.
    pub(crate) fn locate(&mut self, address: &str, source: Source) {
        let split =
            address.rsplit_once(':').and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
        if let Some((host, port)) = split.filter(|_| source >= self.source) {
            (self.host, self.port, self.source) = (host, port, source);
        }
    }

    /// Sets the addresses from words of the form `KEY=VALUE`.
    fn configure(&mut self, settings: &str, source: Source) {
        if source >= self.source {
            self.locate(setting(settings, &format!("listen.{}", config::port_name(self.kind))), source);
            let node = setting(settings, "listen.node").rsplit(':').next();
            self.node_port = node.and_then(|port| port.parse().ok()).unwrap_or(0);
        }
    }
}

fn setting<'a>(words: &'a str, key: &str) -> &'a str {
    words.split_whitespace().find_map(|word| word.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default()
}

/// A reading of a host's wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    reading_ms: u64,
    /// The monotonic clock of this machine when the reading had arrived.
    arrived_ms: u64,
}

impl Clock {
    /// Returns what the host's clock shows now, in Unix milliseconds. The result may be a few seconds behind.
    pub(crate) fn now_ms(self) -> u64 {
        self.reading_ms.saturating_add(monotonic_ms() - self.arrived_ms)
    }
}

/// What one host has.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Ordered by role and number.
    pub(crate) records: Vec<Record>,
    pub(crate) is_installed: bool,
    /// Whether the units run the package's binary, and not an archive's.
    pub(crate) has_package: bool,
    /// What the binary prints for `--version`, and its size.
    pub(crate) binary: String,
    /// The digests of the release that `cluster upgrade` has installed, and of one that it has only copied.
    pub(crate) release: Option<String>,
    pub(crate) staged: Option<String>,
    /// The roles whose restart stops their jobs, because of their unit or systemd's version.
    pub(crate) stops_jobs: BTreeSet<Kind>,
    /// The printed config of each systemd unit.
    pub configs: BTreeMap<Kind, String>,
    /// The text of the file behind each of `configs`.
    pub(crate) files: BTreeMap<Kind, String>,
    /// Why a unit's config could not be printed. Only a [lenient](Survey::lenient) survey has such a host.
    pub(crate) unreadable: BTreeMap<Kind, String>,
    pub(crate) clock: Option<Clock>,
}

impl Host {
    fn parse(facts: &str, arrived_ms: u64) -> Self {
        let (mut host, mut units) = (Self::default(), BTreeMap::new());
        for line in facts.lines() {
            let (fact, rest) = line.split_once(' ').unwrap_or((line, ""));
            let (subject, text) = rest.split_once(' ').unwrap_or((rest, ""));
            match (fact, Kind::of_role(subject)) {
                ("installed", _) => (host.is_installed, host.binary) = (true, rest.to_owned()),
                ("clock", _) => {
                    let clock = |seconds: u64| Clock { reading_ms: seconds.saturating_mul(1000), arrived_ms };
                    host.clock = rest.parse().ok().map(clock);
                }
                ("package", _) => host.has_package = true,
                ("release", _) => host.release = Some(rest.to_owned()),
                ("staged", _) => host.staged = Some(rest.to_owned()),
                ("config", Some(kind)) => host.configs.entry(kind).or_default().extend([text, "\n"]),
                ("file", Some(kind)) => match decode_file(text) {
                    Ok(text) => drop(host.files.insert(kind, text)),
                    Err(error) => drop(host.unreadable.insert(kind, error.to_string())),
                },
                ("unreadable", Some(kind)) => drop(host.unreadable.insert(kind, text.to_owned())),
                ("stops-jobs", Some(kind)) => drop(host.stops_jobs.insert(kind)),
                ("unit", Some(kind)) => drop(units.insert(kind, text)),
                ("process", _) => host.add_process(rest),
                ("directory" | "id" | "addresses" | "log", _) => host.add_directory(fact, subject, text),
                _ => {}
            }
        }
        host.records.retain(|record| record.running.is_some() || record.data != Data::Absent);
        for (kind, printed) in &host.configs {
            let endpoints = config::value(printed, "store.endpoints");
            let running = units.get(kind).and_then(|unit| running(unit, endpoints));
            host.records.push(Record { running, ..Record::new(config::value(printed, "node.name"), *kind) });
        }
        host.records.sort_by_key(|record| (record.kind, record.name.len(), record.name.clone()));
        host
    }

    /// Says why the config of a unit on this host, which is `name`, could not be printed.
    fn config_problem(&self, name: &str) -> Option<String> {
        let (kind, reason) = self.unreadable.first_key_value()?;
        Some(match self.is_installed {
            true => format!("the config of the {} on {name} is invalid: {}", kind.name(), reason.trim()),
            false => format!("{name} has configs, but Metastore is not installed there: {}", reason.trim()),
        })
    }

    fn record(&mut self, name: &str) -> Option<&mut Record> {
        let kind = Kind::of_process(name).filter(|_| is_name(name))?;
        if self.records.iter().all(|record| record.name != name) {
            self.records.push(Record::new(name, kind));
        }
        self.records.iter_mut().find(|record| record.name == name)
    }

    fn add_process(&mut self, text: &str) {
        let Some(found) = running(text, setting(text, "store.endpoints")) else { return };
        let Some(record) = self.record(setting(text, "node.name")) else { return };
        // A child has its parent's command line until it executes another program.
        if record.running.as_ref().is_none_or(|other| found.instance < other.instance) {
            record.configure(text, Source::Process);
            record.running = Some(found);
        }
    }

    fn add_directory(&mut self, fact: &str, name: &str, text: &str) {
        let Some(record) = self.record(name) else { return };
        match fact {
            // A replica has no state until it has an identity.
            "directory" if record.kind != Kind::Replica => record.data = Data::Empty,
            "id" => record.data = Data::Id(text.to_owned()),
            "addresses" => record.configure(text, Source::Directory),
            "log" => {
                let url = text.split_once('=').unwrap_or_default().1.split(' ').next().unwrap_or_default();
                record.locate(without_scheme(url).split('/').next().unwrap_or_default(), Source::Log);
            }
            _ => {}
        }
    }
}

/// Returns the version in the output of `metastored --version`, or in a [`Host::binary`].
pub(crate) fn version_in(printed: &str) -> &str {
    printed.split([' ', ',', '\n']).nth(1).unwrap_or_default()
}

fn decode_file(encoded: &str) -> anyhow::Result<String> {
    Ok(syntax::text::decode(&BASE64_STANDARD.decode(encoded)?)?.into_owned())
}

/// Parses `START-TIME PID BINARY ...`. Returns `None` if the process ended while it was read.
fn running(text: &str, endpoints: &str) -> Option<Running> {
    let mut words = text.split(' ');
    let instance = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    let urls: Vec<&str> =
        serde_json::from_str(endpoints).unwrap_or_else(|_| endpoints.split_terminator(',').collect());
    let address = |url| host_port(without_scheme(url), Some(Kind::Replica.default_port())).ok();
    let endpoints = urls
        .into_iter()
        .filter_map(address)
        .map(|it| it.to_lowercase().replace("localhost:", "127.0.0.1:"))
        .collect();
    Some(Running { instance, has_installed_binary: words.next()? == "installed", endpoints })
}

/// The hosts that have been read, by `same_host`.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The directory of the units' configs, if systemd runs the processes.
    pub systemd: Option<String>,
    pub(crate) hosts: BTreeMap<String, Result<Host, String>>,
    /// The hosts that have let the user in, and still could not be read, as when sudo is refused.
    pub(crate) rejecting: BTreeSet<String>,
    addresses: BTreeMap<String, String>,
    is_lenient: bool,
}

impl Survey {
    pub(crate) fn new(systemd: Option<String>) -> Self {
        Self { systemd, ..Self::default() }
    }

    /// Also accepts a host that has an invalid config, or configs without a program.
    pub(crate) fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    /// Reads those of `hosts` that have not been read yet, all at once.
    pub fn add<'a>(&mut self, home: &Home, hosts: impl IntoIterator<Item = &'a str>) {
        let new: BTreeMap<_, _> = hosts.into_iter().map(|host| (same_host(host), host)).collect();
        let new: Vec<_> = new.into_iter().filter(|(key, _)| !self.hosts.contains_key(key)).collect();
        let words = home.script(SCRIPT, &[], self.systemd.as_deref());
        let outputs =
            in_parallel(&new, |(key, host)| (home.run(host, &words, None), monotonic_ms(), address_of(key)));
        for ((key, _), (output, arrived_ms, address)) in new.into_iter().zip(outputs) {
            let host = match output.is_ok && output.out.lines().any(|line| line == "end of records") {
                true => Ok(Host::parse(&output.out, arrived_ms)),
                false => Err(format!(
                    "cannot {} of {key}: {}",
                    if self.systemd.is_some() { "read the units" } else { "list the data directories" },
                    output.err.trim().replace('\r', "")
                )),
            };
            let host = host.and_then(|host| match host.config_problem(&key).filter(|_| !self.is_lenient) {
                Some(problem) => Err(problem),
                None => Ok(host),
            });
            if host.is_err() && !output.is_disconnected {
                self.rejecting.insert(key.clone());
            } else {
                self.rejecting.remove(&key);
            }
            self.addresses.insert(key.clone(), address.unwrap_or_else(|_| key.clone()));
            self.hosts.insert(key, host);
        }
    }

    /// Reads a host again.
    pub(crate) fn refresh(&mut self, home: &Home, host: &str) {
        self.hosts.remove(&same_host(host));
        self.add(home, [host]);
    }

    /// `None` unless the host could be read.
    pub fn host(&self, host: &str) -> Option<&Host> {
        self.hosts.get(&same_host(host))?.as_ref().ok()
    }

    /// Why the host could not be read.
    pub fn error(&self, host: &str) -> Option<&str> {
        self.hosts.get(&same_host(host))?.as_ref().err().map(String::as_str)
    }

    /// The address to which the host's name resolves.
    pub(crate) fn address(&self, host: &str) -> &str {
        self.addresses.get(&same_host(host)).map_or("", String::as_str)
    }

    pub(crate) fn records(&self, host: &str) -> &[Record] {
        self.host(host).map_or(&[], |host| &host.records)
    }

    /// Each record of every host that could be read, with its host.
    pub(crate) fn all_records(&self) -> impl Iterator<Item = (&str, &Record)> {
        self.hosts
            .keys()
            .flat_map(|host| self.records(host).iter().map(move |record| (host.as_str(), record)))
    }

    /// The record of the process's name on its host.
    pub(crate) fn record(&self, process: &Process) -> Option<&Record> {
        self.records(&process.host).iter().find(|record| record.name == process.name)
    }

    /// The text of the process's config file, if its host has a valid one with the process's name.
    pub fn config_file(&self, process: &Process) -> Option<&str> {
        self.record(process)?;
        self.host(&process.host)?.files.get(&process.kind).map(String::as_str)
    }

    pub(crate) fn running(&self, process: &Process) -> Option<&Running> {
        self.record(process)?.running.as_ref()
    }
}
