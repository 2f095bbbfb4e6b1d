//! Captures a job's output, keeping the head and the tail of each stream within a size limit.
//!
//! The head, half of the limit, is stored in `<name>`. Later output goes to segments `<name>.<offset>` of a quarter of
//! the limit each, of which the last two are kept. Offsets refer to the stream as it was written, so a reader can
//! follow it. A read skips the dropped middle part and returns the offset at which its data starts.
//!
//! Output that the disk rejects leaves a gap of the same kind. The segment after it is created at once: an empty file
//! needs no space, and its name tells readers how much is missing.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

#[doc(hidden)]
pub use crate::compat::LogPiece;

/// Default bytes kept of a stream.
pub const STREAM_LIMIT_BYTES: u64 = 64 * 1024 * 1024;
/// The most segments of the tail that are kept. Each gap starts one.
const MAX_SEGMENTS: usize = 64;

/// Writes one stream. Output that the disk rejects is dropped and counted; the error is not returned.
#[derive(Debug)]
pub struct LogWriter {
    dir: PathBuf,
    name: String,
    limit: u64,
    /// The open segment and its remaining capacity.
    open: Option<(File, u64)>,
    /// The path of the open segment while it is empty.
    empty: Option<PathBuf>,
    /// Offset of the next byte.
    offset: u64,
    /// Bytes dropped because of disk errors.
    lost: u64,
}

impl LogWriter {
    /// Starts the stream `name` in `dir`.
    pub fn open(dir: &Path, name: &str, limit: u64) -> Self {
        let limit = limit.max(4);
        Self { dir: dir.into(), name: name.into(), limit, open: None, empty: None, offset: 0, lost: 0 }
    }

    /// Appends to the stream, starting new segments as needed.
    pub fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let take = self.capacity().min(bytes.len() as u64) as usize;
            let (now, later) = bytes.split_at(take);
            let written = self.append(now);
            self.offset += take as u64;
            if written < take {
                self.lost += (take - written) as u64;
                self.open = None;
                self.capacity();
            }
            bytes = later;
        }
    }

    /// Writes to the open segment, and returns how many of the bytes it took.
    fn append(&mut self, bytes: &[u8]) -> usize {
        let Some((file, capacity)) = &mut self.open else { return 0 };
        let mut written = 0;
        while let Some(count @ 1..) =
            (written < bytes.len()).then(|| file.write(&bytes[written..]).ok()).flatten()
        {
            written += count;
            self.empty = None;
        }
        *capacity -= written as u64;
        written
    }

    /// Returns the number of bytes dropped because of disk errors.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns the open segment's remaining capacity, which is never 0: a full segment is replaced by a new one.
    fn capacity(&mut self) -> u64 {
        if let Some((_, capacity)) = &self.open
            && *capacity > 0
        {
            return *capacity;
        }
        let (path, capacity) = if self.offset == 0 {
            (self.dir.join(&self.name), self.limit / 2)
        } else {
            (self.dir.join(format!("{}.{}", self.name, self.offset)), self.limit / 4)
        };
        // While the disk is full, one file moves along with the end of the stream.
        if let Some(empty) = self.empty.take() {
            let _ = fs::rename(empty, &path);
        }
        self.open = File::create(&path).ok().map(|file| (file, capacity));
        self.empty = Some(path);
        self.drop_old_segments(capacity);
        capacity
    }

    /// Deletes the oldest segments of the tail, so that the stream stays within its limit after `coming` more bytes.
    fn drop_old_segments(&self, coming: u64) {
        let size = |path: &Path| fs::metadata(path).map_or(0, |meta| meta.len());
        let mut total = coming + size(&self.dir.join(&self.name));
        let segments = segments(&self.dir, &self.name).unwrap_or_default();
        for (newer, (_, path)) in segments.iter().filter(|(start, _)| *start > 0).rev().enumerate() {
            total += size(path);
            if total > self.limit || newer >= MAX_SEGMENTS {
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// The stream's segments by offset.
fn segments(dir: &Path, name: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let file = entry.file_name();
        let Some(rest) = file.to_str().and_then(|f| f.strip_prefix(name)) else { continue };
        match rest.strip_prefix('.') {
            None if rest.is_empty() => found.push((0, entry.path())),
            Some(start) => found.extend(start.parse().ok().map(|start| (start, entry.path()))),
            None => {}
        }
    }
    found.sort();
    Ok(found)
}

/// A contiguous chunk of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// The offset of the first byte. It is greater than the requested one if that part was dropped.
    pub offset: u64,
    /// The captured bytes.
    pub bytes: Vec<u8>,
    /// The current length of the stream.
    pub end: u64,
}

/// Reads at most `limit` bytes from `offset` on; a negative offset counts from the end. A stream that was never
/// written is empty.
pub fn read(dir: &Path, name: &str, offset: i64, limit: usize) -> io::Result<LogChunk> {
    let segments = segments(dir, name)?;
    let mut sized = Vec::new();
    for (start, path) in segments {
        // The writer may delete a segment concurrently.
        if let Ok(meta) = fs::metadata(&path) {
            sized.push((start, start + meta.len(), path));
        }
    }
    let end = sized.last().map_or(0, |(_, end, _)| *end);
    let mut at = if offset < 0 { end.saturating_sub(offset.unsigned_abs()) } else { offset as u64 };
    let mut chunk = LogChunk { offset: at.min(end), bytes: Vec::new(), end };
    for (start, stop, path) in sized {
        if stop <= at {
            continue;
        }
        if start > at {
            // A gap: start after it, or stop before it.
            if !chunk.bytes.is_empty() {
                break;
            }
            at = start;
        }
        if chunk.bytes.is_empty() {
            chunk.offset = at;
        }
        let want = ((stop - at) as usize).min(limit - chunk.bytes.len());
        if want == 0 {
            break;
        }
        let mut file = OpenOptions::new().read(true).open(path)?;
        file.seek(SeekFrom::Start(at - start))?;
        file.take(want as u64).read_to_end(&mut chunk.bytes)?;
        at = chunk.offset + chunk.bytes.len() as u64;
        if chunk.bytes.len() >= limit || at < stop {
            break;
        }
    }
    Ok(chunk)
}

/// The last lines of a stream, as text.
pub fn last_lines(dir: &Path, name: &str, lines: usize) -> String {
    const LOOK_BACK: usize = 32 * 1024;
    let (mut seen, mut at) = (Vec::new(), -(LOOK_BACK as i64));
    // The last bytes of a long stream may contain a gap, so continue reading after it.
    while let Ok(chunk) = read(dir, name, at, LOOK_BACK)
        && !chunk.bytes.is_empty()
        && seen.len() < LOOK_BACK
    {
        at = chunk.offset as i64 + chunk.bytes.len() as i64;
        seen.extend(chunk.bytes);
    }
    let text = String::from_utf8_lossy(&seen);
    let all: Vec<_> = text.trim_end().lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 1,000 numbered lines of 8 bytes.
    fn written(limit: u64) -> (tempfile::TempDir, Vec<u8>) {
        let dir = tempfile::tempdir().unwrap();
        let all: Vec<u8> = (0..1000).flat_map(|i| format!("{i:07}\n").into_bytes()).collect();
        let mut log = LogWriter::open(dir.path(), "stdout", limit);
        all.chunks(37).for_each(|chunk| log.write(chunk));
        assert_eq!(log.lost(), 0);
        (dir, all)
    }

    fn on_disk(dir: &Path) -> u64 {
        fs::read_dir(dir).unwrap().map(|e| e.unwrap().metadata().unwrap().len()).sum()
    }

    #[test]
    fn a_short_stream_is_whole() {
        let (dir, all) = written(1_000_000);
        let chunk = read(dir.path(), "stdout", 0, usize::MAX).unwrap();
        assert_eq!(chunk, LogChunk { offset: 0, bytes: all.clone(), end: 8000 });
        let chunk = read(dir.path(), "stdout", 100, 50).unwrap();
        assert_eq!((chunk.offset, &chunk.bytes[..]), (100, &all[100..150]));
        assert_eq!(read(dir.path(), "stdout", 9000, 10).unwrap().bytes, b"");
        assert_eq!(read(dir.path(), "stderr", 0, 10).unwrap().end, 0);
    }

    #[test]
    fn a_long_stream_keeps_head_and_tail_and_never_more_than_the_limit() {
        let (dir, all) = written(2000);
        assert!(on_disk(dir.path()) <= 2000, "{}", on_disk(dir.path()));
        let head = read(dir.path(), "stdout", 0, usize::MAX).unwrap();
        assert_eq!((head.offset, &head.bytes[..], head.end), (0, &all[..1000], 8000));
        let tail = read(dir.path(), "stdout", -500, usize::MAX).unwrap();
        assert_eq!((tail.offset, &tail.bytes[..]), (7500, &all[7500..]));
        let behind_the_gap = read(dir.path(), "stdout", 1000, usize::MAX).unwrap();
        assert_eq!(&behind_the_gap.bytes[..], &all[behind_the_gap.offset as usize..]);
        assert!(behind_the_gap.offset > 1000);
        assert_eq!(last_lines(dir.path(), "stdout", 2), "0000998\n0000999");
    }

    #[test]
    fn output_that_the_disk_rejects_is_a_gap_that_readers_see() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", 4000);
        let chunk_at = |offset| read(dir.path(), "stdout", offset, 100).unwrap();
        log.write(b"one\n");
        for _ in 0..3 {
            log.open.as_mut().unwrap().0 = File::create("/dev/full").unwrap();
            log.write(b"two\n");
        }
        assert_eq!(chunk_at(0), LogChunk { offset: 0, bytes: b"one\n".into(), end: 16 });
        assert_eq!(
            chunk_at(4),
            LogChunk { offset: 16, bytes: Vec::new(), end: 16 },
            "also if nothing follows"
        );
        log.write(b"three\n");
        assert_eq!(chunk_at(4), LogChunk { offset: 16, bytes: b"three\n".into(), end: 22 });
        assert_eq!((log.lost(), fs::read_dir(dir.path()).unwrap().count()), (12, 2));
    }

    #[test]
    fn a_reader_that_follows_sees_each_byte_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", 4000);
        let (mut seen, mut at) = (Vec::new(), 0);
        for i in 0..300 {
            log.write(format!("{i:07}\n").as_bytes());
            let chunk = read(dir.path(), "stdout", at, 5).unwrap();
            at = (chunk.offset + chunk.bytes.len() as u64) as i64;
            seen.extend(chunk.bytes);
        }
        let expected: Vec<u8> = (0..300).flat_map(|i| format!("{i:07}\n").into_bytes()).collect();
        assert_eq!(seen, expected[..seen.len()]);
        assert_eq!(seen.len(), 1500);
    }
}
