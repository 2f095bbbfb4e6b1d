//! Defines `restore.json` in the cluster directory, which records a restore from its first destructive step to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use backup::Reader;
use ctl_client::{
    exit::{CONFLICT, Failure},
    show,
};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::checklist::Origin;
use crate::{installation::lists::replace_file, site::RESTORE_FILE};

const VERSION: u32 = 1;

/// What a restore decided at its start, and must not decide again when it continues.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Journal {
    v: u32,
    /// The path or URL that the user gave. If it is a directory of backups, it may have a newer one by now.
    argument: PathBuf,
    pub backup: Chosen,
    began_ms: u64,
    /// The revision at which the restored cluster begins.
    pub first_revision: Revision,
    /// The hosts that got a config from the cluster directory.
    pub new_configs: BTreeSet<String>,
    /// Set once the data is in place. From then on processes may run, and no data is touched.
    pub restored: Option<Restored>,
}

/// The backup that is restored.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Chosen {
    pub location: PathBuf,
    pub created_ms: u64,
    /// In hexadecimal.
    pub cluster_id: String,
    pub revision: Revision,
    /// The packages that the backup lacks.
    pub missing: Vec<String>,
}

/// The result of replacing the data.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Restored {
    /// The replica that has the store. The others are empty.
    pub replica: String,
    /// The hosts that took part.
    pub hosts: BTreeSet<String>,
    /// The directories with the replaced data, by host.
    pub kept: BTreeMap<String, Vec<String>>,
    /// What `metastored restore` has left to the operator.
    pub decisions: Vec<String>,
}

/// The suffix of the directories with the replaced data, such as `20260131T130000Z`.
pub(crate) fn stamp(began_ms: u64) -> String {
    show::time(began_ms).replace(['-', ':'], "")
}

impl Chosen {
    pub(crate) fn of(backup: &Reader) -> Self {
        let index = &backup.index;
        Self {
            location: backup.location.to_string().into(),
            created_ms: index.created_ms,
            cluster_id: index.store.cluster_id.clone(),
            revision: index.store.revision,
            missing: index.missing.iter().map(|missing| missing.package.clone()).collect(),
        }
    }

    /// Identifies the backup, wherever it is stored.
    pub(crate) fn id(&self) -> String {
        format!("{}-{}-{}", self.cluster_id, self.revision, self.created_ms)
    }
}

impl Journal {
    pub(crate) fn new(argument: PathBuf, backup: Chosen, first_revision: Revision) -> Self {
        let (began_ms, new_configs) = (show::now_ms(), BTreeSet::new());
        Self { v: VERSION, argument, backup, began_ms, first_revision, new_configs, restored: None }
    }

    /// Returns the unfinished restore, if there is one. Fails if `argument` asks for another backup.
    pub(crate) fn resume(directory: &Path, argument: &Path) -> Result<Option<Self>, Failure> {
        let path = directory.join(RESTORE_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => Self::parse(&bytes, argument).map(Some).map_err(|reason| {
                Failure::new(CONFLICT, format!("{reason} (see {}), or pass --abandon", path.display()))
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::of_file(&path, error)),
        }
    }

    fn parse(bytes: &[u8], argument: &Path) -> Result<Self, String> {
        let journal = serde_json::from_slice::<Self>(bytes).ok().filter(|journal| journal.v == VERSION);
        let journal = journal.ok_or("a restore is unfinished: continue it with the metactl that began it")?;
        if journal.argument != argument && journal.backup.location != argument {
            return Err(format!(
                "the restore of {} is unfinished: complete it",
                journal.backup.location.display()
            ));
        }
        Ok(journal)
    }

    /// Takes the stamp of an abandoned restore, if there is one, so that the result names the data that it has set aside.
    pub(crate) fn succeed(&mut self, directory: &Path) {
        let bytes = std::fs::read(directory.join(RESTORE_FILE)).unwrap_or_default();
        if let Ok(abandoned) = serde_json::from_slice::<Self>(&bytes) {
            self.began_ms = abandoned.began_ms;
        }
    }

    pub(crate) fn stamp(&self) -> String {
        stamp(self.began_ms)
    }

    pub(crate) fn origin(&self) -> Origin<'_> {
        Origin {
            name: "backup",
            cluster_id: &self.backup.cluster_id,
            revision: self.backup.revision,
            first_revision: self.first_revision,
            losses: vec![format!(
                "every change after {} is lost: apply it again",
                show::time(self.backup.created_ms)
            )],
            lost_packages: &self.backup.missing,
            new_configs: &self.new_configs,
            has_lost_revocations: self
                .restored
                .as_ref()
                .is_some_and(|restored| restored.hosts.iter().all(|host| self.new_configs.contains(host))),
            stamp: self.stamp(),
        }
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        let path = directory.join(RESTORE_FILE);
        let text = serde_json::to_string_pretty(self).map_err(|error| Failure::of_file(&path, error))?;
        replace_file(&path, &(text + "\n"))
    }

    pub(crate) fn remove(directory: &Path) -> Result<(), Failure> {
        let path = directory.join(RESTORE_FILE);
        std::fs::remove_file(&path).map_err(|error| Failure::of_file(&path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../../testdata/restore-v1.json");

    #[test]
    fn only_the_same_directory_or_backup_continues_a_restore() {
        let parse = |text: &str, argument: &str| Journal::parse(text.as_bytes(), Path::new(argument));
        for same in ["s3://backups/metastore/", "s3://backups/metastore/backup-20260131T120000.000Z"] {
            let journal = parse(STORED, same).unwrap();
            assert_eq!(
                (journal.stamp().as_str(), journal.first_revision),
                ("20260131T130000Z", 1_000_000_212)
            );
            assert_eq!(journal.restored.unwrap().replica, "replica-1");
        }
        let other = parse(STORED, "s3://backups/metastore/backup-20260131T130000.000Z").unwrap_err();
        assert!(other.contains("backup-20260131T120000.000Z is unfinished"), "{other}");
        for unreadable in [STORED.replace("\"v\": 1", "\"v\": 2").as_str(), &STORED[..40]] {
            assert!(
                parse(unreadable, "s3://backups/metastore")
                    .unwrap_err()
                    .contains("the metactl that began it")
            );
        }
    }
}
