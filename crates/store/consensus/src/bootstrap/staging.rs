//! Holds the directory that a restore is building, and moves large values into it while the snapshot is still being
//! read. A restore therefore needs no more memory than the replica that will serve the data.
//!
//! A new data directory is built beside its path and renamed. An existing one may be a mount point, a symbolic link or
//! below a read-only parent, so the files are built in a subdirectory and moved up, the identity last. A replica does
//! not start in a directory that has the subdirectory but no identity.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_storage::table::{Kind, Selection};
use raft_storage::{Disk, RealDisk};
use state_machine::{Core, Version, VersionId};

use super::data_dir::{CHECKPOINT_DIR, open_storage};
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::storage::{Storage, TableSets};
use crate::config::CheckpointOptions;
use crate::error::StartError;
use crate::types::metrics::Latencies;

/// The name of the subdirectory of an existing data directory, and the suffix of the directory beside a new one.
pub(super) const RESTORING: &str = ".restoring";
/// What an unused directory may contain: the entries of file systems, and what a failed restore or start leaves.
const NOT_DATA: [&str; 6] = ["lost+found", ".snapshot", ".snapshots", ".zfs", RESTORING, "lock"];
/// The uid of root, the only user that can change a file's owner.
pub(super) const ROOT: u32 = 0;

/// A data directory under construction. Dropping it removes what was not published.
pub struct Staging {
    dir: PathBuf,
    options: CheckpointOptions,
    /// `None` until something is written.
    storage: Option<Storage>,
    /// The parents of `dir` that did not exist, deepest first. `None` until `dir` is created.
    new_parents: Option<Vec<PathBuf>>,
    sets: TableSets,
    /// Bytes of the large values seen so far.
    seen: u64,
    /// Values that wait to be sorted and written, and their size.
    buffer: Vec<(VersionId, Version)>,
    buffered: u64,
    failed: Option<CheckpointError>,
}

impl Staging {
    /// Prepares to build `data_dir`. It writes nothing yet.
    pub fn new(data_dir: &Path, options: CheckpointOptions) -> Self {
        // A trailing slash must not put it inside a new data directory.
        let mut dir = data_dir.components().collect::<PathBuf>().into_os_string();
        if data_dir.is_dir() {
            dir.push("/");
        }
        dir.push(RESTORING);
        let (storage, new_parents, sets, buffer, failed) = Default::default();
        Self { dir: dir.into(), options, storage, new_parents, sets, seen: 0, buffer, buffered: 0, failed }
    }

    /// Returns the version that the state should keep: `version` itself, or one whose value goes to disk. The first
    /// interval's worth of values stays in memory. [`Staging::attach`] reports errors.
    pub fn store(&mut self, version: Version) -> Version {
        if !self.options.is_large(&version) {
            return version;
        }
        let bytes = version.as_ref().len() as u64;
        self.seen += bytes;
        if self.seen <= self.options.min_log_bytes {
            return version;
        }
        let stored = version.to_stored();
        if self.failed.is_none() {
            self.buffer.push((version.id(), version));
            self.buffered += bytes;
            if self.buffered >= self.options.table_bytes() {
                self.failed = self.flush().err();
            }
        }
        stored
    }

    /// Lets `core` read the values that [`Staging::store`] took.
    pub fn attach(&mut self, core: &mut Core) -> Result<(), StartError> {
        let flushed = self.failed.take().map_or_else(|| self.flush(), Err);
        flushed.map_err(|error| StartError::Disk {
            dir: self.dir.display().to_string(),
            why: error.to_string(),
        })?;
        core.mark_saved(self.storage.as_ref().and_then(|storage| storage.source(&self.sets)));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), CheckpointError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let mut writer = self.storage()?.writer(Kind::Values);
        self.buffer.sort_unstable_by_key(|(id, _)| *id);
        self.buffer.drain(..).try_for_each(|(id, version)| writer.push(id, version.content().value))?;
        self.buffered = 0;
        self.sets[Kind::Values as usize].extend(writer.finish()?.into_iter().map(Selection::all));
        Ok(())
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the tables that hold the stored values.
    pub(super) fn sets(&self) -> TableSets {
        self.sets.clone()
    }

    /// Returns the directory's checkpoint files. The first call creates it, in place of what an earlier restore left.
    pub(super) fn storage(&mut self) -> Result<Storage, CheckpointError> {
        if let Some(storage) = &self.storage {
            return Ok(storage.clone());
        }
        let is_new = |parent: &&Path| !parent.as_os_str().is_empty() && !parent.exists();
        self.new_parents =
            Some(self.dir.ancestors().skip(1).take_while(is_new).map(Path::to_owned).collect());
        let created = match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => RealDisk.create_dir_all(&self.dir),
        };
        created.map_err(|source| raft_storage::GenerationError::Io { path: self.dir.clone(), source })?;
        Ok(self
            .storage
            .insert(open_storage(
                Arc::new(RealDisk),
                &self.dir,
                self.options,
                Arc::new(Latencies::of_disk()),
            )?)
            .clone())
    }

    /// Makes the files those of `data_dir`. If root restores, they go to the owner of that directory, or else to the
    /// owner of its parent, because the replica could not open root's files.
    pub(super) fn publish(&self, data_dir: &Path) -> io::Result<()> {
        let is_inside = self.dir.parent() == Some(data_dir);
        let parent = data_dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        let mut owners = [data_dir, parent].into_iter().filter_map(|dir| dir.metadata().ok());
        if self.dir.metadata()?.uid() == ROOT
            && let Some(owner) = owners.find(|owner| owner.uid() != ROOT)
        {
            chown_tree(&self.dir, owner.uid(), owner.gid())?;
            if is_inside {
                chown(data_dir, Some(owner.uid()), Some(owner.gid()))?;
            }
        }
        if !is_inside {
            RealDisk.rename(&self.dir, data_dir)?;
            return RealDisk.sync_dir(parent);
        }
        let mut names = RealDisk.list(&self.dir)?;
        // Checkpoints without an identity also keep an older binary from starting.
        names.sort_by_key(|name| (name == "identity", name != CHECKPOINT_DIR));
        for (moved, name) in names.iter().enumerate() {
            if let Err(error) = RealDisk.rename(&self.dir.join(name), &data_dir.join(name)) {
                // Best effort, so that the restore can be repeated.
                let back = |name: &String| RealDisk.rename(&data_dir.join(name), &self.dir.join(name));
                let _ = names[..moved].iter().rev().try_for_each(back);
                return Err(error);
            }
            RealDisk.sync_dir(data_dir)?;
        }
        Ok(())
    }
}

/// Returns a file below `dir` that keeps it from being restored into. Empty directories do not count: one may be the
/// mount point of the `wal-dir`.
pub(super) fn first_file(dir: &Path) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if NOT_DATA.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        let found = if entry.file_type()?.is_dir() { first_file(&entry.path())? } else { Some(entry.path()) };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Changes the owner of a directory tree.
pub(super) fn chown_tree(path: &Path, user: u32, group: u32) -> io::Result<()> {
    if path.is_dir() {
        for entry in path.read_dir()? {
            chown_tree(&entry?.path(), user, group)?;
        }
    }
    chown(path, Some(user), Some(group))
}

impl Drop for Staging {
    fn drop(&mut self) {
        let Some(new_parents) = &self.new_parents else { return };
        // Once the files are published, the parents are not empty. Otherwise this is best effort.
        let _ = fs::remove_dir_all(&self.dir);
        let _ = new_parents.iter().try_for_each(fs::remove_dir);
    }
}
