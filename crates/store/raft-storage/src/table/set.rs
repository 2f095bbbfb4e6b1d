//! Tracks which records of which tables a checkpoint holds, and chooses the tables to merge.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::{RecordId, Table, TableError, TableName, Tables};

/// Small tables are merged once there are this many.
const SMALL_TABLES: usize = 8;

/// A table, and which of its records are live.
#[derive(Clone)]
pub struct Selection {
    table: Arc<Table>,
    /// One bit for each record, least significant first.
    live: Vec<u8>,
    live_bytes: u64,
}

impl Selection {
    /// Selects no record.
    pub fn none(table: Arc<Table>) -> Self {
        Self { live: vec![0; table.ids().len().div_ceil(8)], live_bytes: 0, table }
    }

    /// Selects every record.
    pub fn all(table: Arc<Table>) -> Self {
        let mut all = Self::none(table);
        (0..all.table.ids().len()).for_each(|index| all.set(index, true));
        all
    }

    /// The table.
    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Iterates over the indexes of the live records.
    pub fn live(&self) -> impl Iterator<Item = usize> {
        (0..self.table.ids().len()).filter(|index| self.is_live(*index))
    }

    /// Returns the indexes of the live records from `next` on that fit into `max_bytes`, and advances `next`.
    pub fn next_live(&self, next: &mut usize, max_bytes: u64) -> Option<Vec<usize>> {
        let live = (*next..self.table.ids().len()).filter(|index| self.is_live(*index));
        let indexes = self.table.take_indexes(&mut live.peekable(), max_bytes);
        *next = indexes.last()? + 1;
        Some(indexes)
    }

    /// The space that the live records take.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The space that the other records take.
    pub fn dead_bytes(&self) -> u64 {
        self.table.bytes() - self.live_bytes
    }

    pub(super) fn is_live(&self, index: usize) -> bool {
        self.live[index / 8] & 1 << (index % 8) != 0
    }

    /// Makes a record live or dead.
    pub fn set(&mut self, index: usize, is_live: bool) {
        if self.is_live(index) != is_live {
            self.live[index / 8] ^= 1 << (index % 8);
            let bytes = self.table.bytes_of(index);
            self.live_bytes = if is_live { self.live_bytes + bytes } else { self.live_bytes - bytes };
        }
    }

    /// Encodes the selection for a checkpoint: the checksum of the table's directory as a little-endian `u32`, and then
    /// the bits. This is frozen.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(4 + self.live.len());
        bytes.put_u32_le(self.table.checksum);
        bytes.extend_from_slice(&self.live);
        bytes
    }

    /// Opens a table, and decodes a selection of it.
    pub fn open(tables: &Tables, name: TableName, mut encoded: &[u8]) -> Result<Self, TableError> {
        let mut selection = Self::none(tables.open(name)?);
        if encoded.try_get_u32_le() != Ok(selection.table.checksum) || encoded.len() != selection.live.len() {
            return Err(selection.table.damaged("it is not the file that the checkpoint describes"));
        }
        selection.live.copy_from_slice(encoded);
        selection.live_bytes = selection.live().map(|index| selection.table.bytes_of(index)).sum();
        Ok(selection)
    }
}

/// The live records of one kind. Each is live in one table, but the tables' ranges of ids may overlap.
#[derive(Clone, Default)]
pub struct TableSet(Vec<Selection>);

impl Extend<Selection> for TableSet {
    fn extend<I: IntoIterator<Item = Selection>>(&mut self, selections: I) {
        self.0.extend(selections.into_iter().filter(|selection| selection.live_bytes > 0));
        self.0.sort_by_key(|selection| selection.table.name());
    }
}

impl FromIterator<Selection> for TableSet {
    fn from_iter<I: IntoIterator<Item = Selection>>(selections: I) -> Self {
        let mut set = Self::default();
        set.extend(selections);
        set
    }
}

impl TableSet {
    /// The tables, oldest first.
    pub fn selections(&self) -> &[Selection] {
        &self.0
    }

    /// Returns the table and the index of a live record.
    pub fn find(&self, id: RecordId) -> Option<(&Table, usize)> {
        self.0.iter().rev().find_map(|selection| {
            let index = selection.table.find(id).filter(|index| selection.is_live(*index))?;
            Some((&*selection.table, index))
        })
    }

    /// Marks records as dead, and removes the tables that have no live record left. The ids must be sorted.
    pub fn remove(&mut self, ids: &[RecordId]) {
        for selection in &mut self.0 {
            let table = selection.table.clone();
            let from = ids.partition_point(|id| Some(id) < table.ids().first());
            let inside = ids[from..].iter().take_while(|id| Some(*id) <= table.ids().last());
            inside.filter_map(|id| table.find(*id)).for_each(|index| selection.set(index, false));
        }
        self.0.retain(|selection| selection.live_bytes > 0);
    }

    /// Marks all records as dead except these, whose ids must be sorted.
    pub fn retain(&mut self, ids: &[RecordId]) {
        let live =
            self.0.iter().flat_map(|selection| selection.live().map(|index| selection.table.ids()[index]));
        let mut others: Vec<_> = live.filter(|id| ids.binary_search(id).is_err()).collect();
        others.sort_unstable();
        self.remove(&others);
    }

    /// The dead space in the tables of which at least one part in `one_in` is dead.
    pub fn reclaimable_bytes(&self, one_in: u64) -> u64 {
        self.0.iter().filter(|selection| is_sparse(selection, one_in)).map(Selection::dead_bytes).sum()
    }

    /// Removes and returns these tables.
    pub fn take(&mut self, names: &[TableName]) -> Vec<Selection> {
        self.0.extract_if(.., |selection| names.contains(&selection.table.name())).collect()
    }

    /// Removes and returns the tables to merge, whose live records take at most `max_bytes`: those of which at least one
    /// part in `one_in` is dead, the emptiest first, and those below `small_bytes` if there are many.
    pub fn take_for_merge(&mut self, one_in: u64, small_bytes: u64, max_bytes: u64) -> Vec<Selection> {
        let is_small = |selection: &Selection| selection.table.bytes() < small_bytes;
        let merges_small = self.0.iter().filter(|selection| is_small(selection)).count() >= SMALL_TABLES;
        let mut by_use = std::mem::take(&mut self.0);
        by_use.sort_by_key(|selection| selection.live_bytes * 1024 / selection.table.bytes());
        let mut left = max_bytes;
        let (merged, kept): (Vec<_>, Vec<_>) = by_use.into_iter().partition(|selection| {
            let is_wanted = is_sparse(selection, one_in) || (merges_small && is_small(selection));
            let is_taken = is_wanted && selection.live_bytes <= left;
            left -= if is_taken { selection.live_bytes } else { 0 };
            is_taken
        });
        self.extend(kept);
        merged
    }
}

fn is_sparse(selection: &Selection, one_in: u64) -> bool {
    selection.dead_bytes().saturating_mul(one_in) >= selection.table.bytes()
}
