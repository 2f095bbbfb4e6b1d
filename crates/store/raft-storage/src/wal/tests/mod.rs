//! Tests the write-ahead log: normal operation (`basics`), power cuts (`crash`), detection of corruption (`damage`),
//! old formats (`golden`), recovery of a corrupt log (`inspection`), recycled segment files (`reuse`), and forced
//! rollovers (`roll`).

mod basics;
mod crash;
mod damage;
mod golden;
mod inspection;
mod reuse;
mod roll;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::disk::MemDisk;

const DIR: &str = "/data/wal";

fn dir() -> &'static Path {
    Path::new(DIR)
}

/// Counts the log's segment files, including unfinished ones.
fn segments(disk: &MemDisk) -> usize {
    disk.list(dir()).unwrap().iter().filter(|name| name.starts_with("wal-")).count()
}

fn small_options(segment_bytes: u64) -> WalOptions {
    WalOptions { segment_bytes, prewrite_bytes: 256, cache_bytes: 512, salt: 7 }
}

fn open(disk: &MemDisk, options: WalOptions) -> Result<(Wal, Recovered), WalError> {
    Wal::open(Arc::new(disk.clone()), dir(), options)
}

fn entry(index: u64, term: u64, payload: impl Into<Bytes>) -> LogEntry {
    LogEntry { position: Position { term, index }, payload: payload.into() }
}

/// The logical content of a log, for comparison with the expected content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Model {
    vote: Option<Vote>,
    committed: Option<Position>,
    purged: Option<Position>,
    entries: BTreeMap<u64, LogEntry>,
}

impl Model {
    /// Reads the whole content of `wal`.
    fn of(wal: &Wal) -> Self {
        let (first, last) = (wal.first_index(), wal.last());
        let range = match (first, last) {
            (Some(first), Some(last)) => first..last.index + 1,
            _ => 0..0,
        };
        let entries = wal.read(range).expect("every entry of the log can be read");
        Self {
            vote: wal.vote(),
            committed: wal.committed(),
            purged: wal.purged(),
            entries: entries.into_iter().map(|e| (e.position.index, e)).collect(),
        }
    }

    /// Applies `record` as the log should.
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry { position, payload } => {
                let entry = LogEntry { position: *position, payload: payload.clone() };
                self.entries.insert(position.index, entry);
            }
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Committed(position) => self.committed = *position,
            Record::TruncateAfter(after) => {
                self.entries.retain(|index, _| after.is_some_and(|after| *index <= after));
            }
            Record::Purge(position) => {
                if self.purged.is_none_or(|purged| purged.index < position.index) {
                    self.purged = Some(*position);
                    self.entries.retain(|index, _| *index > position.index);
                }
            }
        }
    }

    fn next_index(&self) -> u64 {
        let last = self.entries.keys().next_back().copied();
        last.max(self.purged.map(|p| p.index)).map_or(1, |last| last + 1)
    }
}

/// Queues `record` through the log's public methods, without a sync.
fn queue(wal: &Wal, record: &Record) -> Result<(), WalError> {
    match record {
        Record::Entry { position, payload } => {
            wal.append([LogEntry { position: *position, payload: payload.clone() }])
        }
        Record::Vote(vote) => wal.save_vote(*vote),
        Record::Committed(position) => wal.save_committed(*position),
        Record::TruncateAfter(after) => wal.truncate_after(*after),
        Record::Purge(position) => wal.purge(*position),
    }
}
