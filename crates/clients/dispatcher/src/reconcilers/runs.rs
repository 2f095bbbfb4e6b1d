//! Adopts orphaned runs, advances this dispatcher's runs as their jobs progress, and completes them.
//!
//! Every write to a run is fenced by the epoch of `/run-owner/<trigger>`. That key is attached to the dispatcher's
//! lease, so the runs of a failed or partitioned dispatcher become orphans when the lease expires.
//!
//! A result is written at once. A new phase is written after a delay, because readers derive it from the job.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::Reconciler;
use client_runtime::session::Session;
use futures_util::{StreamExt, stream};
use kv_client::{Commit, RecordError, TypedKey as _, commit};
use kv_types::Revision;
use records::keys::{JobKey, JobOwnerKey, RunKey, RunOwnerKey};
use records::record::{NodeRef, Phase, Run};
use records::runs::{Advance, adopt, advance, would_complete};
use records::{Changes, Class, JobId, Parsed, Plan, Rejection, TriggerId, View, mod_revision};
use server_runtime::RoundReport;

use crate::error::ApiError;
use crate::reconcilers::deferred::Deferred;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// The maximum number of transactions in flight.
const IN_FLIGHT: usize = 64;

/// Adopts runs without an owner, and advances the runs that this dispatcher owns.
pub(crate) struct RunReconciler {
    app: AppState,
    /// A run is parsed again when it is due, because very many may be waiting.
    runs: Changes<RunKey>,
    unreadable: BTreeMap<String, RecordError>,
    owners: Parsed<RunOwnerKey>,
    jobs: Changes<JobKey>,
    job_owners: Changes<JobOwnerKey>,
    /// Maps the job of each run in progress to its run.
    of_job: HashMap<JobId, TriggerId>,
    /// The reverse of `of_job`, to remove its entry when the run leaves the view.
    job_of: HashMap<TriggerId, JobId>,
    /// The runs to evaluate, because one of their records changed or their last step did not succeed. Runs that only
    /// wait are not included, so they cost nothing per round.
    open: BTreeSet<TriggerId>,
    /// The session of the previous round. A new session reevaluates all runs.
    me: Option<NodeRef>,
    /// The runs whose phase may be outdated.
    deferred: Deferred<TriggerId>,
}

/// The runs that a round must adopt or advance.
#[derive(Default)]
struct Due {
    orphans: Vec<TriggerId>,
    owned: Vec<(TriggerId, Run, Revision)>,
}

impl RunReconciler {
    /// Creates a reconciler that has not seen any record.
    pub(crate) fn new(app: AppState) -> Self {
        Self {
            app,
            runs: Changes::default(),
            unreadable: BTreeMap::new(),
            owners: Parsed::default(),
            jobs: Changes::default(),
            job_owners: Changes::default(),
            of_job: HashMap::new(),
            job_of: HashMap::new(),
            open: BTreeSet::new(),
            me: None,
            deferred: Deferred::new(),
        }
    }

    /// Marks the runs that the changes since the last view affect.
    fn apply_changes(&mut self, view: &View) {
        for (key, now) in self.runs.since(view) {
            self.unreadable.remove(&key.encode());
            let run = now.unwrap_or_else(|error| {
                self.unreadable.insert(key.encode(), error);
                None
            });
            let trigger = key.trigger;
            if let Some(job) = self.job_of.remove(&trigger)
                && self.of_job.get(&job) == Some(&trigger)
            {
                self.of_job.remove(&job);
            }
            if let Some(run) = run.filter(|run| run.phase != Phase::Completed) {
                self.of_job.insert(run.job.clone(), trigger.clone());
                self.job_of.insert(trigger.clone(), run.job.clone());
            }
            self.open.insert(trigger);
        }
        self.open.extend(self.owners.update(view).into_iter().map(|key| key.trigger));
        let jobs = self.jobs.keys_since(view).into_iter().map(|(key, _)| key.job);
        let owners = self.job_owners.keys_since(view).into_iter().map(|(key, _)| key.job);
        self.open.extend(jobs.chain(owners).filter_map(|job| self.of_job.get(&job).cloned()));
    }

    fn due(&mut self, view: &View, session: &Session) -> Due {
        self.apply_changes(view);
        if self.me.as_ref() != Some(&session.me) {
            self.me = Some(session.me.clone());
            self.open.extend(self.job_of.keys().cloned());
        }
        let mut due = Due::default();
        let (job_of, owners) = (&self.job_of, &self.owners);
        self.open.retain(|trigger| {
            let Some(job) = job_of.get(trigger) else { return false };
            let Some(owner) = owners.get(&RunOwnerKey::new(trigger)) else {
                due.orphans.push(trigger.clone());
                return true;
            };
            let is_owned = owner.node == session.me.node && owner.incarnation == session.me.incarnation;
            // A job that is as the admission wrote it has nothing new for its run.
            if !is_owned || mod_revision(view, &JobKey::new(job)) == owner.create_revision {
                return false;
            }
            let Ok(Some(run)) = view.readable(&RunKey::new(trigger)) else { return false };
            due.owned.push((trigger.clone(), run.value, owner.create_revision));
            true
        });
        due
    }

    async fn adopt_all(
        &self,
        view: &View,
        session: &Session,
        orphans: Vec<TriggerId>,
        report: &mut RoundReport,
    ) -> Result<(), ApiError> {
        let adopting = stream::iter(orphans)
            .map(|trigger| async move { (self.adopt_one(view, session, &trigger).await, trigger) });
        let mut adopting = std::pin::pin!(adopting.buffer_unordered(IN_FLIGHT));
        while let Some((adopted, trigger)) = adopting.next().await {
            match adopted {
                Ok(done) => report.add("adopted", done.count()),
                Err(error) => skip_record(report, &RunKey { trigger }, error)?,
            }
        }
        Ok(())
    }

    async fn adopt_one(&self, view: &View, session: &Session, trigger: &TriggerId) -> Result<Done, ApiError> {
        let plan = adopt(view, trigger, &session.me, session.lease);
        let done = self.commit(view, plan).await?;
        if done == Done::Written {
            self.app.metrics.adopted.inc();
            let job = self.job_of.get(trigger).map(JobId::to_string);
            tracing::info!(%trigger, job, node = session.me.node, "run adopted");
        }
        Ok(done)
    }

    /// Removes from `owned` the runs that neither complete nor are `overdue`, and evaluates them again after a delay.
    fn defer_phases(
        &mut self,
        view: &View,
        owned: &mut Vec<(TriggerId, Run, Revision)>,
        overdue: &HashSet<TriggerId>,
    ) {
        owned.retain(|(trigger, run, _)| {
            let is_due = overdue.contains(trigger) || would_complete(view, run).unwrap_or(true);
            if !is_due {
                self.open.remove(trigger);
                self.deferred.add(trigger.clone());
            }
            is_due
        });
    }

    /// Advances this dispatcher's runs. Returns those that need no further step until a record changes.
    async fn advance_all(
        &self,
        view: &View,
        owned: Vec<(TriggerId, Run, Revision)>,
        report: &mut RoundReport,
    ) -> Result<Vec<TriggerId>, ApiError> {
        let advancing = stream::iter(owned).map(|(trigger, run, epoch)| async move {
            (self.advance_one(view, &trigger, &run, epoch).await, trigger)
        });
        let mut advancing = std::pin::pin!(advancing.buffer_unordered(IN_FLIGHT));
        let mut settled = Vec::new();
        while let Some((advanced, trigger)) = advancing.next().await {
            match advanced {
                Ok((done, completes)) => {
                    report.add(if completes { "completed" } else { "advanced" }, done.count());
                    // The next view may not show the write yet. The view that does reopens the run.
                    if done != Done::Retry {
                        settled.push(trigger);
                    }
                }
                Err(error) => skip_record(report, &RunKey { trigger }, error)?,
            }
        }
        Ok(settled)
    }

    async fn advance_one(
        &self,
        view: &View,
        trigger: &TriggerId,
        run: &Run,
        epoch: Revision,
    ) -> Result<(Done, bool), ApiError> {
        let kv = &*self.app.kv;
        let completes = would_complete(view, run)?;
        let (run_retention, token_retention) = if completes {
            (self.app.retentions.run.lease(kv).await?, self.app.retentions.token.lease(kv).await?)
        } else {
            (0, 0)
        };
        let intent =
            Advance { trigger: trigger.clone(), epoch, run_retention, token_retention, now_ms: now_ms() };
        let done = self.commit(view, advance(view, &intent)).await?;
        if done == Done::Written && completes {
            let job = view.readable(&JobKey::new(&run.job))?;
            let job_state = job.map(|job| job.state.as_str());
            tracing::info!(%trigger, job = %run.job, node = self.app.options.node_name, job_state, "run completed");
        }
        Ok((done, completes))
    }

    /// Commits a plan unless it is empty. A conflict or rejection is retried in the next round. An unreadable record is
    /// an error, because retrying cannot fix it.
    async fn commit<T: Send + 'static>(
        &self,
        view: &View,
        plan: Result<Plan<T>, Rejection>,
    ) -> Result<Done, ApiError> {
        match plan {
            Ok(plan) if plan.is_empty() => Ok(Done::Nothing),
            Ok(plan) => match commit(&*self.app.batched, plan.txn(), view.revision()).await? {
                Commit::Done(_) => Ok(Done::Written),
                Commit::Conflict => Ok(Done::Retry),
            },
            Err(rejection) if rejection.class == Class::Unreadable => Err(rejection.into()),
            Err(rejection) => {
                tracing::debug!(reason = %rejection, "run update rejected; retrying in the next round");
                Ok(Done::Retry)
            }
        }
    }
}

/// The outcome of one step for a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Done {
    /// There is nothing to do until a record changes.
    Nothing,
    /// The transaction was committed.
    Written,
    /// The view was stale or the planner rejected the step. The next round retries.
    Retry,
}

impl Done {
    fn count(self) -> u64 {
        u64::from(self == Self::Written)
    }
}

impl Reconciler for RunReconciler {
    const NAME: &'static str = records::nodes::failing::RUNS;

    type Error = ApiError;

    fn next_due(&self) -> Duration {
        self.deferred.next_due()
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        let Some(session) = self.app.session.borrow().clone() else { return Ok(()) };
        let overdue = self.deferred.take_due();
        self.open.extend(overdue.iter().cloned());
        let mut due = self.due(view, &session);
        self.defer_phases(view, &mut due.owned, &overdue);
        self.unreadable.iter().for_each(|(key, error)| report.leave_aside(key, error));
        self.adopt_all(view, &session, due.orphans, report).await?;
        let settled = self.advance_all(view, due.owned, report).await?;
        for trigger in settled {
            self.open.remove(&trigger);
        }
        Ok(())
    }
}
