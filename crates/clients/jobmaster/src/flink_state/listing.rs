//! Sums up the files of the state directory by entry, and finds the other entries that each one's checkpoints use.
//!
//! Flink writes the absolute path of every shared file into a checkpoint's `_metadata`, as text, for RocksDB, ForSt,
//! merged files and the changelog alike. Searching for those paths works for every version of that format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use records::pruning::{METADATA, Place, StateEntry, is_key};

use super::storage::{Found, Storage};

const MAX_ENTRIES: usize = 100_000;
/// The limits of one entry. An entry above one of them is kept.
const MAX_METADATA_FILES: usize = 1_000;
pub(super) const MAX_METADATA_BYTES: usize = 1 << 30;
pub(super) const MAX_REFERENCES: usize = 10_000;
/// A live job deletes its checkpoint when the next completes, so a listing can miss both, or name one that is gone.
const LISTINGS: usize = 5;
/// The entries that are read or deleted at the same time, which hides the latency of remote storage.
const THREADS: usize = 8;
/// The length of a job id, which is the longest key.
const MAX_KEY_BYTES: usize = 32;

/// An entry whose metadata files are not read yet.
#[derive(Default, Clone)]
pub(super) struct Listed {
    pub entry: StateEntry,
    pub metadata: Vec<String>,
    newest_checkpoint: Option<u64>,
}

impl Listed {
    fn new(path: &str) -> Self {
        let mut listed = Self::default();
        listed.entry.path = path.to_owned();
        listed
    }

    fn add(&mut self, path: &str, found: Found) {
        let entry = &mut self.entry;
        match found {
            Found::Problem(problem) => entry.problem = Some(format!("{path} {problem}")),
            Found::Directory { modified_ms } => entry.modified_ms = entry.modified_ms.max(modified_ms),
            Found::File { bytes, modified_ms } => {
                entry.modified_ms = entry.modified_ms.max(modified_ms);
                entry.bytes = entry.bytes.saturating_add(bytes);
                entry.files += 1;
                if let Some((directory, METADATA)) = path.rsplit_once('/') {
                    self.add_metadata(path, directory);
                }
            }
        }
    }

    fn add_metadata(&mut self, path: &str, directory: &str) {
        let name = directory.rsplit('/').next().unwrap_or_default();
        match name.strip_prefix("chk-").and_then(|id| id.parse::<u64>().ok()) {
            None => self.entry.has_savepoint = true,
            id if id > self.newest_checkpoint => {
                self.newest_checkpoint = id;
                self.entry.checkpoint = Some(directory.to_owned());
            }
            Some(_) => {}
        }
        if self.metadata.len() < MAX_METADATA_FILES {
            self.metadata.push(path.to_owned());
        } else {
            self.entry.problem =
                Some(format!("{} has more than {MAX_METADATA_FILES} checkpoints", self.entry.path));
        }
    }
}

/// Lists every entry, with its references.
pub(super) fn all(storage: &dyn Storage) -> io::Result<Vec<StateEntry>> {
    let mut entries = BTreeMap::new();
    for root in Place::ROOTS {
        storage.walk(root, &mut |path, found| {
            let is_directory = matches!(found, Found::Directory { .. });
            let Some(place) = Place::of(path).filter(|place| place.is_known() || !is_directory) else {
                return match found {
                    Found::Problem(problem) => Err(io::Error::other(format!("{path} {problem}"))),
                    Found::File { .. } | Found::Directory { .. } => Ok(()),
                };
            };
            entries
                .entry(place.path().to_owned())
                .or_insert_with(|| Listed::new(place.path()))
                .add(path, found);
            if entries.len() > MAX_ENTRIES {
                return Err(io::Error::other(format!("it has more than {MAX_ENTRIES} entries")));
            }
            Ok(())
        })?;
    }
    let entries: Vec<_> = entries.into_values().collect();
    in_parallel(&entries, |listed| with_references(storage, listed.clone())).into_iter().collect()
}

/// Lists one entry, without its references.
pub(super) fn one(storage: &dyn Storage, path: &str) -> io::Result<Listed> {
    let mut listed = Listed::new(path);
    storage.walk(path, &mut |path, found| {
        listed.add(path, found);
        Ok(())
    })?;
    Ok(listed)
}

fn with_references(storage: &dyn Storage, mut listed: Listed) -> io::Result<StateEntry> {
    let path = listed.entry.path.clone();
    let holds_checkpoints = Place::of(&path).is_some_and(|place| place.holds_checkpoints());
    let mut search = Search::default();
    for attempt in 1..=LISTINGS {
        // Most entries without a checkpoint never had one, so they get one more listing only.
        let mut is_complete = !listed.metadata.is_empty() || !holds_checkpoints || attempt > 1;
        for file in &listed.metadata {
            search.bytes = 0;
            match storage.read(file, &mut |chunk| search.feed(chunk)) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::NotFound => is_complete = false,
                // One job's files must not stop the pruning of all others.
                Err(error)
                    if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidData) =>
                {
                    listed.entry.problem = Some(format!("failed to read {file}: {error}"));
                }
                Err(error) => return Err(io::Error::new(error.kind(), format!("{file}: {error}"))),
            }
        }
        if is_complete {
            break;
        } else if attempt < LISTINGS {
            listed = one(storage, &path)?;
        } else {
            listed.entry.problem = Some(format!("the checkpoints in {path} change too fast to be read"));
        }
    }
    listed.entry.references = search.keys;
    Ok(listed.entry)
}

/// Finds the keys that stand between two slashes in a stream of bytes.
#[derive(Default)]
struct Search {
    /// The bytes since the last slash, while they are few enough for a key.
    segment: Option<Vec<u8>>,
    keys: BTreeSet<String>,
    bytes: usize,
}

impl Search {
    fn feed(&mut self, chunk: &[u8]) -> io::Result<()> {
        for (index, part) in chunk.split(|byte| *byte == b'/').enumerate() {
            if index > 0 {
                let ended = self.segment.replace(Vec::new()).and_then(|bytes| String::from_utf8(bytes).ok());
                self.keys.extend(ended.filter(|word| is_key(word)));
            }
            self.segment.take_if(|segment| segment.len() + part.len() > MAX_KEY_BYTES);
            if let Some(segment) = &mut self.segment {
                segment.extend(part);
            }
        }
        self.bytes += chunk.len();
        if self.bytes > MAX_METADATA_BYTES || self.keys.len() > MAX_REFERENCES {
            let text =
                format!("it exceeds {MAX_METADATA_BYTES} bytes, or names over {MAX_REFERENCES} directories");
            return Err(io::Error::new(ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

/// Returns the result of `work` for each item, in their order.
pub(super) fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let shares = items.chunks(items.len().div_ceil(THREADS).max(1));
        let threads: Vec<_> =
            shares.map(|share| scope.spawn(|| share.iter().map(&work).collect::<Vec<_>>())).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results.flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
