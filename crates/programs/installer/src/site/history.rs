//! Defines `history.json` in the cluster directory: what a restore must know about a cluster whose hosts are all lost.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use ctl_client::exit::Failure;
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use crate::installation::lists::replace_file;

const FILE: &str = "history.json";
const VERSION: u32 = 1;

/// What `cluster install` and `cluster restore` have seen of the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct History {
    v: u32,
    /// The ids that the cluster has had, in hexadecimal. Each restore adds one.
    pub cluster_ids: BTreeSet<String>,
    /// The highest revision that the cluster is known to have had.
    pub revision: Revision,
    /// The last `--flink-state-dir`.
    pub flink_state_dir: Option<String>,
    /// The id of the cluster that the last restore has made, if it has stopped every node of the old one.
    pub without_old_nodes: Option<String>,
}

impl History {
    /// The history is empty if the directory has no such file.
    pub(crate) fn read(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => Self::parse(&bytes).map_err(|reason| Failure::of_file(&path, reason)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(Failure::of_file(&path, error)),
        }
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        match serde_json::from_slice::<Self>(bytes) {
            Ok(history) if history.v > VERSION => {
                Err("a newer metactl wrote the file; use that version".to_owned())
            }
            Ok(history) => Ok(history),
            Err(error) => Err(format!("{error}; restore the file from a backup, or delete it")),
        }
    }

    pub(crate) fn update(directory: &Path, change: impl FnOnce(&mut Self)) -> Result<(), Failure> {
        let mut history = Self { v: VERSION, ..Self::read(directory)? };
        change(&mut history);
        replace_file(&directory.join(FILE), &format!("{:#}\n", ctl_client::show::json(&history)))
    }

    pub(crate) fn add_cluster(&mut self, id: u64) {
        self.cluster_ids.insert(format!("{id:x}"));
    }

    pub(crate) fn add_revision(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../testdata/history-v1.json");

    #[test]
    fn version_1_loads_and_a_newer_version_is_rejected() {
        let history = History::parse(STORED.as_bytes()).unwrap();
        assert!(history.cluster_ids.contains("2f1c09a4d7e35b68"));
        assert_eq!(
            (history.revision, history.flink_state_dir.unwrap().as_str()),
            (1_000_000_212, "/mnt/shared/flink")
        );
        let newer = STORED.replace("\"v\": 1", "\"v\": 2");
        assert!(History::parse(newer.as_bytes()).unwrap_err().contains("a newer metactl"));
    }
}
