//! Defines what a command is to achieve, and stores that until it is achieved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use ctl_client::exit::{CONFLICT, Failure};
use serde::{Deserialize, Serialize};

use crate::{
    installation::{
        lists::replace_file,
        same_host,
        survey::{Host, Survey},
    },
    setup::{Kind, Process},
};

pub(crate) const VERSION: u32 = 1;

/// The processes that a command keeps, adds and removes, with what cannot be observed once it has begun.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Intent {
    pub v: u32,
    pub cluster_id: u64,
    /// The command and its arguments. Only the same one continues this intent.
    pub command: String,
    pub keep: Vec<Process>,
    pub add: Vec<Process>,
    pub remove: Vec<Process>,
    /// The member id of each replica in `remove`. Its successor may have the same address.
    pub removed_members: BTreeMap<String, u64>,
    /// The processes in `keep` that are restarted, each with the instance that was running.
    pub restart: BTreeMap<String, Option<(u64, u64)>>,
    /// The digest of the release that the restarted processes are to run.
    pub release: Option<String>,
    /// The nodes that the operator had drained. They stay drained.
    pub drained: BTreeSet<String>,
    /// Those among them that were only cordoned. They are only cordoned afterwards too.
    #[serde(default)]
    pub cordoned: BTreeSet<String>,
    pub separate_jobmasters: bool,
}

impl Intent {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Process> {
        self.keep.iter().chain(&self.remove).chain(&self.add)
    }

    /// The processes that the cluster has afterwards.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &Process> {
        self.keep.iter().chain(&self.add)
    }

    pub(crate) fn wanted_replicas(&self) -> Vec<Process> {
        self.wanted().filter(|process| process.kind == Kind::Replica).cloned().collect()
    }

    /// The client addresses of the replicas afterwards.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.wanted_replicas().iter().map(|it| format!("{}:{}", same_host(&it.host), it.port)).collect()
    }

    /// The existing processes whose hosts can give their software to a new host.
    pub(crate) fn sources<'a>(&'a self, survey: &'a Survey) -> impl Iterator<Item = (&'a Process, &'a Host)> {
        let existing =
            self.keep.iter().chain(&self.remove).filter(|process| survey.record(process).is_some());
        let hosts = existing.filter_map(|process| Some((process, survey.host(&process.host)?)));
        // Only these commands keep the file of the package that they install.
        hosts.filter(|(_, host)| !host.has_package || host.release.is_some())
    }

    pub(crate) fn restarted(&self) -> impl Iterator<Item = &Process> {
        self.keep.iter().filter(|process| self.restart.contains_key(&process.name))
    }

    pub(crate) fn changes_processes(&self) -> bool {
        !self.add.is_empty() || !self.remove.is_empty()
    }

    /// Whether a new process takes the place of an old one on the same host, which must therefore go first.
    pub(crate) fn is_in_place(&self) -> bool {
        let succeeds = |new: &Process, old: &Process| {
            new.kind == old.kind && same_host(&new.host) == same_host(&old.host)
        };
        self.add.iter().any(|new| self.remove.iter().any(|old| succeeds(new, old)))
    }
}

/// The file that holds the intent of an unfinished command.
pub(crate) struct IntentFile {
    pub path: PathBuf,
    _lock: Option<File>,
}

impl IntentFile {
    /// With `is_exclusive`, fails while another command on this machine uses the directory.
    pub(crate) fn open(directory: &Path, is_exclusive: bool) -> Result<Self, Failure> {
        let lock = || {
            let path = directory.join("change.lock");
            let failed = |error| {
                Failure::of_file(&path, error).with_note("name a writable directory with --state-dir")
            };
            let file = fs::create_dir_all(directory).and_then(|()| File::create(&path)).map_err(failed)?;
            match file.try_lock() {
                Ok(()) => Ok(file),
                Err(TryLockError::Error(error)) => Err(failed(error)),
                Err(TryLockError::WouldBlock) => Err(Failure::new(
                    CONFLICT,
                    "another command is changing the cluster: wait until it has ended",
                )),
            }
        };
        Ok(Self { path: directory.join("change.json"), _lock: is_exclusive.then(lock).transpose()? })
    }

    pub(crate) fn read(&self) -> Result<Option<Intent>, Failure> {
        let failed = |reason: &dyn std::fmt::Display| Failure::of_file(&self.path, reason);
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| failed(&error))?,
        };
        match serde_json::from_slice::<Intent>(&bytes) {
            Ok(intent) if intent.v == VERSION => Ok(Some(intent)),
            Ok(_) => Err(failed(
                &"another version of metactl began this command; use that version, or pass --abandon",
            )),
            Err(error) => Err(failed(&error).with_note("pass --abandon to discard it")),
        }
    }

    pub(crate) fn write(&self, intent: &Intent) -> Result<(), Failure> {
        replace_file(&self.path, &format!("{:#}\n", ctl_client::show::json(intent)))
    }

    pub(crate) fn remove(&self) -> Result<(), Failure> {
        fs::remove_file(&self.path).map_err(|error| Failure::of_file(&self.path, error))
    }
}
