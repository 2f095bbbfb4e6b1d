//! Creates, opens, syncs and locks local files that only their owner may read.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use ctl_client::exit::Failure;

use super::{at, failure};

/// Opens a regular file. A symbolic link could lead out of the backup, and a FIFO would block forever.
pub(crate) fn open(path: &Path) -> Result<File, Failure> {
    if !path.symlink_metadata().map_err(at(path))?.is_file() {
        return Err(failure(path, "not a regular file"));
    }
    File::open(path).map_err(at(path))
}

/// Creates a new file that only its owner can read.
pub(crate) fn create_file(path: &Path) -> Result<File, Failure> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))
}

/// Creates a directory and its missing parents, which only their owner can enter.
pub(crate) fn create_dirs(path: &Path) -> Result<(), Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(at(path))
}

/// Syncs a file or a directory.
pub(crate) fn sync(path: &Path) -> Result<(), Failure> {
    File::open(path).and_then(|file| file.sync_all()).map_err(at(path))
}

/// Takes an exclusive `flock` on a file, creating it if necessary. Returns `None` if another process holds it.
pub(crate) fn lock_file(path: &Path) -> Result<Option<File>, Failure> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path);
    let file = file.map_err(at(path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(failure(path, error)),
    }
}

pub(super) fn directories(directory: &Path) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let entry = entry.map_err(at(directory))?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            names.extend(entry.file_name().into_string().ok());
        }
    }
    Ok(names)
}
