//! Writes one incremental checkpoint, in steps that the caller paces.
//!
//! It starts from the tables of the previous checkpoint, and marks the compacted versions as dead. It then copies the
//! live records out of tables that are mostly dead, and appends the new versions. The generation is written last.

use std::vec;

use kv_types::limits::MOST_REQUEST_BYTES;
use raft_storage::table::{Kind, RecordId, Selection, TableError, TableWriter};
use raft_storage::{Generation, Position};
use state_machine::{Core, Frozen, KeyChanges, Version};

use super::error::CheckpointError;
use super::extra::encode_extra;
use super::storage::{Storage, TableSets};
use crate::types::StoredMembership;

/// Which tables a checkpoint merges.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Merging {
    /// A table is merged once one part in this many is dead.
    pub(crate) one_in: u64,
    /// The disk space that the copies may take.
    pub(crate) max_bytes: u64,
}

impl Merging {
    pub(crate) const NONE: Self = Self { one_in: Self::NORMAL, max_bytes: 0 };
    /// Keeps the tables below twice their live size, and copies at most one byte for each byte that it frees.
    pub(crate) const NORMAL: u64 = 2;
    /// For a disk that is short of space.
    pub(crate) const EAGER: u64 = 16;
    /// Merges every table that has a dead record.
    pub(crate) const ALL: u64 = u64::MAX;
}

/// The live records of tables that are being merged.
struct Merge {
    sources: Vec<Selection>,
    /// The records by ascending id, each with its source and its index there.
    records: Vec<(RecordId, usize, usize)>,
    copied: usize,
}

impl Merge {
    fn of(sources: Vec<Selection>) -> Self {
        let mut records = Vec::new();
        for (source, selection) in sources.iter().enumerate() {
            records.extend(selection.live().map(|index| (selection.table().ids()[index], source, index)));
        }
        records.sort();
        Self { sources, records, copied: 0 }
    }

    /// Copies records until `budget` is used up, or none is left.
    fn copy(&mut self, to: &mut TableWriter, budget: &mut u64) -> Result<(), TableError> {
        while *budget > 0
            && let Some(&(_, source, _)) = self.records.get(self.copied)
        {
            let (table, mut indexes) = (self.sources[source].table(), Vec::new());
            for &(_, other, index) in &self.records[self.copied..] {
                if other != source || *budget == 0 {
                    break;
                }
                *budget = budget.saturating_sub(table.bytes_of(index));
                indexes.push(index);
            }
            for (index, payload) in indexes.iter().zip(table.read(&indexes)?) {
                to.push(table.ids()[*index], &payload)?;
            }
            self.copied += indexes.len();
        }
        Ok(())
    }
}

/// An incremental checkpoint that is being written.
pub(crate) struct Increment {
    storage: Storage,
    state: Frozen,
    extra: Vec<u8>,
    changes: KeyChanges,
    sets: TableSets,
    merges: [Merge; 2],
    added: vec::IntoIter<Version>,
    writers: [TableWriter; 2],
    large: Vec<(Version, Version)>,
}

/// An incremental checkpoint that is durable.
pub(crate) struct Written {
    pub(crate) generation: Generation,
    pub(crate) sets: TableSets,
    pub(crate) changes: KeyChanges,
    /// The versions whose values are now on disk, with and without the value.
    pub(crate) large: Vec<(Version, Version)>,
}

impl Increment {
    /// Plans the checkpoint of what [`Core::freeze_increment`] returned. `sets` are the previous checkpoint's tables.
    pub(crate) fn begin(
        storage: &Storage,
        (state, changes): (Frozen, KeyChanges),
        membership: &StoredMembership,
        mut sets: TableSets,
        Merging { one_in, mut max_bytes }: Merging,
    ) -> Result<Self, CheckpointError> {
        let delta = changes.delta().ok_or(CheckpointError::CorruptState)?;
        if delta.is_complete {
            let stored = delta.added.iter().filter(|version| version.is_stored());
            sets[Kind::Values as usize].retain(&stored.map(Version::id).collect::<Vec<_>>());
            sets[Kind::Versions as usize] = Default::default();
        }
        let table_bytes = storage.options.table_bytes();
        // One large value can make a table exceed `table_bytes` by the size of a request. Such a table must still be mergeable.
        let merge_bytes = 2 * table_bytes + MOST_REQUEST_BYTES as u64;
        let merges = sets.each_mut().map(|set| {
            set.remove(&delta.dropped);
            // A merge would fail at a damaged record.
            let damaged = set.take(&storage.damage.tables());
            let merged = set.take_for_merge(one_in, table_bytes / 8, max_bytes.min(merge_bytes));
            set.extend(damaged);
            max_bytes -= merged.iter().map(Selection::live_bytes).sum::<u64>();
            Merge::of(merged)
        });
        Ok(Self {
            storage: storage.clone(),
            state,
            extra: encode_extra(membership),
            changes,
            sets,
            merges,
            added: delta.added.into_iter(),
            writers: Kind::ALL.map(|kind| storage.writer(kind)),
            large: Vec::new(),
        })
    }

    /// Writes and syncs about `budget` bytes. Returns true if only [`Increment::finish`] remains.
    pub(crate) fn step(&mut self, mut budget: u64) -> Result<bool, CheckpointError> {
        for (merge, writer) in self.merges.iter_mut().zip(&mut self.writers) {
            merge.copy(writer, &mut budget).inspect_err(|error| self.storage.damage.report(error))?;
        }
        let [values, versions] = &mut self.writers;
        while budget > 0
            && let Some(version) = self.added.next()
        {
            budget = budget.saturating_sub(version.as_ref().len() as u64);
            let (id, value) = (version.id(), version.content().value);
            if self.storage.options.is_large(&version) {
                let stored = version.to_stored();
                values.push(id, value)?;
                versions.push(id, stored.as_ref())?;
                self.large.push((version, stored));
            } else {
                versions.push(id, version.as_ref())?;
            }
        }
        if budget > 0 {
            return Ok(true);
        }
        self.writers.iter_mut().try_for_each(TableWriter::flush)?;
        Ok(false)
    }

    /// Finishes the tables, and writes the generation that refers to them.
    pub(crate) fn finish(self) -> Result<Written, CheckpointError> {
        let Self { storage, mut state, extra, changes, mut sets, writers, large, .. } = self;
        for (set, mut writer) in sets.iter_mut().zip(writers) {
            set.extend(writer.finish()?.into_iter().map(Selection::all));
        }
        let at = state.applied().ok_or(CheckpointError::Empty)?;
        let records = state.step(usize::MAX);
        if state.is_sound() != Some(true) {
            return Err(CheckpointError::CorruptState);
        }
        let position = Position { term: at.term, index: at.index };
        let generation = storage.write_root(position, &extra, records.into_iter(), &sets)?;
        Ok(Written { generation, sets, changes, large })
    }
}

/// Writes a checkpoint of a state that is not in use, at full speed. `sets` are the tables that it was loaded from.
pub(crate) fn write_at_once(
    storage: &Storage,
    core: &mut Core,
    membership: &StoredMembership,
    sets: TableSets,
) -> Result<Generation, CheckpointError> {
    let mut increment = Increment::begin(storage, core.freeze_increment(), membership, sets, Merging::NONE)?;
    while !increment.step(8 << 20)? {}
    Ok(increment.finish()?.generation)
}
