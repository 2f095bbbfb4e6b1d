//! Verifies the checkpoint tables in the background, and reports damage to `repair`.
//!
//! A value may go unread for years. Without this scrub, its copies on the replicas could decay one after another.

use std::sync::Arc;
use std::time::Duration;

use raft_storage::table::{Kind, TableError, TableName};

use crate::checkpoint::storage::{READ_BYTES, selections};
use crate::checkpoint::store::Checkpoints;
use crate::seams::workers::blocking;

/// The pause after each [`READ_BYTES`], which limits a scrub to about 20 MiB/s.
const STEP_PAUSE: Duration = Duration::from_millis(50);
/// The pause between two scrubs.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The task that finds damaged tables.
pub(crate) struct TableMonitor {
    pub(crate) checkpoints: Arc<Checkpoints>,
}

impl TableMonitor {
    /// Scrubs at startup, after a peer's checkpoint was installed, and daily. Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut has_read_versions = true;
        loop {
            let sets = self.checkpoints.tables().unwrap_or_default();
            let names: Vec<_> = selections(&sets).map(|selection| selection.table().name()).collect();
            drop(sets);
            for name in names {
                if let Err(error) = self.verify(name, name.kind == Kind::Values || !has_read_versions).await {
                    tracing::warn!(%error, "failed to verify a checkpoint's file");
                    self.checkpoints.storage.damage.report(&error);
                }
            }
            let installed = self.checkpoints.storage.damage.unverified.notified();
            has_read_versions = tokio::time::timeout(SCRUB_INTERVAL, installed).await.is_ok();
        }
    }

    /// Reads a table's directory, and its live records if `with_records`, unless it has been merged away.
    async fn verify(&self, name: TableName, with_records: bool) -> Result<(), TableError> {
        let Some(selection) = self.checkpoints.selection(name) else { return Ok(()) };
        let (workers, table) = (&*self.checkpoints.workers, selection.table().clone());
        blocking(workers, move || table.verify_directory()).await.unwrap_or(Ok(()))?;
        let mut next = 0;
        while with_records && let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
            let table = selection.table().clone();
            blocking(workers, move || table.read(&indexes).map(drop)).await.unwrap_or(Ok(()))?;
            tokio::time::sleep(STEP_PAUSE).await;
        }
        Ok(())
    }
}
