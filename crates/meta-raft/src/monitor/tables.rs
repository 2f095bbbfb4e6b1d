//! Verifies the checkpoint tables in the background, and reacts to damage wherever it was found.
//!
//! A value may go unread for years. Without this scrub, its copies on the replicas could decay one after another.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meta_store::table::{Kind, Selection, TableName};

use crate::checkpoint::storage::{READ_BYTES, selections};
use crate::checkpoint::store::Checkpoints;
use crate::seams::workers::blocking;

/// The pause after each [`READ_BYTES`], which limits a scrub to about 20 MiB/s.
const STEP_PAUSE: Duration = Duration::from_millis(50);
/// The pause between two scrubs.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The task that finds and handles damaged tables.
pub(crate) struct TableMonitor {
    pub(crate) checkpoints: Arc<Checkpoints>,
}

impl TableMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.handle_damage() => {}
            () = self.scrub() => {}
        }
    }

    async fn handle_damage(&self) {
        let mut damage = self.checkpoints.storage.damage.0.subscribe();
        let mut handled = BTreeSet::new();
        loop {
            let found = damage.borrow_and_update().clone();
            if self.checkpoints.fail_on_damaged_values().await.is_some() {
                return;
            }
            for (name, error) in found.into_iter().filter(|(name, _)| handled.insert(*name)) {
                tracing::error!(error, "a checkpoint's file is damaged; writing its keys again from memory");
                self.checkpoints.replace_versions(name).await;
            }
            // The sender lives as long as `self`.
            let _ = damage.changed().await;
        }
    }

    async fn scrub(&self) {
        // The start has just read the versions.
        let mut kinds = &[Kind::Values][..];
        loop {
            let sets = self.checkpoints.tables().unwrap_or_default();
            let names: Vec<_> = selections(&sets).map(|selection| selection.table().name()).collect();
            drop(sets);
            for name in names.into_iter().filter(|name| kinds.contains(&name.kind)) {
                self.verify(name).await;
            }
            kinds = &Kind::ALL;
            tokio::time::sleep(SCRUB_INTERVAL).await;
        }
    }

    /// Reads the live records of a table, unless it has been merged away.
    async fn verify(&self, name: TableName) {
        let is_it = |selection: &&Selection| selection.table().name() == name;
        let Some(selection) =
            self.checkpoints.tables().and_then(|sets| selections(&sets).find(is_it).cloned())
        else {
            return;
        };
        let mut next = 0;
        while let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
            let table = selection.table().clone();
            if let Ok(Err(error)) =
                blocking(&*self.checkpoints.workers, move || table.read(&indexes).map(drop)).await
            {
                tracing::error!(%error, "failed to verify a checkpoint's file");
                // Without another copy, stopping would repair nothing and lose the rest of the service.
                if name.kind == Kind::Versions || self.checkpoints.can_recover(name).await {
                    self.checkpoints.storage.damage.report(&error);
                }
                return;
            }
            tokio::time::sleep(STEP_PAUSE).await;
        }
    }
}
