//! Names, lists and trims the files of a stream.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::SHIPPED;

/// Returns the file of the segment that starts at this offset.
pub(super) fn path(dir: &Path, name: &str, start: u64) -> PathBuf {
    if start == 0 { dir.join(name) } else { dir.join(format!("{name}.{start}")) }
}

/// Returns the offsets at which the stream's segments start, in ascending order.
pub(super) fn list(dir: &Path, name: &str) -> io::Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name();
        starts.extend(file.to_str().and_then(|file| match file.strip_prefix(name)? {
            "" => Some(0),
            suffix => suffix.strip_prefix('.')?.parse::<u64>().ok(),
        }));
    }
    starts.sort_unstable();
    Ok(starts)
}

/// Deletes the oldest segments of a stream that has ended, but keeps its head and at least its last `bytes`. Returns the size of
/// what remains.
pub fn keep_end(dir: &Path, name: &str, bytes: u64) -> io::Result<u64> {
    let mut kept = 0;
    for start in list(dir, name)?.into_iter().rev() {
        let file = path(dir, name, start);
        if kept < bytes || start == 0 {
            kept += file.metadata()?.len();
        } else {
            let _ = fs::remove_file(path(&dir.join(SHIPPED), name, start));
            fs::remove_file(file)?;
        }
    }
    Ok(kept)
}
