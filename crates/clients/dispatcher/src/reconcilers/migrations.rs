//! Commits the steps of [`records::migrations`].

use client_runtime::now_ms;
use client_runtime::reconciler::Reconciler;
use client_runtime::session::Session;
use records::View;
use records::migrations::Migrations;
use server_runtime::RoundReport;

use crate::error::{ApiError, of_failure};
use crate::reconcilers::runner::skip_key;
use crate::state::AppState;

/// Every dispatcher runs it. The preconditions of a step let only one of them commit it.
pub(crate) struct Migrator {
    app: AppState,
    /// The registration under which `migrations` was created.
    session: Option<Session>,
    migrations: Migrations,
}

impl Migrator {
    pub(crate) fn new(app: AppState) -> Self {
        Self { app, session: None, migrations: Migrations::default() }
    }
}

impl Reconciler for Migrator {
    const NAME: &'static str = "migrations";
    type Error = ApiError;

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        // A restore ends every registration. A view from before the new one may still show the replaced store.
        let session = self.app.session.borrow().clone();
        if session.as_ref().is_none_or(|session| view.revision() < session.me.incarnation) {
            return Ok(());
        }
        if session != self.session {
            self.session = session;
            self.migrations = Migrations::default();
        }
        for step in self.migrations.steps(view, now_ms())? {
            match self.app.commit_plan(&step.scope, |view| step.plan(view)).await {
                Ok(done) => {
                    self.migrations.committed(&step);
                    if done.wrote {
                        report.add("migrated", 1);
                    }
                    if let Some(change) = done.result {
                        tracing::warn!(record = step.key, change, "migrated a record; review the change");
                    }
                }
                Err(failure) => skip_key(report, step.key, of_failure(failure, "GET /reconcilers"))?,
            }
        }
        Ok(())
    }
}
