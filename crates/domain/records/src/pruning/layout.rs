//! Divides the state directory into entries, by the paths that Flink and its plugin write.
//!
//! ```text
//! deployments/NAME/checkpoints/JOB    deployments/NAME/ha/JOB    deployments/NAME/savepoints/savepoint-*
//! runs/JOB/checkpoints                runs/JOB/ha                runs/JOB/savepoints/savepoint-*
//! deployments/NAME/index/UID
//! ```
//!
//! `NAME` is the deployment's name, followed by `@UID` if a deleted deployment of that name has left files.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::keys::{DeploymentKey, JobKey};
use crate::record::Deployment;
use crate::view::View;

/// The file that makes a checkpoint or savepoint complete. It has the paths of the files that it shares with others.
pub const METADATA: &str = "_metadata";

/// What a node has found at one [`Place`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateEntry {
    /// Its path, relative to the state directory.
    pub path: String,
    /// The size of its files.
    pub bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// The time of its last write, by the storage's clock.
    pub modified_ms: u64,
    /// The relative path of its newest complete checkpoint.
    pub checkpoint: Option<String>,
    /// True if it holds a complete savepoint.
    pub has_savepoint: bool,
    /// The [keys](is_key) in the paths of the files that its checkpoints and savepoints consist of.
    pub references: BTreeSet<String>,
    /// Why the node could not read all of it.
    pub problem: Option<String>,
}

/// What an entry holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Checkpoints,
    Savepoint,
    HighAvailability,
    Index,
    Unknown,
}

/// The deployment or the single application whose directory holds an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner<'a> {
    Deployment(&'a str),
    Run(&'a str),
}

/// The position of an entry in the state directory.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    path: &'a str,
    pub(super) owner: Owner<'a>,
    pub(super) kind: Kind,
    /// The random part of its path, which every spelling of that path contains.
    pub(super) key: &'a str,
}

impl<'a> Place<'a> {
    /// The directories that Metastore uses. The state directory may have others.
    pub const ROOTS: [&'static str; 2] = ["deployments", "runs"];

    /// True if the view has the deployment or the application whose directory holds the entry.
    pub fn has_owner_in(&self, view: &View) -> bool {
        match self.owner {
            Owner::Deployment(directory) => {
                let record = view.readable(&DeploymentKey { name: Deployment::name_in(directory).into() });
                record.ok().flatten().is_some_and(|record| record.keeps_state_in(directory))
            }
            Owner::Run(job) => job.parse().is_ok_and(
                |job| matches!(view.readable(&JobKey { job }), Ok(Some(job)) if job.is_application()),
            ),
        }
    }

    /// Returns the entry that a relative path belongs to.
    pub fn of(path: &'a str) -> Option<Self> {
        let parts: Vec<&str> = path.splitn(5, '/').take(4).collect();
        if parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
            return None;
        }
        let owner = match parts[..] {
            ["deployments", name, ..] => Owner::Deployment(name),
            ["runs", job, ..] => Owner::Run(job),
            _ => return None,
        };
        let (kind, key, depth) = match (owner, &parts[2..]) {
            (_, ["savepoints", name]) if is_savepoint(name) => (Kind::Savepoint, *name, 4),
            (Owner::Deployment(_), ["checkpoints", job]) if is_hex(job, 32) => (Kind::Checkpoints, *job, 4),
            (Owner::Deployment(_), ["ha", job]) if is_hex(job, 32) => (Kind::HighAvailability, *job, 4),
            (Owner::Deployment(_), ["index", uid]) if is_hex(uid, 16) => (Kind::Index, *uid, 4),
            (Owner::Run(job), ["checkpoints", ..]) if is_hex(job, 32) => (Kind::Checkpoints, job, 3),
            (Owner::Run(job), ["ha", ..]) if is_hex(job, 32) => (Kind::HighAvailability, job, 3),
            (_, ["checkpoints" | "savepoints" | "ha" | "index", _]) => (Kind::Unknown, "", 4),
            _ => (Kind::Unknown, "", parts.len().min(3)),
        };
        let length = parts[..depth].iter().map(|part| part.len() + 1).sum::<usize>() - 1;
        Some(Self { path: &path[..length], owner, kind, key })
    }

    /// Returns the entry's own relative path.
    pub fn path(&self) -> &'a str {
        self.path
    }

    /// True if Flink or its plugin writes such a path. No other is ever deleted.
    pub fn is_known(&self) -> bool {
        self.kind != Kind::Unknown
    }

    /// True for the directory with a job's checkpoints.
    pub fn holds_checkpoints(&self) -> bool {
        self.kind == Kind::Checkpoints
    }
}

/// True for a job id or the name of a savepoint. Entries are recognized by these keys, because a path has many spellings.
pub fn is_key(word: &str) -> bool {
    is_hex(word, 32) || is_savepoint(word)
}

/// Flink names a savepoint after the first six digits of its job.
fn is_savepoint(name: &str) -> bool {
    let digits = name.strip_prefix("savepoint-").and_then(|rest| rest.split_once('-'));
    digits.is_some_and(|(job, random)| is_hex(job, 6) && is_hex(random, 12))
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
