//! Deletes the replaced values of secrets when the last job that may have them has ended, and limits the deployments and
//! schedules of earlier releases to their owners' rights.

use std::collections::HashSet;
use std::hash::Hash;
use std::time::Duration;

use cluster_member::reconciler::Reconciler;
use meta_client::TypedKey;
use process_kit::RoundReport;
use records::keys::{DeploymentKey, ScheduleKey};
use records::owner_rights::{Migrated, migrate, migration_scope};
use records::ownership::Owned as _;
use records::plan::unless_stale;
use records::{Changes, Scope, View, secrets};

use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// Every dispatcher runs it. Deleting a value twice does no harm.
pub(crate) struct SecretSweeper {
    app: AppState,
    deployments: Migration<DeploymentKey>,
    schedules: Migration<ScheduleKey>,
}

impl SecretSweeper {
    pub fn new(app: AppState) -> Self {
        Self { app, deployments: Migration::new(), schedules: Migration::new() }
    }
}

impl Reconciler for SecretSweeper {
    const NAME: &'static str = "secrets";
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        RECONCILE_EVERY
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        self.deployments.advance(&self.app, view, report).await?;
        self.schedules.advance(&self.app, view, report).await?;
        // The watch cache may be stale, but a later job never gets a value that was retired before.
        let unused = secrets::unused_values(view)?;
        if !unused.is_empty() {
            self.app.commit(&Scope::default(), "GET /secrets", |_| Ok(secrets::sweep(&unused))).await?;
            report.add("deleted", unused.len() as u64);
        }
        Ok(())
    }
}

/// Follows the records of one kind. Each admission of a job changes its record.
struct Migration<K: TypedKey> {
    changes: Changes<K>,
    unchecked: HashSet<K>,
}

impl<K: TypedKey<Value: Migrated + PartialEq + Send + Sync> + Clone + Eq + Hash + Send + Sync> Migration<K> {
    fn new() -> Self {
        Self { changes: Changes::default(), unchecked: HashSet::new() }
    }

    /// Makes one write for each record that needs any. That write causes the next round.
    async fn advance(
        &mut self,
        app: &AppState,
        view: &View,
        report: &mut RoundReport,
    ) -> Result<(), ApiError> {
        self.unchecked.extend(self.changes.keys_since(view).into_iter().map(|(key, _)| key));
        self.unchecked.retain(|key| !migrate(view, key).is_ok_and(|plan| plan.is_empty()));
        for key in &self.unchecked {
            let Some(record) = view.readable(key)? else { continue };
            let planner = |read: &View| unless_stale(read, (key, &record.value), || migrate(read, key));
            match app.commit(&migration_scope(key, &record.value), "GET /secrets", planner).await {
                Ok(Some(Some(secret))) => {
                    let (object, owner) = (key.encode(), record.owned_by());
                    tracing::warn!(
                        object,
                        owner,
                        secret,
                        "allowed the owner a secret that an admin has applied"
                    );
                }
                Ok(_) => report.add("migration_steps", 1),
                Err(error) => skip_record(report, key, error)?,
            }
        }
        Ok(())
    }
}
