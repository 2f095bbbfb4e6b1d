//! Keeps the directories of a TaskManager from one attempt to the next, so that Flink recovers from the node's disk.
//!
//! ```text
//! <work-dir>/flink-local/
//!   <job>/dirs.json       the directories of this TaskManager, which may be on other disks
//!   <job>/metastore-...   its working directory, unless Flink's configuration names a disk
//!   <job>.<random>/       the same, discarded and about to be deleted
//! ```
//!
//! A TaskManager returns to the same node unless that node is lost, closed or full. After more than three
//! failures in a row, it prefers another node.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use job_guard::remove::remove_tree;
use records::JobId;
use records::record::{Job, TaskManager};
use serde::{Deserialize, Serialize};

use crate::supervisor::identity::write_durably;
use crate::supervisor::work_dir::job_dirs;

const ROOT: &str = "flink-local";
const NOTE: &str = "dirs.json";
/// The most files that one measurement counts.
const MAX_FILES: usize = 200_000;

/// The content of [`NOTE`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    /// The name of the directories. They are deleted with the node's rights, so it has a random part.
    name: String,
    /// The kernel's boot id. Flink does not sync local state, so a power cut may have damaged that of another boot.
    boot: String,
    dirs: BTreeSet<PathBuf>,
}

impl Note {
    fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path.join(NOTE)).ok()?).ok()
    }
}

/// The local state of one TaskManager.
pub(super) struct LocalState {
    path: PathBuf,
    note: Note,
}

impl LocalState {
    /// Continues with the state that the last attempt on this node has left, unless that is suspect.
    pub(crate) fn open(work_dir: &Path, id: &JobId, job: &Job) -> io::Result<Self> {
        let (root, boot) =
            (work_dir.join(ROOT), fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default());
        let path = root.join(id.as_str());
        let is_sound = |note: &Note| {
            // A job that shares a directory with others could have left a link in place of its own.
            let is_replaced = |dir: &PathBuf| dir.symlink_metadata().is_ok_and(|found| !found.is_dir());
            note.boot == boot
                && job.failures <= TaskManager::MAX_FAILURES_IN_PLACE
                && !note.dirs.iter().any(is_replaced)
        };
        if let Some(note) = Note::read(&path).filter(is_sound) {
            return Ok(Self { path, note });
        }
        discard(work_dir, id);
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        fs::set_permissions(root, Permissions::from_mode(0o711))?;
        let name = format!("metastore-{id}-{:016x}", rand::random::<u64>());
        Ok(Self { path, note: Note { name, boot, dirs: BTreeSet::new() } })
    }

    pub(crate) fn name(&self) -> &str {
        &self.note.name
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Records the directories of the next attempt before they are created. Creates and returns the one that is in the
    /// work directory, if there is one.
    pub(crate) fn use_dirs(&self, dirs: &BTreeSet<PathBuf>) -> io::Result<Option<PathBuf>> {
        let note = Note { dirs: &self.note.dirs | dirs, ..self.note.clone() };
        if note != self.note {
            write_durably(&self.path, NOTE, &serde_json::to_string(&note)?)?;
        }
        let own = dirs.iter().find(|dir| dir.parent() == Some(&self.path));
        own.map(|dir| DirBuilder::new().recursive(true).mode(0o700).create(dir).map(|()| dir.clone()))
            .transpose()
    }
}

/// Returns the TaskManagers that have local state, or `None` if none has ever run on this node.
pub(crate) fn jobs(work_dir: &Path) -> Option<Vec<JobId>> {
    let root = work_dir.join(ROOT);
    root.exists().then(|| job_dirs(&root).map(|(job, _)| job).collect())
}

/// Sets a TaskManager's state aside for [`delete_discarded`]. Its next attempt gets other directories.
pub(crate) fn discard(work_dir: &Path, job: &JobId) {
    let path = work_dir.join(ROOT).join(job.as_str());
    match fs::rename(&path, path.with_extension(format!("{:016x}", rand::random::<u64>()))) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            // A rename can need a free block, and deleting is how a full disk gets one.
            tracing::debug!(%job, %error, "failed to set the local state aside; deleting it now");
            delete(&path);
        }
        _ => {}
    }
}

/// Deletes all discarded state. The next call retries after a failure.
pub(crate) fn delete_discarded(work_dir: &Path) {
    let entries = fs::read_dir(work_dir.join(ROOT)).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some())
        .for_each(|path| delete(&path));
}

fn delete(path: &Path) {
    let dirs = Note::read(path).unwrap_or_default().dirs;
    // The note goes last, and one failure must not keep the other directories.
    let results = Vec::from_iter(dirs.iter().map(|dir| remove_tree(dir)));
    if let Err(error) = results.into_iter().collect::<io::Result<()>>().and_then(|()| remove_tree(path)) {
        tracing::warn!(path = %path.display(), %error, "failed to delete the local state of a TaskManager; retrying");
    }
}

/// Returns the bytes that a TaskManager's directories take on disk. A file with several links counts once.
pub(crate) fn size(work_dir: &Path, job: &JobId) -> u64 {
    let note = Note::read(&work_dir.join(ROOT).join(job.as_str())).unwrap_or_default();
    let (mut pending, mut seen, mut bytes) = (Vec::from_iter(note.dirs), HashSet::new(), 0);
    while let Some(path) = pending.pop().filter(|_| seen.len() < MAX_FILES) {
        let Ok(found) = path.symlink_metadata() else { continue };
        if seen.insert((found.dev(), found.ino())) {
            bytes += found.blocks() * 512;
            let entries = found.is_dir().then(|| fs::read_dir(&path).ok()).flatten().into_iter().flatten();
            pending.extend(
                entries.flatten().take(MAX_FILES.saturating_sub(pending.len())).map(|entry| entry.path()),
            );
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{Recording, assert_keeps_fields};

    #[test]
    fn the_note_of_a_released_node_is_read() {
        for recording in Recording::all() {
            let path = recording.work_dir().join(ROOT).join(recording.job("taskmanager"));
            assert_keeps_fields(&fs::read(path.join(NOTE)).unwrap(), &Note::read(&path).unwrap());
        }
    }
}
