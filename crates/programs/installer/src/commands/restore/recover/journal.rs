//! Defines `recover.json` in the cluster directory, which records a recovery from its first change to its end.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use ctl_client::{exit::Failure, show};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::moves::Moves;
use super::survivor::Survivor;
use crate::{
    commands::restore::journal::{Restored, stamp},
    installation::lists::replace_file,
    site::RECOVERY_FILE,
};

const VERSION: u32 = 1;

/// What a recovery has decided, and must not decide again when it continues.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Journal {
    v: u32,
    began_ms: u64,
    pub moves: Moves,
    /// The hosts that get a config from the cluster directory.
    pub new_configs: BTreeSet<String>,
    /// Set before any data is moved, after which the survivors could no longer be compared.
    pub choice: Option<Choice>,
    /// Set once the data is in place. From then on processes may run, and no data is touched.
    pub restored: Option<Restored>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Choice {
    pub survivor: Survivor,
    /// The revision at which the new cluster begins.
    pub first_revision: Revision,
}

impl Journal {
    pub(crate) fn begin() -> Self {
        Self { v: VERSION, began_ms: show::now_ms(), ..Self::default() }
    }

    pub(crate) fn read(directory: &Path) -> Result<Option<Self>, Failure> {
        let path = directory.join(RECOVERY_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => Self::parse(&bytes).map(Some).ok_or_else(|| {
                Failure::of_file(&path, "continue this recovery with the metactl that began it")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::of_file(&path, error)),
        }
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(bytes).ok().filter(|journal| journal.v == VERSION)
    }

    pub(crate) fn stamp(&self) -> String {
        stamp(self.began_ms)
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        replace_file(&directory.join(RECOVERY_FILE), &format!("{:#}\n", show::json(self)))
    }

    pub(crate) fn remove(directory: &Path) -> Result<(), Failure> {
        let path = directory.join(RECOVERY_FILE);
        std::fs::remove_file(&path).map_err(|error| Failure::of_file(&path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../../../testdata/recover-v1.json");

    #[test]
    fn version_1_loads_and_a_newer_version_is_rejected() {
        let journal = Journal::parse(STORED.as_bytes()).unwrap();
        assert_eq!(journal.stamp(), "20260131T130000Z");
        assert_eq!(journal.choice.unwrap().first_revision, 1_000_000_212);
        assert!(Journal::parse(STORED.replace("\"v\": 1", "\"v\": 2").as_bytes()).is_none());
    }
}
