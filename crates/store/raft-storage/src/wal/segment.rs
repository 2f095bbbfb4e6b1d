//! Names, creates and reuses segment files, and manages the space reserve for a full disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::WalError;
use super::format::{SEGMENT_HEADER_BYTES, SaltCrc, SegmentHeader};
use super::stale_sectors::SectorSums;
use crate::disk::{Disk, DiskFile, OpenMode};

const PREFIX: &str = "wal-";
const SUFFIX: &str = ".log";
const BUILDING: &str = ".building";
const SPARE: &str = ".spare";
const DAMAGED: &str = ".damaged";
const RESERVE: &str = "reserve";

/// An open segment.
pub(crate) struct Segment {
    pub path: PathBuf,
    pub header: SegmentHeader,
    pub salt_crc: SaltCrc,
    pub file: Box<dyn DiskFile>,
    pub len: u64,
}

impl Segment {
    pub(crate) fn sequence(&self) -> u64 {
        self.header.sequence
    }

    /// Returns the offset at which the segment's records start.
    pub(crate) fn start(&self) -> u64 {
        self.header.stale.end() as u64
    }

    /// Removes the temporary file of a failed creation.
    pub(crate) fn remove_unfinished(disk: &dyn Disk, dir: &Path, sequence: u64) {
        // The file may not exist, and the next open removes it anyway.
        let _ = disk.remove_file(&building_path(dir, sequence));
    }

    /// Creates a segment and makes its header and name durable before it receives a record. A power failure in between
    /// leaves a `.building` file, which the next open removes.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        header: SegmentHeader,
        len: u64,
        prewrite: u64,
    ) -> Result<Self, WalError> {
        let zeros = vec![0; prewrite.min(len.saturating_sub(SEGMENT_HEADER_BYTES as u64)) as usize];
        Self::create_with(disk, dir, header, len, &zeros)
    }

    /// Like [`Self::create`], with `contents` after the header.
    pub(crate) fn create_with(
        disk: &dyn Disk,
        dir: &Path,
        header: SegmentHeader,
        len: u64,
        contents: &[u8],
    ) -> Result<Self, WalError> {
        let path = dir.join(file_name(header.sequence));
        let building = dir.join(file_name(header.sequence) + BUILDING);
        let failed = |what| move |e| WalError::io(what, &building_path(dir, header.sequence), e);
        let file = disk.open(&building, OpenMode::CreateNew).map_err(failed("create"))?;
        file.preallocate(len).map_err(failed("reserve space for"))?;
        file.write_all_at(&[&header.encode(), contents].concat(), 0).map_err(failed("write"))?;
        file.sync_all().map_err(failed("sync"))?;
        disk.rename(&building, &path).map_err(failed("rename"))?;
        disk.sync_dir(dir).map_err(|e| WalError::io("sync directory", dir, e))?;
        Ok(Self { path, header, salt_crc: SaltCrc::new(header.salt), file, len })
    }
}

/// A purged segment whose file is kept for reuse.
pub(crate) struct Spare {
    path: PathBuf,
    /// Shared with any read that is still in progress.
    segment: Arc<Segment>,
    sums: SectorSums,
}

impl Spare {
    /// Removes a segment from the log by renaming its file. Durable after the next sync of the directory.
    pub(crate) fn retire(disk: &dyn Disk, segment: Arc<Segment>, sums: SectorSums) -> Result<Self, WalError> {
        let mut path = segment.path.clone().into_os_string();
        path.push(SPARE);
        let path = PathBuf::from(path);
        disk.rename(&segment.path, &path).map_err(|e| WalError::io("rename", &segment.path, e))?;
        Ok(Self { path, segment, sums })
    }

    /// Deletes the file. If that fails, the next open deletes it.
    pub(crate) fn delete(self, disk: &dyn Disk) {
        let _ = disk.remove_file(&self.path);
    }

    /// Returns the space for records that the file will have when it is reused.
    pub(crate) fn capacity(&self) -> u64 {
        self.segment.len.saturating_sub(self.sums.end() as u64)
    }

    /// Turns the file into the segment with this header, and makes the header and name durable before it receives a
    /// record. Deletes the file and returns `None` if a read still uses it, or if a full disk rejects the overwrite.
    pub(crate) fn reuse(
        self,
        disk: &dyn Disk,
        dir: &Path,
        header: SegmentHeader,
    ) -> Result<Option<(Segment, SectorSums)>, WalError> {
        let Self { path, segment, mut sums } = self;
        let Some(Segment { file, len, .. }) = Arc::into_inner(segment) else {
            return remove(disk, &path).map(|()| None);
        };
        let spare_path = path.as_path();
        let failed = |what| move |e| WalError::io(what, spare_path, e);
        let (checksums, stale) = sums.encode_for_reuse();
        let header = SegmentHeader { stale, ..header };
        let mut header_and_sums = header.encode();
        header_and_sums.extend_from_slice(&checksums);
        header_and_sums.resize(stale.end(), 0);
        let written = file.write_all_at(&header_and_sums, 0).map_err(failed("write"));
        match written.and_then(|()| file.sync_all().map_err(failed("sync"))) {
            Err(error) if error.is_disk_full() => return remove(disk, &path).map(|()| None),
            result => result?,
        }
        let new_path = dir.join(file_name(header.sequence));
        disk.rename(&path, &new_path).map_err(failed("rename"))?;
        disk.sync_dir(dir).map_err(|e| WalError::io("sync directory", dir, e))?;
        Ok(Some((Segment { path: new_path, header, salt_crc: SaltCrc::new(header.salt), file, len }, sums)))
    }
}

/// Removes a file of the log.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), WalError> {
    disk.remove_file(path).map_err(|e| WalError::io("remove", path, e))
}

/// Takes a damaged log's segment out of the log, but keeps its file. Durable after the next sync of the directory.
pub(crate) fn set_aside(disk: &dyn Disk, dir: &Path, sequence: u64) -> Result<(), WalError> {
    let path = dir.join(file_name(sequence));
    disk.rename(&path, &dir.join(file_name(sequence) + DAMAGED)).map_err(|e| WalError::io("rename", &path, e))
}

/// True if `name` is a file that [`set_aside`] made.
pub(crate) fn is_set_aside(name: &str) -> bool {
    name.strip_suffix(DAMAGED).and_then(sequence_of).is_some()
}

/// A file that reserves space for a full disk, because the commands that free space must be logged too.
pub(crate) struct Reserve {
    path: PathBuf,
    bytes: u64,
    held: bool,
}

impl Reserve {
    pub(crate) fn new(dir: &Path, bytes: u64) -> Self {
        Self { path: dir.join(RESERVE), bytes, held: false }
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        if self.held { self.bytes } else { 0 }
    }

    /// Allocates the reserve, unless it is already held or the disk lacks the space.
    pub(crate) fn allocate(&mut self, disk: &dyn Disk) {
        if self.held {
            return;
        }
        let allocated = match disk.open(&self.path, OpenMode::CreateNew) {
            Ok(file) => file.preallocate(self.bytes),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        };
        self.held = allocated.is_ok();
        if allocated.is_err() {
            // Do not let a partial reserve occupy space.
            let _ = disk.remove_file(&self.path);
        }
    }

    /// Deletes the reserve. Returns false if there was none.
    pub(crate) fn release(&mut self, disk: &dyn Disk) -> bool {
        self.held = false;
        disk.remove_file(&self.path).is_ok()
    }
}

fn building_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(file_name(sequence) + BUILDING)
}

pub(crate) fn file_name(sequence: u64) -> String {
    format!("{PREFIX}{sequence:016x}{SUFFIX}")
}

/// The sequence number in a segment's name.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    let sequence = u64::from_str_radix(digits, 16).ok()?;
    (file_name(sequence) == name).then_some(sequence)
}

/// True if `name` is an unfinished or spare segment file, which is not part of the log.
pub(crate) fn is_leftover(name: &str) -> bool {
    let segment = name.strip_suffix(BUILDING).or_else(|| name.strip_suffix(SPARE));
    segment.is_some_and(|name| sequence_of(name).is_some())
}
