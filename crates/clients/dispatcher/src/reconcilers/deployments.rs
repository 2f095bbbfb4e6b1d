//! Takes the next step of each deployment. Every dispatcher runs it; transaction preconditions let one of them succeed.

use std::collections::HashMap;
use std::time::Duration;

use client_runtime::reconciler::{Reconciler, skip_unreadable};
use kv_types::Revision;
use records::deployments::{Tick, reconcile_scope, step};
use records::keys::{DeploymentKey, JobKey, JobOwnerKey};
use records::plan::unless_stale;
use records::record::Deployment;
use records::{Failure, Parsed, View, mod_revision};
use server_runtime::RoundReport;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::reconcilers::deferred::MIN_PAUSE;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// Moves every deployment towards its desired generation.
pub(crate) struct DeploymentReconciler {
    app: AppState,
    deployments: Parsed<DeploymentKey>,
    /// For each deployment, the revisions of its record, its jobs and its owner key at its last step, and when the next one is due.
    planned: HashMap<DeploymentKey, ([Revision; 4], Option<Instant>)>,
}

impl DeploymentReconciler {
    pub(crate) fn new(app: AppState) -> Self {
        Self { app, deployments: Parsed::default(), planned: HashMap::new() }
    }

    /// Returns when the next step is due.
    async fn step(
        &self,
        view: &View,
        key: &DeploymentKey,
        record: &Deployment,
        report: &mut RoundReport,
    ) -> Result<Option<Instant>, ApiError> {
        let session = self.app.session()?;
        let tick = Tick::new(session.me.clone(), session.lease, self.app.clock.now());
        // Most steps write nothing. The cache lacks ended jobs and new runs, so the others need a read.
        if let Ok(plan) = step(view, key, &tick, Some(view))
            && plan.is_empty()
        {
            let stepped = plan.into_result(view.revision());
            if let Some(subject) = stepped.waits_for {
                tracing::debug!(deployment = key.name, "waiting for {subject}");
            }
            return Ok(instant_of(stepped.due_ms, &tick));
        }
        // After an outage of the store, this process's own count of steady time is ahead, and would end a timeout early.
        let tick = Tick::new(session.me, session.lease, self.app.clock.refresh().await?);
        let planner = |read: &View| unless_stale(read, (key, record), || step(read, key, &tick, Some(view)));
        match self.app.commit_plan(&reconcile_scope(key, record)?, planner).await {
            Ok(done) => {
                report.add("steps", u64::from(done.wrote));
                // Without a result, another dispatcher has taken the step, and the record now needs another scope.
                let Some(stepped) = done.result else {
                    return Ok(Some(Instant::now() + Duration::from_secs(1)));
                };
                for event in stepped.events {
                    match event.is_warning {
                        true => tracing::warn!(deployment = key.name, "{}", event.text),
                        false => tracing::info!(deployment = key.name, "{}", event.text),
                    }
                }
                Ok(instant_of(stepped.due_ms, &tick))
            }
            Err(Failure::Rejected(rejection)) => Err(rejection.into()),
            Err(Failure::Contended) => Ok(Some(Instant::now())),
            Err(Failure::Store(error)) => Err(error.into()),
        }
    }
}

/// Converts the due time of a step to the monotonic clock, so that a step of the calendar does not move it.
fn instant_of(due_ms: Option<u64>, tick: &Tick) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(due_ms?.saturating_sub(tick.now_ms)))
}

impl Reconciler for DeploymentReconciler {
    const NAME: &'static str = records::nodes::failing::DEPLOYMENTS;
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        let due = self.planned.values().filter_map(|(_, due)| *due).min();
        due.map_or(RECONCILE_EVERY, |at| at.duration_since(Instant::now()).max(MIN_PAUSE))
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        for key in self.deployments.update(view) {
            self.planned.remove(&key);
        }
        skip_unreadable(report, &self.deployments);
        for (key, record) in self.deployments.iter() {
            let [job, next] = [record.job(), record.next_job()]
                .map(|job| job.map_or(0, |job| mod_revision(view, &JobKey::new(job))));
            let owner = record.job().map_or(0, |job| mod_revision(view, &JobOwnerKey::new(job)));
            let revisions = [record.mod_revision, job, next, owner];
            let is_settled = |(known, due): &([Revision; 4], Option<Instant>)| {
                *known == revisions && due.is_none_or(|at| Instant::now() < at)
            };
            if self.planned.get(key).is_some_and(is_settled) {
                continue;
            }
            self.planned.remove(key);
            match self.step(view, key, record, report).await {
                Ok(due) => drop(self.planned.insert(key.clone(), (revisions, due))),
                Err(error) => skip_record(report, key, error)?,
            }
        }
        Ok(())
    }
}
