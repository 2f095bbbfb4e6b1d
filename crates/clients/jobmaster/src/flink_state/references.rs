//! Finds the local directories whose files a `_metadata` file names.
//!
//! Every version of that format has each absolute path as a string of Java's `writeUTF`: two bytes of length, and the
//! text. The file also has small states inline, which can hold any path, so only Flink's own layout counts.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use records::pruning::is_key;

use super::listing::{MAX_METADATA_BYTES, MAX_REFERENCES};

const MAGIC: [u8; 4] = [0x49, 0x60, 0x67, 0x2d];
const SCHEME: &[u8] = b"file:";
const MAX_PATH_BYTES: usize = 4096;
/// What precedes the path of a state in a file of its own: the type, the size in eight bytes, and the path's length.
const HEAD_BYTES: usize = 11;
const FILE_HANDLE: u8 = 2;
/// The type of an inline state, which precedes the length of its name. That name is a path at which no file exists.
const INLINE_HANDLE: u8 = 1;

/// A search in the chunks of one file.
pub(super) struct References {
    /// The parent of the snapshot's directory.
    parent: PathBuf,
    /// The end of the last chunk, in which a path may begin.
    window: Vec<u8>,
    bytes: usize,
    /// For each directory, whether the snapshot certainly needs a file in it.
    found: BTreeMap<PathBuf, bool>,
}

impl References {
    pub(crate) fn new(snapshot: &Path) -> Self {
        let parent = snapshot.parent().unwrap_or(snapshot).to_owned();
        Self { parent, window: Vec::new(), bytes: 0, found: BTreeMap::new() }
    }

    pub(crate) fn feed(&mut self, chunk: &[u8]) -> io::Result<()> {
        let mut window = std::mem::take(&mut self.window);
        window.extend(chunk);
        if self.bytes < MAGIC.len() && window.iter().zip(MAGIC).any(|(found, expected)| *found != expected) {
            return Err(not_metadata());
        }
        for start in (HEAD_BYTES..window.len()).filter(|start| window[*start..].starts_with(SCHEME)) {
            let head = &window[start - HEAD_BYTES..start];
            let length = usize::from(u16::from_be_bytes([head[9], head[10]]));
            let text =
                window.get(start + SCHEME.len()..start + length).and_then(|it| str::from_utf8(it).ok());
            let Some(path) = text.map(Path::new) else { continue };
            let Some(directory) = self.directory_of(path) else { continue };
            if head[..3] == [FILE_HANDLE, 0, 0] && head[8] != INLINE_HANDLE {
                self.found.insert(directory, true);
            } else if !self.found.contains_key(&directory) && path.symlink_metadata().is_ok() {
                // A copy of a savepoint still names its inline states after the original, which it does not need.
                self.found.insert(directory, false);
            }
        }
        self.window = window.split_off(window.len().saturating_sub(HEAD_BYTES + MAX_PATH_BYTES));
        self.bytes += chunk.len();
        if self.bytes > MAX_METADATA_BYTES || self.found.len() > MAX_REFERENCES {
            let text =
                format!("it exceeds {MAX_METADATA_BYTES} bytes, or names over {MAX_REFERENCES} directories");
            return Err(io::Error::new(ErrorKind::InvalidData, text));
        }
        Ok(())
    }

    /// Returns each directory, with true if the snapshot cannot be restored without it.
    pub(crate) fn finish(self) -> io::Result<BTreeMap<PathBuf, bool>> {
        if self.bytes < MAGIC.len() { Err(not_metadata()) } else { Ok(self.found) }
    }

    /// Returns the savepoint, or the subdirectory of a job's checkpoints, that holds a file.
    fn directory_of(&self, file: &Path) -> Option<PathBuf> {
        let holds_state = |directory: &&Path| {
            let name = name_of(directory);
            let is_of_job = directory.parent().is_some_and(|job| is_key(name_of(job)) || job == self.parent);
            let is_subdirectory = matches!(name, "shared" | "taskowned" | "dstl") || name.starts_with("chk-");
            (is_of_job && is_subdirectory) || (name.starts_with("savepoint-") && is_key(name))
        };
        let directory =
            file.ancestors().skip(1).find(holds_state).filter(|directory| directory.is_absolute())?;
        Some(directory.components().collect())
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn not_metadata() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is not the metadata of a savepoint or checkpoint")
}
