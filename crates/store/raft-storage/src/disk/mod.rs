//! Abstracts the file system as [`Disk`], so that the same code runs on a real disk and on [`MemDisk`], which injects
//! power failures, failed syncs and a full disk.
//!
//! The traits guarantee only what POSIX does. After a power failure, written data may be partly or wholly lost unless
//! the file was synced, and a directory entry may be lost unless its directory was synced.

mod direct;
mod mem;
mod real;

use std::io;
use std::path::Path;

pub use mem::{MemDisk, MemDiskFaults};
pub use real::RealDisk;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates a file for reading and writing, and fails if it exists.
    CreateNew,
}

/// Held while a directory is locked; dropping it unlocks.
pub trait DiskLock: Send + Sync {}

/// A file system. Paths are used as they are given.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;
    /// Returns the names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Durably creates a directory and its parents. Succeeds if it already exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Renames a file within its directory, replacing the target. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the available space of the file system that holds `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
    /// Identifies the file system that holds `dir`. By default there is only one.
    fn device(&self, _dir: &Path) -> io::Result<u64> {
        Ok(0)
    }
    /// Takes an exclusive lock on `path`, creating the file if needed. Fails with `WouldBlock` if it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
}

/// Appends to a log file in whole sectors.
pub trait Appender: Send {
    /// Writes `bytes` at `offset`. They contain records up to `end`, where the next append starts, and zeros after
    /// that. The rest of the last sector is zeroed too. The data is durable after the file is synced.
    ///
    /// An `InvalidInput` error means that the device does not support this kind of write, and nothing was written.
    fn append(&mut self, bytes: &[u8], offset: u64, end: u64) -> io::Result<()>;
}

/// An open file with positioned reads and writes.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buf.len()` bytes; 0 only at the end.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes`. Durable after a sync.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns an appender that bypasses the page cache, if the file system supports one.
    fn appender(&self) -> Option<Box<dyn Appender>> {
        None
    }
    /// Allocates space so that the file is at least `len` bytes long. The added part reads as zeros.
    fn preallocate(&self, len: u64) -> io::Result<()>;
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// True if the file's length is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Syncs the data and the metadata that is needed to read it (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Syncs the data and all metadata (`fsync`).
    fn sync_all(&self) -> io::Result<()>;

    /// Fills `buf` or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match self.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

/// Reads a whole file of at most `max` bytes.
pub fn read_file(disk: &dyn Disk, path: &Path, max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is too large: {len} bytes, limit {max}", path.display()),
        ));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Replaces a file atomically, even across a power failure. It writes and syncs a temporary file, renames it, and syncs
/// the directory.
pub fn replace_file(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.building"));
    match disk.remove_file(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    file.sync_all()?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir)
}
