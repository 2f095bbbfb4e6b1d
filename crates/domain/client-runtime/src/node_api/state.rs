//! Defines the bodies of the routes below `/state`, with which a dispatcher lists and prunes the state directory, and
//! checks the state that a job is to start from.

use std::collections::{BTreeMap, BTreeSet};

use records::pruning::StateEntry;
use serde::{Deserialize, Serialize};

/// The response of `POST /state/list`.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateListing {
    /// The node's `engine.flink.state-dir`, as a URL.
    pub directory: String,
    /// Everything in it, in the order of the paths.
    pub entries: Vec<StateEntry>,
}

/// The request of `POST /state/delete`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateDeletion {
    /// The directory of the listing. A node that has another one by now rejects the request.
    pub directory: String,
    /// The entries to delete.
    pub paths: Vec<String>,
    /// True to delete only the files from which a job starts to restore.
    pub only_metadata: bool,
}

/// The response of `POST /state/delete`: the error for each entry that was not deleted.
pub type StateFailures = BTreeMap<String, String>;

/// The request of `POST /state/occupied`, whose response is true if the directory has any file.
#[derive(Debug, Serialize, Deserialize)]
pub struct OccupancyQuery {
    /// The directory of a deployment or a run, relative to the state directory.
    pub directory: String,
}

/// The request of `POST /state/earlier`.
#[derive(Debug, Serialize, Deserialize)]
pub struct EarlierQuery {
    /// The name of a deployment that has no record.
    pub deployment: String,
}

/// The response of `POST /state/earlier`: what the directories `NAME` and `NAME@UID` hold.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EarlierFiles {
    /// They have no file.
    Absent,
    /// They have files. The snapshot is missing if none is complete, or if the node could not read all files in time.
    Found(Option<NewestSnapshot>),
    /// No node can list this kind of storage, for this reason.
    Unlistable(String),
}

/// The savepoint or checkpoint that was completed last.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewestSnapshot {
    /// The node's `engine.flink.state-dir`, as a URL.
    pub directory: String,
    /// The snapshot's path, relative to that.
    pub path: String,
    /// When it was completed, by the storage's clock.
    pub modified_ms: u64,
}

/// The request of `POST /state/start`.
#[derive(Debug, Serialize, Deserialize)]
pub struct StartQuery {
    /// A savepoint or checkpoint, with the scheme `file` or none.
    pub path: String,
}

/// The response of `POST /state/start`. A directory is relative to the state directory if it is inside.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StartReport {
    /// The directory that the path names, unless every job of the node sees it.
    pub directory: Option<String>,
    /// The other directories that hold its files, and that not every job sees.
    pub references: BTreeSet<String>,
    /// Why a job that sees these directories could still not start from the path.
    pub problem: Option<StartProblem>,
}

/// Why no job on a node can start from a path.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StartProblem {
    /// This path does not exist.
    Missing(String),
    /// Any other cause, with its remedy.
    Unusable(String),
}
