//! Appends to a file with direct I/O (`O_DIRECT`), bypassing the page cache.
//!
//! The page cache writes whole pages, and each entry starts in the page where the previous one ended, so 4 KiB entries
//! would be written twice. Direct I/O writes only whole sectors, and leaves less work for the sync.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use rustix::fs::OFlags;

use super::Appender;

/// The sector size of most devices. A device with larger sectors rejects writes that are not aligned to them.
const SECTOR_BYTES: usize = 512;
/// The buffer alignment that direct I/O requires.
const ALIGN_BYTES: usize = 4096;
/// A buffer larger than this is freed after the write instead of being reused.
const MAX_RETAINED_BYTES: usize = 8 << 20;

/// A second descriptor of an open file, opened with `O_DIRECT`.
pub(super) struct DirectAppender {
    file: File,
    /// The end offset of the last append, and the contents of its partly filled last sector.
    last: Option<(u64, Vec<u8>)>,
    buffer: Vec<u8>,
}

impl DirectAppender {
    /// Reopens `file` for direct I/O. Returns `None` if the system does not support that.
    pub(crate) fn of(file: &File) -> Option<Self> {
        let flags = OFlags::DIRECT.bits() as i32;
        let fd_path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(fd_path).ok()?;
        Some(Self { file, last: None, buffer: Vec::new() })
    }
}

impl Appender for DirectAppender {
    fn append(&mut self, bytes: &[u8], offset: u64, end: u64) -> io::Result<()> {
        let before = (offset % SECTOR_BYTES as u64) as usize;
        let start = offset - before as u64;
        let padded_len = (before + bytes.len()).next_multiple_of(SECTOR_BYTES);
        self.buffer.clear();
        self.buffer.reserve(padded_len + ALIGN_BYTES);
        let first = self.buffer.as_ptr().align_offset(ALIGN_BYTES);
        self.buffer.resize(first, 0);
        match self.last.take() {
            _ if before == 0 => {}
            Some((last, sector)) if last == offset => self.buffer.extend_from_slice(&sector),
            _ => {
                self.buffer.resize(first + SECTOR_BYTES, 0);
                self.file.read_exact_at(&mut self.buffer[first..], start)?;
                self.buffer.truncate(first + before);
            }
        }
        self.buffer.extend_from_slice(bytes);
        self.buffer.resize(first + padded_len, 0);
        let sectors = &self.buffer[first..];
        self.file.write_all_at(sectors, start)?;
        let until = (end - start) as usize;
        self.last = Some((end, sectors[until - until % SECTOR_BYTES..until].to_vec()));
        if self.buffer.capacity() > MAX_RETAINED_BYTES {
            self.buffer = Vec::new();
        }
        Ok(())
    }
}
