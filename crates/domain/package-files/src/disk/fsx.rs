//! Wraps file system calls, adding the path to errors and the fsyncs that durability requires.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{CWD, OFlags, RenameFlags};

use crate::package::digest::Digest;
use crate::package::error::StoreError;

/// Bytes read or written at a time.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;

pub(crate) fn context(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_path_buf();
    move |source| StoreError::Io { doing, path, source }
}

/// Creates a directory and its missing parents, and syncs the parent of each.
pub(crate) fn create_dirs(dir: &Path) -> Result<(), StoreError> {
    if dir.is_dir() {
        return Ok(());
    }
    if let Some(parent) = dir.parent() {
        create_dirs(parent)?;
    }
    match fs::create_dir(dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(context("create", dir)(e)),
        _ => {}
    }
    dir.parent().map_or(Ok(()), sync)
}

/// Syncs a file or a directory.
pub(crate) fn sync(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(context("sync", path))
}

pub(crate) fn read_dir(dir: &Path) -> Result<Vec<fs::DirEntry>, StoreError> {
    fs::read_dir(dir).and_then(Iterator::collect).map_err(context("list", dir))
}

/// Like [`read_dir`], and empty if there is no such directory.
pub(crate) fn read_dir_if_any(dir: &Path) -> Result<Vec<fs::DirEntry>, StoreError> {
    match read_dir(dir) {
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other,
    }
}

/// Replaces a small file atomically and durably.
pub(crate) fn write_atomically(path: &Path, content: &[u8]) -> Result<(), StoreError> {
    atomic_file::replace(path, 0o666, |file| file.write_all(content)).map_err(context("write", path))
}

/// Creates a file that must not exist; a symbolic link in its place is never followed.
pub(crate) fn create_new(path: &Path) -> Result<File, StoreError> {
    OpenOptions::new().write(true).create_new(true).mode(0o644).open(path).map_err(context("create", path))
}

/// Renames `from`, and fails if `to` exists.
pub(crate) fn rename_new(from: &Path, to: &Path) -> Result<(), StoreError> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::EXIST | rustix::io::Errno::NOTEMPTY) => Err(StoreError::Occupied(to.into())),
        // The file system lacks RENAME_NOREPLACE. Checking first is safe under the node's lock on the work directory.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) if !exists(to) => {
            fs::rename(from, to).map_err(context("rename into", to))
        }
        Err(e) => Err(context("rename into", to)(e.into())),
    }
}

pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Creates a hard link, or a read-only copy if the file system does not support links or has reached its limit.
pub(crate) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists && e.kind() != io::ErrorKind::NotFound => {
            let mut source = File::open(from)?;
            let mut target = OpenOptions::new().write(true).create_new(true).open(to)?;
            io::copy(&mut source, &mut target)?;
            target.set_permissions(Permissions::from_mode(0o444))?;
            target.sync_all()
        }
        other => other,
    }
}

pub(crate) fn set_mode(path: &Path, mode: u32) -> Result<(), StoreError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(context("set the mode of", path))
}

/// Sets the mode of every directory below `dir`, not of `dir` itself.
pub(crate) fn set_dir_modes_below(dir: &Path, mode: u32) -> Result<(), StoreError> {
    for_each_subdir(dir, |below| set_dir_modes_below(below, mode).and_then(|()| set_mode(below, mode)))
}

/// Deletes a tree that the store owns, including read-only directories.
pub(crate) fn delete_tree(dir: &Path) -> Result<(), StoreError> {
    if !exists(dir) {
        return Ok(());
    }
    make_writable(dir)?;
    fs::remove_dir_all(dir).map_err(context("delete", dir))
}

/// Works top down, because a directory must be writable before its entries can be deleted.
fn make_writable(dir: &Path) -> Result<(), StoreError> {
    set_mode(dir, 0o755)?;
    for_each_subdir(dir, make_writable)
}

pub(crate) fn for_each_subdir(
    dir: &Path,
    mut visit: impl FnMut(&Path) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    for entry in read_dir(dir)? {
        if entry.file_type().map_err(context("inspect", &entry.path()))?.is_dir() {
            visit(&entry.path())?;
        }
    }
    Ok(())
}

/// Deletes a file, if it exists.
pub(crate) fn delete_file(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(context("delete", path)(e)),
        _ => Ok(()),
    }
}

/// Opens an untrusted path for reading, without following a symbolic link or blocking on a FIFO.
pub(crate) fn open_plain(path: &Path) -> Result<File, StoreError> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
    OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(context("open", path))
}

/// Size and hash of a file, read once in bounded memory.
pub(crate) fn hash_file(path: &Path) -> Result<(u64, Digest), StoreError> {
    hash_open(File::open(path).map_err(context("open", path))?, path)
}

/// Like [`hash_file`], for a file that is already open.
pub(crate) fn hash_open(file: impl Read, path: &Path) -> Result<(u64, Digest), StoreError> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file).map_err(context("read", path))?;
    Ok((hasher.count(), hasher.finalize().into()))
}

/// Bytes an unprivileged process may still write on the file system of `path`.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, StoreError> {
    let stat = rustix::fs::statvfs(path).map_err(|e| context("get the free space of", path)(e.into()))?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
