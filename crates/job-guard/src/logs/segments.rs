//! Names and lists the files of a stream.

use std::path::{Path, PathBuf};
use std::{fs, io};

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
