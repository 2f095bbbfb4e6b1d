//! Keeps a stream's time index, `times.<name>`, which tells when each part of the output was written.
//!
//! After [`HEADER`], each entry is two little-endian `u64`: a Unix time in seconds and the offset of a line. It says that
//! the output from there to the next entry was written in that second or earlier. The writer adds an entry for each second
//! that has output. It bounds the file by merging old entries, so a lookup may start too early, but never too late.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The format and its version.
const HEADER: &[u8] = b"output-times-v1\n";
const ENTRY_BYTES: usize = 16;
/// The number of entries at which old ones are merged. They take 160 KiB.
const MAX_ENTRIES: usize = 10 * 1024;
/// The most entries that a merge leaves.
const MERGED_ENTRIES: usize = 8 * 1024;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// Pairs of an age and the seconds that one entry may cover below it. An older entry may cover a day.
const PRECISIONS: [(u64, u64); 3] = [(HOUR, 1), (DAY, 60), (60 * DAY, HOUR)];

#[derive(Debug, Clone, Copy)]
struct Entry {
    second: u64,
    offset: u64,
}

/// Writes the index of one stream.
#[derive(Debug)]
pub(super) struct TimeIndex {
    path: PathBuf,
    entries: Vec<Entry>,
    /// The file and the number of entries in it. `None` if it must be rewritten.
    stored: Option<(File, usize)>,
}

impl TimeIndex {
    /// Starts an empty index. The first entry replaces any earlier file.
    pub(crate) fn new(dir: &Path, name: &str) -> Self {
        Self { path: path(dir, name), entries: Vec::new(), stored: None }
    }

    /// Records that the line at `offset` gets output now. While the clock is behind the last entry, that entry grows.
    pub(crate) fn note(&mut self, now_ms: u64, offset: u64) {
        let second = now_ms / 1000;
        if self.entries.last().is_none_or(|last| last.second < second) {
            self.entries.push(Entry { second, offset });
        }
        if self.entries.len() >= MAX_ENTRIES {
            self.merge(second);
            self.stored = None;
        }
        // After an error, the next call stores the missing entries.
        let _ = self.store();
    }

    fn merge(&mut self, now: u64) {
        let period = |entry: &Entry| {
            let found = PRECISIONS.iter().find(|(age, _)| now.saturating_sub(entry.second) < *age);
            let seconds = found.map_or(DAY, |(_, seconds)| *seconds);
            (seconds, entry.second / seconds)
        };
        let periods = self.entries.chunk_by(|earlier, later| period(earlier) == period(later));
        let first = self.entries[0].offset;
        self.entries = periods.map(|all| Entry { offset: all[0].offset, ..all[all.len() - 1] }).collect();
        // After more than four years, the first entry also covers the oldest days.
        self.entries.drain(..self.entries.len().saturating_sub(MERGED_ENTRIES));
        self.entries[0].offset = first;
    }

    fn store(&mut self) -> io::Result<()> {
        let encode = |entries: &[Entry]| -> Vec<u8> {
            entries.iter().flat_map(|entry| [entry.second, entry.offset]).flat_map(u64::to_le_bytes).collect()
        };
        if let Some((file, count)) = &mut self.stored {
            let position = HEADER.len() + *count * ENTRY_BYTES;
            file.write_all_at(&encode(&self.entries[*count..]), position as u64)?;
            *count = self.entries.len();
            return Ok(());
        }
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".tmp");
        let file = File::create(&temporary)?;
        file.write_all_at(&[HEADER, &encode(&self.entries)].concat(), 0)?;
        fs::rename(temporary, &self.path)?;
        self.stored = Some((file, self.entries.len()));
        Ok(())
    }
}

/// The prefix keeps the index out of a shipper's pattern for the segments.
fn path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("times.{name}"))
}

/// Returns an offset before which all output is older than `since_ms`. That is `end` if the stream has nothing newer, and
/// `None` if it has no index.
pub(super) fn find(dir: &Path, name: &str, since_ms: u64, end: u64) -> io::Result<Option<u64>> {
    let bytes = match fs::read(path(dir, name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    Ok(bytes.strip_prefix(HEADER).map(|entries| {
        let (numbers, _) = entries.as_chunks();
        let mut entries = numbers.as_chunks().0.iter().map(|entry: &[_; 2]| entry.map(u64::from_le_bytes));
        entries.find(|[second, _]| *second >= since_ms / 1000).map_or(end, |[_, offset]| offset)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(dir: &Path, second: u64) -> u64 {
        find(dir, "stdout", second * 1000 + 999, u64::MAX).unwrap().unwrap()
    }

    #[test]
    fn years_of_output_have_a_bounded_index_with_the_stated_precision() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = TimeIndex::new(dir.path(), "stdout");
        // Output becomes more frequent towards the end. The offset of each line is its time.
        let now = 2000 * DAY;
        let mut written = Vec::new();
        for (from, to, step) in
            [(now, 70 * DAY, 40_000), (70 * DAY, 2 * DAY, 1700), (2 * DAY, 2 * HOUR, 29), (2 * HOUR, 0, 1)]
        {
            written.extend((now - from..now - to).step_by(step));
        }
        for second in &written {
            index.note(second * 1000, *second);
            assert!(index.entries.len() < MAX_ENTRIES);
        }
        assert!(index.path.metadata().unwrap().len() <= 160 * 1024);
        for second in written.into_iter().step_by(197) {
            let precision = match now - second {
                ..HOUR => 1,
                HOUR..DAY => 60,
                age if age < 60 * DAY => HOUR,
                age if age < 4 * 365 * DAY => DAY,
                _ => now,
            };
            let found = lookup(dir.path(), second);
            assert!(found <= second && second - found < precision, "{found} for {second}");
        }
        assert_eq!((lookup(dir.path(), 0), lookup(dir.path(), now)), (0, u64::MAX));
    }

    #[test]
    fn a_clock_that_steps_back_hides_no_output() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = TimeIndex::new(dir.path(), "stdout");
        for (second, offset) in [(10, 0), (50, 1), (20, 2), (51, 3)] {
            index.note(second * 1000, offset);
        }
        assert_eq!([20, 50, 51].map(|second| lookup(dir.path(), second)), [1, 1, 3]);
    }

    #[test]
    fn the_first_format_loads_without_its_torn_entry() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(find(dir.path(), "stdout", 0, 9).unwrap(), None);
        let bytes = b"output-times-v1\n\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x08";
        fs::write(dir.path().join("times.stdout"), bytes).unwrap();
        assert_eq!([5, 6].map(|second| lookup(dir.path(), second)), [7, u64::MAX]);
    }
}
