//! Reads a stream while its writer may be creating and deleting segments.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use super::{segments, times};

/// How often a reader lists the segments again because the newest one was gone before it could be opened.
const MAX_LISTINGS: usize = 100;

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

/// Opens the segments, and returns them in order with the offsets that they hold. An open file survives its deletion.
fn open_segments(dir: &Path, name: &str) -> io::Result<Vec<(Range<u64>, File)>> {
    for _ in 0..MAX_LISTINGS {
        let Some(newest) = segments::list(dir, name)?.pop() else { return Ok(Vec::new()) };
        let mut opened = Vec::new();
        // A listing can miss a file that is created meanwhile, which would look like a gap. This one has all older ones.
        for start in segments::list(dir, name)?.into_iter().rev().filter(|start| *start <= newest) {
            match File::open(segments::path(dir, name, start)) {
                Ok(file) => opened.push((start..start + file.metadata()?.len(), file)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        if opened.first().is_some_and(|(range, _)| range.start == newest) {
            opened.reverse();
            return Ok(opened);
        }
    }
    Err(io::Error::other("the output is dropped faster than it can be read; raise job.output.max-bytes"))
}

fn end_of(segments: &[(Range<u64>, File)]) -> u64 {
    segments.last().map_or(0, |(range, _)| range.end)
}

/// Reads at most `limit` bytes from `offset` on; a negative offset counts from the end. A stream that was never
/// written is empty.
pub fn read(dir: &Path, name: &str, offset: i64, limit: usize) -> io::Result<LogChunk> {
    let segments = open_segments(dir, name)?;
    let end = end_of(&segments);
    let wanted = u64::try_from(offset).unwrap_or_else(|_| end.saturating_sub(offset.unsigned_abs()));
    let mut rest = segments.into_iter().filter(|(range, _)| range.end > wanted).peekable();
    let offset = rest.peek().map_or(end, |(range, _)| range.start.max(wanted));
    // A buffer that grows would copy megabytes several times.
    let mut bytes = Vec::with_capacity(end.saturating_sub(offset).min(limit as u64) as usize);
    for (range, mut file) in rest {
        let at = offset + bytes.len() as u64;
        // A chunk stops before a gap.
        if range.start > at || bytes.len() >= limit {
            break;
        }
        file.seek(SeekFrom::Start(at - range.start))?;
        file.take(range.end.saturating_sub(at).min((limit - bytes.len()) as u64)).read_to_end(&mut bytes)?;
    }
    Ok(LogChunk { offset, bytes, end })
}

/// Returns the offset from which a read has every line that was written at or after a time, even if that part was
/// dropped. Returns `None` for output without a time index.
pub fn offset_since(dir: &Path, name: &str, since_ms: u64) -> io::Result<Option<u64>> {
    // Before the index is read, which then covers all of these bytes.
    match end_of(&open_segments(dir, name)?) {
        0 => Ok(Some(0)),
        end => times::find(dir, name, since_ms, end),
    }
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
