//! Deletes the replaced values of secrets when the last job that may have them has ended.

use std::time::Duration;

use client_runtime::reconciler::Reconciler;
use records::{Scope, View, secrets};
use server_runtime::RoundReport;

use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::state::AppState;

/// Every dispatcher runs it. Deleting a value twice does no harm.
pub(crate) struct SecretSweeper {
    app: AppState,
}

impl SecretSweeper {
    pub(crate) fn new(app: AppState) -> Self {
        Self { app }
    }
}

impl Reconciler for SecretSweeper {
    const NAME: &'static str = "secrets";
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        RECONCILE_EVERY
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        // The watch cache may be stale, but a later job never gets a value that was retired before.
        let unused = secrets::unused_values(view)?;
        if !unused.is_empty() {
            self.app.commit(&Scope::default(), "GET /secrets", |_| Ok(secrets::sweep(&unused))).await?;
            report.add("deleted", unused.len() as u64);
        }
        Ok(())
    }
}
