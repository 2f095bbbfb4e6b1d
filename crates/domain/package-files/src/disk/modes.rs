//! Gives a staged tree the executable bits and empty directories of its manifest.

use std::path::Path;
use std::{fs, io};

use crate::disk::fsx;
use crate::disk::sync_queue::SyncQueue;
use crate::package::error::StoreError;
use crate::package::manifest::Manifest;
use crate::package::modes::is_executable;

/// Durably applies the manifest's modes to the staged `tree`. `scratch` is an unused path on the same file system.
pub(crate) fn apply(manifest: &Manifest, tree: &Path, scratch: &Path) -> Result<(), StoreError> {
    let modes = manifest.modes();
    let mut changed = !modes.directories.is_empty();
    for directory in &modes.directories {
        let path = tree.join(directory);
        fs::create_dir_all(&path).map_err(fsx::context("create", &path))?;
    }
    for file in manifest.files() {
        let path = tree.join(&file.path);
        let executable = modes.executables.contains(&file.path);
        if is_executable(&path.metadata().map_err(fsx::context("inspect", &path))?) != executable {
            replace_with_copy(&path, scratch, if executable { 0o555 } else { 0o444 })?;
            changed = true;
        }
    }
    let mut unsynced = SyncQueue::default();
    if changed {
        unsynced.push_directories(tree)?;
    }
    unsynced.flush()
}

/// A staged file shares its inode with every file of the same content, so it needs its own before its mode changes.
fn replace_with_copy(path: &Path, scratch: &Path, mode: u32) -> Result<(), StoreError> {
    // A crash may have left the scratch file behind.
    let _ = fs::remove_file(scratch);
    let mut copy = fsx::create_new(scratch)?;
    io::copy(&mut fsx::open_plain(path)?, &mut copy).map_err(fsx::context("write", scratch))?;
    fsx::set_mode(scratch, mode)?;
    copy.sync_all().map_err(fsx::context("sync", scratch))?;
    fs::rename(scratch, path).map_err(fsx::context("rename into", path))
}
