//! Holds the directory that a restore is building, and moves large values into it while the snapshot is still being
//! read. A restore therefore needs no more memory than the replica that will serve the data.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meta_core::{Core, Version, VersionId};
use meta_store::table::{Kind, Selection};
use meta_store::{Disk, RealDisk};

use super::data_dir::open_storage;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::storage::{Storage, TableSets};
use crate::config::CheckpointOptions;
use crate::error::StartError;
use crate::types::metrics::Latencies;

/// A data directory under construction. Dropping it removes the directory, unless that was renamed.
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
    /// Prepares to build `data_dir` beside its final path. It writes nothing yet.
    pub fn new(data_dir: &Path, options: CheckpointOptions) -> Self {
        // A trailing slash must not put it inside the data directory.
        let mut dir = data_dir.components().collect::<PathBuf>().into_os_string();
        dir.push(".restoring");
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
        let created = match std::fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => RealDisk.create_dir_all(&self.dir),
        };
        created.map_err(|source| meta_store::GenerationError::Io { path: self.dir.clone(), source })?;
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
}

impl Drop for Staging {
    fn drop(&mut self) {
        let Some(new_parents) = &self.new_parents else { return };
        // After the rename there is nothing to remove, and the parents are not empty. Otherwise this is best effort.
        let _ = std::fs::remove_dir_all(&self.dir);
        let _ = new_parents.iter().try_for_each(std::fs::remove_dir);
    }
}
