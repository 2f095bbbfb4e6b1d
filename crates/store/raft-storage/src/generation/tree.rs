//! Checksums, copies and syncs whole directories of the real file system. Only sled's files need this, because sled
//! does its own I/O and bypasses the `Disk` trait.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::MAX_META_BYTES;
use crate::disk::{Disk, RealDisk, read_file};

const COPY_BYTES: usize = 1 << 20;

/// The size and CRC-32C of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSum {
    pub bytes: u64,
    pub checksum: u32,
}

pub(crate) fn names(dir: &Path) -> io::Result<Vec<String>> {
    RealDisk.list(dir)
}

pub(crate) fn create_dir_all(dir: &Path) -> io::Result<()> {
    RealDisk.create_dir_all(dir)
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    RealDisk.sync_dir(dir)
}

pub(crate) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    read_file(&RealDisk, path, MAX_META_BYTES)
}

/// Syncs every file and directory under `dir`, and then `dir` itself.
pub(crate) fn sync_all(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_all(&path)?;
        } else {
            File::open(&path)?.sync_all()?;
        }
    }
    sync_dir(dir)
}

/// Checksums the files in `dir`, without descending into subdirectories.
pub(crate) fn sum_files(dir: &Path) -> io::Result<BTreeMap<String, FileSum>> {
    let mut sums = BTreeMap::new();
    for name in names(dir)? {
        let path = dir.join(&name);
        if path.is_file() {
            sums.insert(name, copy(&path, &mut io::sink())?);
        }
    }
    Ok(sums)
}

/// Copies and verifies the `expected` files. Returns the name of the first one that is missing or does not match.
pub(crate) fn copy_verified(
    from: &Path,
    to: &Path,
    expected: &BTreeMap<String, FileSum>,
) -> io::Result<Option<String>> {
    for (name, sum) in expected {
        let path = from.join(name);
        let found = match fs::metadata(&path) {
            Ok(found) => found.len(),
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Some(name.clone())),
            Err(e) => return Err(e),
        };
        if found != sum.bytes || copy(&path, &mut File::create_new(to.join(name))?)? != *sum {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

fn copy(path: &Path, to: &mut dyn Write) -> io::Result<FileSum> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut sum = FileSum { bytes: 0, checksum: 0 };
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(sum),
            Ok(n) => {
                sum.bytes += n as u64;
                sum.checksum = crc32c::crc32c_append(sum.checksum, &buffer[..n]);
                to.write_all(&buffer[..n])?;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}
