//! Ends a create, for its first coordinator or for the node that has taken it over.

use records::keys::PackageKey;
use records::packages::PackageStatus;
use records::record::{Package, PackageState};
use records::{Scope, View};
use tokio::time::timeout;

use super::Operation;
use crate::limits::UNDO_WAIT;
use crate::state::metrics::End;
use crate::transfer::error::{CreateError, reason_of};

impl Operation {
    /// Ends a create that has reserved its name, and counts it in the metrics. Returns the status of a package that became READY.
    pub(crate) async fn finish_or_roll_back(
        &self,
        outcome: Result<(), CreateError>,
    ) -> Result<PackageStatus, CreateError> {
        let status = match outcome {
            Ok(()) => {
                self.discard_staging().await;
                tracing::info!(package = %self.package, op = self.op, "created a package; it is READY");
                self.status().await
            }
            Err(error) => {
                if !self.was_replaced().await {
                    self.discard_staging().await;
                }
                self.roll_back(&reason_of(&error)).await;
                Err(error)
            }
        };
        let end = if status.is_ok() { "ok" } else { "failed" };
        self.node.metrics.creates.get_or_create(&End { end }).inc();
        status
    }

    /// Returns true if the create continues under another coordinator, whose work the staged files now belong to.
    async fn was_replaced(&self) -> bool {
        let Self { node, op, epoch, .. } = self;
        let found = self.read_record().await;
        // The second coordinator can be this node after it has registered again.
        let has_second_local_coordinator = node.in_progress.coordinators(op) > 1;
        has_second_local_coordinator
            || found.is_some_and(|found| {
                found.op == *op && found.epoch > *epoch && found.state == PackageState::Creating
            })
    }

    /// Reads the package's record. Takes it from the watch cache if the store does not respond in time.
    pub(crate) async fn read_record(&self) -> Option<Package> {
        let (node, key) = (&self.node, PackageKey::new(&self.package));
        let read = timeout(UNDO_WAIT, View::load(&*node.kv, Scope::default().and_key(&key))).await;
        let view = read.ok().and_then(Result::ok).unwrap_or_else(|| node.views.borrow().clone());
        Some(view.get(&key).ok()??.value)
    }

    pub(crate) async fn discard_staging(&self) {
        let op = self.op.clone();
        if let Err(error) = self.node.on_disk(move |store| store.discard(&op)).await {
            tracing::warn!(%error, "failed to delete the staged files; leaving them to garbage collection");
        }
    }
}
