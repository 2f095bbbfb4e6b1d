//! Verifies tables, and decides what a replica does about a damaged one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meta_store::table::TableName;

use super::{CheckpointError, Checkpoints, KEEP, rank, usable};
use crate::checkpoint::storage::{READ_BYTES, selections};
use crate::seams::workers::blocking;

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

    /// True if a start without this table recovers its records: from a peer, or from the older checkpoint and the log.
    pub(crate) async fn can_recover(self: &Arc<Self>, name: TableName) -> bool {
        if self.state.membership.lock().membership().nodes().count() > 1 {
            return true;
        }
        let this = self.clone();
        let fallback = blocking(&*self.workers, move || this.fallback_tables()).await;
        fallback.ok().flatten().is_some_and(|tables| !tables.contains(&name))
    }

    /// Has all versions written again from memory, and then the checkpoint replaced that still has the damaged table.
    pub(crate) async fn replace_versions(self: &Arc<Self>, damaged: TableName) {
        self.storage.tables.distrust(damaged);
        let _one = self.writing.lock().await;
        if self.has_table(damaged) {
            self.state.core.write().mark_unsaved();
            self.owed.store(KEEP, Ordering::Relaxed);
        }
    }

    /// Takes the replica out of service if a stored value is unreadable, and returns the reason.
    ///
    /// If the next start can recover the table's values, the table is renamed, so that no checkpoint with it is loaded.
    /// Otherwise it stays, because its other records have no second copy.
    pub(crate) async fn fail_on_damaged_values(self: &Arc<Self>) -> Option<String> {
        // A replica that has discarded its tables is failing for another reason.
        let (name, error) = self.storage.damage.of_values().filter(|_| self.check_running().is_ok())?;
        // No further checkpoint may replace the fallback.
        let one = self.writing.clone().lock_owned().await;
        let remedy = if self.can_recover(name).await {
            let quarantine = move |this: &Self| {
                this.stopped.store(true, Ordering::Relaxed);
                Ok(this.storage.tables.quarantine(name)?)
            };
            if let Err(error) = self.write_on(&self.worker, one, quarantine).await {
                tracing::warn!(%error, "failed to rename a damaged file");
            }
            "restart it to recover the file's values from a peer or from its log"
        } else {
            "it has no other copy: restart it, then overwrite the key and compact, or restore a backup"
        };
        let reason = format!("{error}: this replica has stopped serving; {remedy}");
        self.state.mark_failed(reason.clone());
        Some(reason)
    }
}
