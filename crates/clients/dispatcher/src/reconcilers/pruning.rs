//! Prunes the state of the deployments that set `prune-state-after`.
//!
//! One pass serves all of them, because each pass lists the whole state directory. One dispatcher makes the passes. Two
//! at once, as during a change of dispatchers, would only repeat work.

use std::time::Duration;

use client_runtime::reconciler::Reconciler;
use records::keys::{DeploymentKey, NodeKey};
use records::pruning::{Selection, StateStatus};
use records::{Parsed, View};
use rest_types::StateReport;
use server_runtime::RoundReport;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::error::ApiError;
use crate::services::pruning::Inventory;
use crate::state::AppState;

/// The pause between passes is the shortest `prune-state-after`, within these bounds.
const MIN_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// The pause is also at least this many times the duration of a pass, which limits the load on large storage.
const PAUSE_PER_PASS: u32 = 10;

pub(crate) struct StatePruner {
    app: AppState,
    deployments: Parsed<DeploymentKey>,
    /// The pass in progress, and its start. It takes too long to be part of a round.
    pass: Option<(AbortOnDropHandle<Result<StateReport, ApiError>>, Instant)>,
    /// When the last pass ended, and how long it took.
    last: Option<(Instant, Duration)>,
    /// What the last pass failed to delete, and why. Every round reports it.
    failures: Vec<(String, String)>,
    /// True if the pass before it had failures too.
    keeps_failing: bool,
}

impl StatePruner {
    pub(crate) fn new(app: AppState) -> Self {
        Self {
            app,
            deployments: Parsed::default(),
            pass: None,
            last: None,
            failures: Vec::new(),
            keeps_failing: false,
        }
    }

    async fn collect(&mut self, report: &mut RoundReport) {
        let Some((pass, started)) = self.pass.take_if(|(pass, _)| pass.is_finished()) else { return };
        self.last = Some((Instant::now(), started.elapsed()));
        self.keeps_failing = !self.failures.is_empty();
        self.failures = match pass.await {
            Ok(Ok(pruned)) => {
                report.add("entries-deleted", pruned.with_status(StateStatus::Deleted).count() as u64);
                pruned
                    .with_status(StateStatus::Failed)
                    .map(|row| (row.path.clone(), row.reason.clone()))
                    .collect()
            }
            Ok(Err(error)) => vec![("the state directory".to_owned(), error.to_string())],
            // The panic has been logged.
            Err(_) => Vec::new(),
        };
        if let Some((path, error)) = self.failures.first() {
            tracing::warn!(
                path,
                error,
                failures = self.failures.len(),
                "failed to prune state; retrying later"
            );
            report.note_failure(path, error);
        }
    }

    fn is_first_dispatcher(&self, view: &View) -> Result<bool, ApiError> {
        let first =
            view.all::<NodeKey>()?.into_iter().find(|(_, node)| node.is_dispatcher() && !node.stopping);
        Ok(first.is_some_and(|(key, _)| key.node == self.app.options.node_name))
    }
}

impl Reconciler for StatePruner {
    const NAME: &'static str = "state";
    type Error = ApiError;

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        self.collect(report).await;
        for (path, error) in &self.failures {
            if self.keeps_failing {
                report.note_failure(path, error)
            } else {
                report.leave_aside(path, error)
            }
        }
        if self.pass.is_some() || self.last.is_some_and(|(ended, _)| ended.elapsed() < MIN_PAUSE) {
            return Ok(());
        }
        self.deployments.update(view);
        let ages =
            || self.deployments.iter().filter_map(|(key, it)| Some((key, it.policy.prune_state_after?)));
        let Some(shortest) = ages().map(|(_, age)| Duration::from_millis(age.millis())).min() else {
            self.failures.clear();
            return Ok(());
        };
        let pause = if self.failures.is_empty() { shortest.min(MAX_PAUSE) } else { MIN_PAUSE };
        if self.last.is_some_and(|(ended, took)| ended.elapsed() < pause.max(took * PAUSE_PER_PASS)) {
            return Ok(());
        }
        if !self.is_first_dispatcher(view)? {
            self.failures.clear();
            self.last = Some((Instant::now(), Duration::ZERO));
            return Ok(());
        }
        let deployments = ages().map(|(key, age)| (key.name.clone(), age)).collect();
        let (app, selection) = (self.app.clone(), Selection { deployments, ..Selection::default() });
        let pass = tokio::spawn(async move { Inventory::take(&app, selection).await?.prune().await });
        self.pass = Some((AbortOnDropHandle::new(pass), Instant::now()));
        Ok(())
    }
}
