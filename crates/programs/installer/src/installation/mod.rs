//! Describes the processes of an installation, and runs commands on their hosts.
//!
//! The start scripts (`scripts`) and the operations on hosts (`site`) both build on this. A host may have an earlier
//! release, so it is asked only to run its `process.sh` or a script that is sent along.

pub mod config;
mod config_file;
pub mod inventory;
mod launch;
pub(crate) mod lists;
mod names;
mod remote;
pub mod survey;

use std::path::{Component, Path, PathBuf};

use ctl_client::exit::Failure;

pub(crate) use self::config_file::ConfigFile;
pub(crate) use self::launch::{Peers, Route, settings};
pub(crate) use self::names::assign_names;
pub use self::remote::in_parallel;
pub(crate) use self::remote::{Input, Output, Terminal, address_of, is_local, quote, same_host};
use self::survey::Record;
use crate::setup::{Kind, Process};

/// The unpacked archive, which has the same path on every host.
#[derive(Debug, Clone, Default)]
pub struct Home {
    /// The archive's top directory.
    pub path: PathBuf,
    /// The cluster directory, if the user named one.
    pub(crate) named_directory: Option<PathBuf>,
    /// Hosts that need no ssh although they are not loopback addresses.
    pub(crate) this_machine: Vec<String>,
}

impl Home {
    /// The path of `below`, as an argument of a command.
    pub(crate) fn file(&self, below: &str) -> String {
        self.path.join(below).display().to_string()
    }
}

/// A listed process, with what is known about its data.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub process: Process,
    /// Whether its line names a port.
    pub has_port: bool,
    /// Why it must not be started.
    pub problem: Option<String>,
    pub record: Option<Record>,
}

impl Entry {
    pub(crate) fn new(process: Process) -> Self {
        Self { process, has_port: true, problem: None, record: None }
    }
}

/// The processes of a cluster that the start scripts run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Layout {
    /// In the order of the lists.
    pub entries: Vec<Entry>,
    /// Whether the processes come from the inventory of a secured cluster, and not from the host lists.
    pub is_secured: bool,
    /// The cluster directory, unless the cluster is not secured or the directory is stored offline.
    pub directory: Option<PathBuf>,
}

impl Layout {
    /// Reads the inventory if there is one, and otherwise the host lists.
    pub(crate) fn read(home: &Home) -> Result<Self, Failure> {
        match inventory::find(home)? {
            Some(found) => inventory::read(home, found),
            None => lists::read(home),
        }
    }

    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.process.kind == kind)
    }

    pub(crate) fn replicas(&self) -> Vec<Process> {
        self.of_kind(Kind::Replica).map(|entry| entry.process.clone()).collect()
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|entry| entry.process.host.as_str())
    }

    /// Whether jobs run in nodes, and not in the dispatchers.
    pub(crate) fn has_separate_jobmasters(&self, home: &Home) -> Result<bool, Failure> {
        if self.is_secured {
            return Ok(self.of_kind(Kind::Dispatcher).all(|entry| entry.process.second_port.is_none()));
        }
        let printed = config::print(&home.path, Kind::Dispatcher, &home.path.join("conf/dispatcher.toml"));
        let printed = printed.map_err(|failure| failure.with_context("conf/dispatcher.toml is invalid"))?;
        Ok(config::value(&printed, crate::setup::SEPARATE_JOBMASTERS) == "true")
    }

    /// Fails if two of the processes that are started would listen on one port of a host.
    pub(crate) fn check_ports(&self, home: &Home, separate_jobmasters: bool) -> Result<(), Failure> {
        let mut taken = std::collections::HashMap::new();
        for Entry { process, .. } in Kind::ALL.into_iter().flat_map(|kind| self.of_kind(kind)) {
            let ports = match (process.kind, separate_jobmasters) {
                (Kind::Jobmaster, false) => [None, None],
                (Kind::Dispatcher, true) => [Some(process.port), None],
                _ => [Some(process.port), process.second_port],
            };
            for port in ports.into_iter().flatten() {
                if let Some(other) = taken.insert((same_host(&process.host), port), &process.name) {
                    return Err(Failure::usage(format!(
                        "{} and {other} would both listen on port {port} of {}: see {}",
                        process.name,
                        process.host,
                        home.file("conf")
                    )));
                }
            }
        }
        Ok(())
    }
}

/// The value of an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Resolves links, and a leading `~` that no shell expanded. The path need not exist.
pub(crate) fn absolute_path(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    let path = match (path.strip_prefix("~"), variable("HOME")) {
        (Ok(rest), Some(home)) if !path.exists() => Path::new(&home).join(rest),
        _ => path.to_owned(),
    };
    let mut resolved = PathBuf::new();
    for part in std::path::absolute(&path).unwrap_or(path).components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}
