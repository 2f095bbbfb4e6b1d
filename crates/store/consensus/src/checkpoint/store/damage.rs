//! Verifies tables before a checkpoint is given up, and writes their repairs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raft_storage::table::{RecordId, Selection, TableName};

use super::{CheckpointError, Checkpoints, KEEP, rank, usable};
use crate::checkpoint::storage::{READ_BYTES, selections};

impl Checkpoints {
    /// Returns the tables of the older checkpoint, or `None` if there is no such fallback. Blocks.
    fn fallback_tables(&self) -> Option<Vec<TableName>> {
        let newest = self.newest().filter(|_| !self.has_no_fallback())?;
        let mut generations = usable(&*self.storage.generations).ok()?.into_iter();
        let older = generations.find(|generation| rank(generation) < rank(&newest))?;
        Some(self.storage.tables_of(&older).ok()?.unwrap_or_default())
    }

    /// Reads the tables that only the newest checkpoint has, before the older one is given up. Blocks.
    pub(super) fn verify_own_tables(&self) -> Result<(), CheckpointError> {
        let (sets, shared) = (self.tables().unwrap_or_default(), self.fallback_tables().unwrap_or_default());
        for selection in selections(&sets).filter(|selection| !shared.contains(&selection.table().name())) {
            let mut next = 0;
            while let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
                selection.table().read(&indexes).inspect_err(|error| self.storage.damage.report(error))?;
            }
        }
        Ok(())
    }

    /// Returns a table of the state's checkpoint.
    pub(crate) fn selection(&self, name: TableName) -> Option<Selection> {
        let sets = self.tables()?;
        selections(&sets).find(|selection| selection.table().name() == name).cloned()
    }

    /// Fails if one of these tables has unrepaired damage, which keeps it from being merged.
    pub(crate) fn check_undamaged(
        &self,
        names: impl Iterator<Item = TableName>,
    ) -> Result<(), CheckpointError> {
        let damaged = self.storage.damage.tables();
        let found = names.filter(|name| damaged.contains(name)).find_map(|name| self.selection(name));
        found.map_or(Ok(()), |it| {
            Err(it.table().damaged("it has unrepaired records: see metactl cluster status").into())
        })
    }

    /// Replaces a damaged table's file. `copies` are the payloads of the records that it repairs.
    pub(crate) async fn rewrite_table(
        self: &Arc<Self>,
        selection: Selection,
        copies: BTreeMap<RecordId, Bytes>,
    ) -> Result<(), CheckpointError> {
        self.write(move |this| {
            this.check_running()?;
            Ok(this.storage.tables.rewrite(&selection, &copies)?)
        })
        .await
    }

    /// Has both checkpoints replaced, although the log may not have grown.
    pub(crate) fn owe_checkpoints(&self) {
        self.owed.store(KEEP, Ordering::Relaxed);
    }
}
