//! Writes a stream into segments, and deletes the oldest ones.
//!
//! A segment after the head holds about an eighth of the limit. Only a line that is longer than a quarter of
//! the limit may be split between segments. If one line exceeds the whole limit, its end remains.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use super::times::TimeIndex;
use super::{SHIPPED, segments};

/// The head ends with the line that reaches this size, or a sixteenth of the limit if that is less.
const HEAD_BYTES: u64 = 1 << 20;
/// The most segments that are kept. Each gap starts one.
const MAX_SEGMENTS: usize = 64;

#[derive(Debug, Clone, Copy, Default)]
struct Segment {
    start: u64,
    len: u64,
}

/// Writes one stream. Output that the disk rejects is dropped and counted; the error is not returned.
#[derive(Debug)]
pub struct LogWriter {
    dir: PathBuf,
    name: String,
    limit: u64,
    /// The retained segments before the current one, oldest first.
    closed: Vec<Segment>,
    /// The segment with which the stream ends.
    current: Segment,
    /// Its file, unless that is not created yet.
    file: Option<File>,
    /// True if its file has a link in [`SHIPPED`].
    is_shipped: bool,
    /// The offset after the last line break.
    line_start: u64,
    /// True if the disk has rejected a part of the current line. Its rest is dropped too.
    drops_line: bool,
    times: TimeIndex,
    lost: u64,
}

impl LogWriter {
    /// Starts the stream `name` in `dir`, and deletes what an earlier job of the same id has left of it.
    pub fn open(dir: &Path, name: &str, limit: u64) -> Self {
        for start in segments::list(dir, name).unwrap_or_default() {
            let _ = fs::remove_file(segments::path(dir, name, start));
        }
        Self {
            dir: dir.into(),
            name: name.into(),
            limit: limit.max(4),
            closed: Vec::new(),
            current: Segment::default(),
            file: None,
            is_shipped: false,
            line_start: 0,
            drops_line: false,
            times: TimeIndex::new(dir, name),
            lost: 0,
        }
    }

    /// Appends to the stream, starting new segments as needed. An incomplete line is readable at once.
    pub fn write(&mut self, mut bytes: &[u8]) {
        let now_ms = crate::control::now_ms();
        while !bytes.is_empty() {
            if self.file.is_none() || self.is_full() {
                self.start_segment(self.end());
            }
            // Before the data, so that a reader finds no byte that the index lacks.
            self.times.note(now_ms, self.line_start.max(self.current.start));
            let (chunk, rest) = bytes.split_at(self.next_chunk(bytes));
            self.append(chunk);
            bytes = rest;
        }
    }

    /// Returns the number of bytes dropped because of disk errors.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    fn end(&self) -> u64 {
        self.current.start + self.current.len
    }

    /// Returns the size from which the current segment ends with its line, and the size at which it ends anyway.
    fn sizes(&self) -> (u64, u64) {
        let target = if self.current.start == 0 { HEAD_BYTES.min(self.limit / 16) } else { self.limit / 8 };
        (target.max(1), target.max(1) + self.limit / 4)
    }

    fn is_full(&self) -> bool {
        let (target, max) = self.sizes();
        self.current.len >= max || (self.current.len >= target && self.line_start == self.end())
    }

    /// Returns how many of the bytes belong to the current segment, or to the line that is being dropped.
    fn next_chunk(&self, bytes: &[u8]) -> usize {
        let (target, max) = self.sizes();
        let left = |size: u64| size.saturating_sub(self.current.len).min(bytes.len() as u64) as usize;
        let (from, to) = if self.drops_line { (0, bytes.len()) } else { (left(target - 1), left(max)) };
        bytes[from..to].iter().position(|byte| *byte == b'\n').map_or(to, |at| from + at + 1)
    }

    fn append(&mut self, chunk: &[u8]) {
        let start = self.end();
        let written = if self.drops_line { 0 } else { self.write_file(chunk) };
        let after_last_line =
            |bytes: &[u8]| bytes.iter().rposition(|byte| *byte == b'\n').map(|at| start + at as u64 + 1);
        self.current.len += written as u64;
        self.line_start = after_last_line(&chunk[..written]).unwrap_or(self.line_start);
        if written < chunk.len() {
            self.leave_gap(start + chunk.len() as u64);
            self.line_start = after_last_line(chunk).unwrap_or(self.line_start);
            self.drops_line = !chunk.ends_with(b"\n");
        }
    }

    /// Writes to the current segment, and returns how many of the bytes it took.
    fn write_file(&mut self, bytes: &[u8]) -> usize {
        self.drop_old_segments(bytes.len() as u64);
        let Some(file) = &mut self.file else { return 0 };
        let mut written = 0;
        while let Some(count @ 1..) =
            (written < bytes.len()).then(|| file.write(&bytes[written..]).ok()).flatten()
        {
            written += count;
        }
        // Only now, because an empty file may still be renamed.
        if written > 0 && !self.is_shipped {
            let start = self.current.start;
            self.is_shipped = fs::hard_link(self.path(start), self.shipped_path(start)).is_ok();
        }
        written
    }

    /// Removes the incomplete line from the current segment, and continues the stream at `next`.
    fn leave_gap(&mut self, next: u64) {
        let whole = self.line_start.saturating_sub(self.current.start);
        if whole < self.current.len && self.file.as_ref().is_some_and(|file| file.set_len(whole).is_ok()) {
            self.current.len = whole;
        }
        self.lost += next - self.end();
        self.start_segment(next);
    }

    fn start_segment(&mut self, start: u64) {
        let path = self.path(start);
        if self.current.len > 0 {
            self.closed.push(self.current);
        } else if start != self.current.start {
            // While the disk is full, one empty file moves along with the end of the stream.
            let _ = fs::remove_file(self.shipped_path(self.current.start));
            let _ = fs::rename(self.path(self.current.start), &path);
        }
        self.current = Segment { start, len: 0 };
        self.file = File::create(path).ok();
        self.is_shipped = false;
    }

    /// Deletes the oldest segments after the head, so that the stream stays within its limit after `coming` more bytes.
    fn drop_old_segments(&mut self, coming: u64) {
        let mut total = coming + self.current.len + self.closed.iter().map(|it| it.len).sum::<u64>();
        while (total > self.limit || self.closed.len() >= MAX_SEGMENTS)
            && let Some(at) = self.closed.iter().position(|segment| segment.start > 0)
        {
            let oldest = self.closed.remove(at);
            let _ = fs::remove_file(self.shipped_path(oldest.start));
            let _ = fs::remove_file(self.path(oldest.start));
            total -= oldest.len;
        }
    }

    fn path(&self, start: u64) -> PathBuf {
        segments::path(&self.dir, &self.name, start)
    }

    fn shipped_path(&self, start: u64) -> PathBuf {
        segments::path(&self.dir.join(SHIPPED), &self.name, start)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LogChunk, read};
    use super::*;

    /// Writes through a descriptor that rejects every write.
    fn reject(log: &mut LogWriter, bytes: &[u8]) {
        log.file = Some(File::create("/dev/full").unwrap());
        log.write(bytes);
    }

    #[test]
    fn output_that_the_disk_rejects_is_a_gap_that_readers_see() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", 4000);
        let chunk_at = |offset| read(dir.path(), "stdout", offset, 100).unwrap();
        log.write(b"one\n");
        for _ in 0..3 {
            reject(&mut log, b"two\n");
        }
        assert_eq!(chunk_at(0), LogChunk { offset: 0, bytes: b"one\n".into(), end: 16 });
        assert_eq!(
            chunk_at(4),
            LogChunk { offset: 16, bytes: Vec::new(), end: 16 },
            "also if nothing follows"
        );
        log.write(b"three\n");
        assert_eq!(chunk_at(4), LogChunk { offset: 16, bytes: b"three\n".into(), end: 22 });
        assert_eq!((log.lost(), segments::list(dir.path(), "stdout").unwrap()), (12, vec![0, 16]));
    }

    #[test]
    fn a_line_that_the_disk_interrupts_is_dropped_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", 4000);
        let chunk_at = |offset| read(dir.path(), "stdout", offset, 100).unwrap();
        log.write(b"one\nt");
        log.leave_gap(6);
        reject(&mut log, b"o\nthr");
        log.write(b"e");
        log.write(b"e\nfour\n");
        assert_eq!(chunk_at(0).bytes, b"one\n");
        assert_eq!(chunk_at(4), LogChunk { offset: 14, bytes: b"four\n".into(), end: 19 });
        assert_eq!(log.lost(), 10);
    }
}
