//! Evicts the jobs of nodes whose lease has ended, once this dispatcher's promises allow it: see `records::fencing`.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::{RECONCILE_EVERY, Reconciler};
use futures_util::{StreamExt as _, stream};
use kv_client::{Stored, TypedKey as _};
use records::fencing::{evict, note_stranded};
use records::jobs::Orphan;
use records::keys::{JobOwnerKey, NodeKey};
use records::record::{Fence, JobOwner};
use records::{Failure, JobId, Parsed, Scope, View};
use server_runtime::RoundReport;
use tokio::time::Instant;

use super::runner::skip_record;
use crate::error::ApiError;
use crate::state::{AppState, with_deadline};

/// How often a lease is checked that has outlived its registration, as during a restart of its node's process.
const LEASE_POLL: Duration = Duration::from_millis(250);
/// The evictions in flight, so that the jobs of a large node move together.
const CONCURRENCY: usize = 32;
/// How long after a job's recorded time to move a dispatcher records a later one. It covers the skew of their clocks.
const OVERDUE_MS: u64 = 30_000;

/// A job whose fence names no registered node.
struct Candidate {
    job: JobId,
    owner: Arc<Stored<JobOwner>>,
    fence: Fence,
}

pub(crate) struct Evictor {
    app: AppState,
    nodes: Parsed<NodeKey>,
    owners: Parsed<JobOwnerKey>,
    candidates: Vec<Candidate>,
    checked_at: Option<Instant>,
}

impl Evictor {
    pub(crate) fn new(app: AppState) -> Self {
        Self {
            app,
            nodes: Parsed::default(),
            owners: Parsed::default(),
            candidates: Vec::new(),
            checked_at: None,
        }
    }

    fn find_candidates(&mut self, view: &View) {
        self.owners.update(view);
        let mut leases: HashSet<_> = self.nodes.iter().map(|(_, node)| node.lease).collect();
        let candidate = |(key, owner): (&JobOwnerKey, &Arc<Stored<JobOwner>>)| {
            let fence = owner.fence.as_ref().filter(|fence| !leases.contains(&fence.lease))?;
            Some(Candidate { job: key.job.clone(), owner: owner.clone(), fence: fence.clone() })
        };
        self.candidates = self.owners.iter().filter_map(candidate).collect();
        leases.extend(self.candidates.iter().map(|candidate| candidate.fence.lease));
        self.app.promises.with(|promises, now_ms| promises.set_known(leases, now_ms));
    }

    /// Makes `doctor` and the metrics show that a job waits for the outage timeout. One job stands for each node.
    fn report_stranded(&self, view: &View, report: &mut RoundReport) {
        let has_ended =
            |it: &&Candidate| self.app.promises.with(|promises, _| promises.has_ended(it.fence.lease));
        let mut nodes = HashSet::new();
        for Candidate { job, owner, .. } in self.candidates.iter().filter(has_ended) {
            if !nodes.contains(&owner.node)
                && let Ok(Some(orphan)) = Orphan::of(view, job)
                && orphan.is_stranded()
            {
                nodes.insert(&owner.node);
                report.note_failure(JobOwnerKey::new(job).encode(), orphan.describe(Some(now_ms())));
            }
        }
    }

    /// Records when each stranded job will move, so that it counts as waiting. The wait of a dispatcher that has restarted
    /// begins again, so the time can be postponed.
    async fn date_stranded(&self, view: &View) -> Result<(), ApiError> {
        for Candidate { job, owner, fence } in &self.candidates {
            let left_ms =
                self.app.promises.with(|promises, now_ms| promises.evicts_at_ms(fence)?.checked_sub(now_ms));
            if let Some(left_ms) = left_ms
                && fence.moves_at_ms.is_none_or(|at_ms| at_ms.saturating_add(OVERDUE_MS) < now_ms())
                && Orphan::of(view, job)?.is_some_and(|orphan| orphan.is_stranded())
            {
                let note =
                    |view: &View| Ok(note_stranded(view, job, owner, now_ms().saturating_add(left_ms)));
                self.app.commit(&Scope::default().and_job(job), "GET /jobs", note).await?;
            }
        }
        Ok(())
    }
}

impl Reconciler for Evictor {
    const NAME: &'static str = records::health::EVICTIONS;
    type Error = ApiError;

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        // After an outage, every job seems stranded until its witnesses have registered again, and this may be one.
        let is_registered = view.created_at(&NodeKey::new(&self.app.options.node_name))?.is_some();
        if is_registered {
            self.report_stranded(view, report);
        }
        // A fence is written only under a registered lease, so a job becomes a candidate only when a registration changes.
        let has_changed = !self.nodes.update(view).is_empty();
        if !has_changed && self.checked_at.is_some_and(|at| at.elapsed() < self.next_due()) {
            return Ok(());
        }
        self.checked_at = Some(Instant::now());
        self.find_candidates(view);
        let app = &self.app;
        for lease in self.candidates.iter().map(|candidate| candidate.fence.lease).collect::<BTreeSet<_>>() {
            let has_ended = app.promises.with(|promises, _| promises.has_ended(lease));
            if !has_ended && with_deadline(app.kv.lease_time_to_live(lease)).await?.is_none() {
                app.promises.with(|promises, now_ms| promises.note_ended(lease, now_ms));
            }
        }
        let is_due =
            |candidate: &&Candidate| app.promises.with(|it, now_ms| it.may_evict(&candidate.fence, now_ms));
        let due: Vec<_> =
            self.candidates.iter().filter(is_due).map(|candidate| commit(app, candidate)).collect();
        let outcomes: Vec<_> = stream::iter(due).buffer_unordered(CONCURRENCY).collect().await;
        for (candidate, outcome) in outcomes {
            match outcome {
                Ok(true) => {
                    tracing::info!(job = %candidate.job, node = candidate.owner.node, "evicted the job of a lost node");
                    report.add("evicted", 1);
                }
                Ok(false) | Err(Failure::Contended) => {}
                Err(Failure::Rejected(rejection)) => {
                    skip_record(report, &JobOwnerKey::new(&candidate.job), rejection.into())?
                }
                Err(Failure::Store(error)) => return Err(error.into()),
            }
        }
        if is_registered { self.date_stranded(view).await } else { Ok(()) }
    }

    fn next_due(&self) -> Duration {
        if self.candidates.is_empty() { RECONCILE_EVERY } else { LEASE_POLL }
    }
}

async fn commit<'a>(app: &AppState, candidate: &'a Candidate) -> (&'a Candidate, Result<bool, Failure>) {
    let scope = Scope::default().and_job(&candidate.job);
    let done = app.commit_plan(&scope, |view| evict(view, &candidate.job, &candidate.owner)).await;
    (candidate, done.map(|done| done.result))
}
