//! Runs the [`Scheduler`] on each view, and commits its steps.
//!
//! Every dispatcher places jobs. Transaction preconditions let only one placement succeed, and the node's claim makes
//! it final.

use std::collections::HashSet;
use std::time::Duration;

use client_runtime::reconciler::{Reconciler, skip_unreadable};
use kv_types::Revision;
use records::jobs::{Driven, Round, Scheduled, Scheduler, job as job_view, lost_host};
use records::keys::{JobCancelKey, JobKey, JobOwnerKey};
use records::ownership::Actor;
use records::{Changes, JobId, Parsed, View};
use server_runtime::RoundReport;
use tls_kit::RELOAD_INTERVAL;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::limits::{RECONCILE_EVERY, STEP_IN_AFTER};
use crate::reconcilers::deferred::MIN_PAUSE;
use crate::reconcilers::placement_writes::commit_all;
use crate::reconcilers::runner::skip_record;
use crate::services::cancel::cancel_job;
use crate::state::AppState;
use crate::state::secret_keys::SecretKeys;

/// Places jobs without an owner on nodes.
#[doc(alias("JobMasterPrimaryDispatcher", "ResourceManager"))]
pub(crate) struct PlacementReconciler {
    app: AppState,
    scheduler: Scheduler,
    /// The origin of the scheduler's monotonic clock.
    started: Instant,
    /// The keys of secrets, and when their file was read.
    keys: (SecretKeys, Instant),
    /// Only for reporting the unreadable ones.
    owners: Parsed<JobOwnerKey>,
    cancels: Changes<JobCancelKey>,
    /// The jobs with a forced cancel request. They are ended as soon as their host is unreachable.
    forced: HashSet<JobId>,
    /// When the next round is due if no record changes.
    due_at: Option<Instant>,
    /// The revision and time of this reconciler's last write.
    written: Option<(Revision, Instant)>,
}

impl PlacementReconciler {
    /// Creates a reconciler that has not seen any record.
    pub(crate) fn new(app: AppState) -> Self {
        let (started, keys) = (Instant::now(), SecretKeys::read(&app.options.secrets_key_file));
        let (scheduler, owners, cancels, forced) = Default::default();
        Self {
            app,
            scheduler,
            started,
            keys: (keys, started),
            owners,
            cancels,
            forced,
            due_at: None,
            written: None,
        }
    }

    fn reload_keys(&mut self) {
        if self.keys.1.elapsed() >= RELOAD_INTERVAL {
            let keys = SecretKeys::read(&self.app.options.secrets_key_file);
            if keys != self.keys.0 {
                self.scheduler.recheck_secrets();
            }
            self.keys = (keys, Instant::now());
        }
    }

    async fn plan(&mut self, view: &View) -> Result<Scheduled, ApiError> {
        let elapsed_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now = self.app.clock.now();
        let (name, keys) = (&self.app.options.node_name, &self.keys.0);
        let round = |retention| Round {
            steady_ms: now.steady_ms,
            retention,
            ..Round::new(name, elapsed_ms, now.date_ms, keys)
        };
        let scheduled = {
            let jobs = self.app.last_jobs.at(view.clone()).await;
            let mut sharing = round(0);
            sharing.parsed = Some(jobs.parsed());
            self.scheduler.plan(view, sharing)?
        };
        if !scheduled.steps.iter().any(|planned| matches!(planned.step.driven, Driven::Ended(_))) {
            return Ok(scheduled);
        }
        // Few rounds end a job, and a lease that is granted stays for the whole retention.
        let retention = self.app.retentions.job.lease(&*self.app.kv).await?;
        Ok(self.scheduler.plan(view, round(retention))?)
    }

    /// Ends the jobs whose host became unreachable after their forced cancellation was requested.
    async fn end_forced(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        for (JobCancelKey { job }, intent) in self.cancels.since(view) {
            match intent {
                Ok(Some(intent)) if intent.force => self.forced.insert(job),
                _ => self.forced.remove(&job),
            };
        }
        for id in &self.forced {
            let Some(job) = job_view(view, id)? else { continue };
            if lost_host(view, &job)?.is_some() {
                cancel_job(&self.app, id, true, &Actor::ANONYMOUS).await?;
                report.add("cancelled-by-force", 1);
            }
        }
        Ok(())
    }
}

impl Reconciler for PlacementReconciler {
    const NAME: &'static str = records::nodes::failing::PLACEMENT;
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        self.due_at.map_or(RECONCILE_EVERY, |at| at.saturating_duration_since(Instant::now()).max(MIN_PAUSE))
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        // An older view shows the capacity as free that the last round has filled. The limit covers a restored store.
        if let Some((_, at)) =
            self.written.filter(|(revision, at)| view.revision() < *revision && at.elapsed() < STEP_IN_AFTER)
        {
            self.due_at = Some(at + STEP_IN_AFTER);
            report.in_part();
            return Ok(());
        }
        self.reload_keys();
        let Scheduled { steps, skipped, next_due_ms, .. } = self.plan(view).await?;
        self.due_at = next_due_ms.and_then(|ms| self.started.checked_add(Duration::from_millis(ms)));
        self.owners.update(view);
        skip_unreadable(report, &self.owners);
        self.scheduler.unreadable().for_each(|(key, error)| report.leave_aside(key, error));
        for (job, rejection) in skipped {
            skip_record(report, &JobKey { job }, rejection.into())?;
        }
        let written = commit_all(&self.app, view, steps, report).await?;
        self.written = written.map(|revision| (revision, Instant::now()));
        self.end_forced(view, report).await
    }
}
