//! Places jobs on server nodes. A node's free slots are the slots that it offers minus those of its live jobs.
//!
//! Every dispatcher places jobs. Transaction preconditions let only one placement succeed, and the node's claim makes
//! it final. To avoid conflicts, the dispatcher that owns a run places its job first and the others wait briefly.
//!
//! A job is placed again if its node is lost, stops accepting jobs, or does not claim it within [`CLAIM_WITHIN`]. This
//! timeout and the restart delay after a failure of main() are measured on this process's clock.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_member::now_ms;
use cluster_member::reconciler::{Reconciler, skip_unreadable};
use meta_client::Stored;
use meta_types::Revision;
use process_kit::RoundReport;
use records::jobs::{
    Drive, Driven, NodeSlots, Step, capable_nodes, count_slots, drive_among, job as job_view, lost_host,
    wait_for_lost_package,
};
use records::keys::{CopyKey, JobCancelKey, JobKey, JobOwnerKey, RunOwnerKey};
use records::ownership::Actor;
use records::record::{Job, NodeRef};
use records::{Changes, Class, JobId, Parsed, View, mod_revision};
use tokio::time::Instant;

use crate::error::ApiError;
use crate::limits::{CLAIM_WITHIN, RECONCILE_EVERY, STATUS_DELAY, STEP_IN_AFTER};
use crate::reconcilers::deferred::Deferred;
use crate::reconcilers::placement_writes::{Planned, commit_all};
use crate::reconcilers::runner::skip_record;
use crate::services::cancel::cancel_job;
use crate::state::AppState;

type Slots = BTreeMap<NodeRef, NodeSlots>;

/// Places unowned jobs on server nodes that have free slots.
#[doc(alias("JobMasterPrimaryDispatcher", "ResourceManager"))]
pub struct PlacementReconciler {
    app: AppState,
    jobs: Parsed<JobKey>,
    owners: Parsed<JobOwnerKey>,
    cancels: Changes<JobCancelKey>,
    run_owners: Parsed<RunOwnerKey>,
    /// The jobs that occupy slots: those that have not ended and are owned or placed.
    occupying: HashSet<JobId>,
    /// For each unowned job, when this process first saw its current revision.
    seen: HashMap<JobId, Seen>,
    /// The unowned jobs to evaluate, oldest first.
    open: BTreeSet<(Revision, JobId)>,
    /// The unowned jobs that need no evaluation until they or the free slots change. They cost nothing per round.
    settled: BTreeSet<(Revision, JobId)>,
    /// The settled jobs that wait for a lost package. Any change of a copy reopens them.
    without_package: BTreeSet<(Revision, JobId)>,
    copies: Changes<CopyKey>,
    /// The free slots at the start of the previous round.
    last_slots: Slots,
    /// The time until the next restart delay expires.
    next_due: Duration,
    /// The jobs with a forced cancel request. They are ended as soon as their host is unreachable.
    forced: HashSet<JobId>,
    /// Whether a job has ended. Its slots may have been reused since, so the free slots can look unchanged.
    some_ended: bool,
    /// The new jobs that must wait, and whose wait reason is not written yet.
    deferred: Deferred<(Revision, JobId)>,
    /// The revision and time of this reconciler's last write.
    written: Option<(Revision, Instant)>,
}

#[derive(Debug, Clone, Copy)]
struct Seen {
    mod_revision: Revision,
    create_revision: Revision,
    since: Instant,
}

impl PlacementReconciler {
    /// Creates a reconciler that has not seen any record.
    pub fn new(app: AppState) -> Self {
        Self {
            app,
            jobs: Parsed::default(),
            owners: Parsed::default(),
            cancels: Changes::default(),
            run_owners: Parsed::default(),
            occupying: HashSet::new(),
            seen: HashMap::new(),
            open: BTreeSet::new(),
            settled: BTreeSet::new(),
            without_package: BTreeSet::new(),
            copies: Changes::default(),
            last_slots: Slots::new(),
            next_due: RECONCILE_EVERY,
            forced: HashSet::new(),
            some_ended: false,
            deferred: Deferred::new(),
            written: None,
        }
    }

    /// Applies the changes since the last view.
    fn apply_changes(&mut self, view: &View) {
        self.run_owners.update(view);
        if !self.copies.keys_since(view).is_empty() {
            for at in std::mem::take(&mut self.without_package) {
                self.open.extend(self.settled.take(&at));
            }
        }
        let jobs = self.jobs.update(view).into_iter().map(|key| key.job);
        let owners = self.owners.update(view).into_iter().map(|key| key.job);
        let cancels: Vec<JobId> = self.cancels.keys_since(view).into_iter().map(|(key, _)| key.job).collect();
        for id in &cancels {
            match view.get(&JobCancelKey::new(id)) {
                Ok(Some(intent)) if intent.force => self.forced.insert(id.clone()),
                _ => self.forced.remove(id),
            };
        }
        let changed: BTreeSet<JobId> = jobs.chain(owners).chain(cancels).collect();
        for id in changed {
            self.apply_job_change(view, id);
        }
    }

    fn apply_job_change(&mut self, view: &View, id: JobId) {
        let before = self.seen.remove(&id);
        if let Some(before) = before {
            let at = (before.create_revision, id.clone());
            self.open.remove(&at);
            self.settled.remove(&at);
            self.without_package.remove(&at);
        }
        self.occupying.remove(&id);
        let job = self.jobs.get(&JobKey::new(&id)).filter(|job| !job.state.is_terminal());
        let Some(job) = job else {
            self.some_ended = true;
            return;
        };
        let is_owned = mod_revision(view, &JobOwnerKey::new(&id)) != 0;
        if is_owned || job.placed.is_some() {
            self.occupying.insert(id.clone());
        }
        if is_owned {
            return;
        }
        let (mod_revision, create_revision) = (job.mod_revision, job.create_revision);
        let known = before.filter(|seen| seen.mod_revision == mod_revision);
        let since = known.map_or_else(Instant::now, |seen| seen.since);
        self.open.insert((create_revision, id.clone()));
        self.seen.insert(id, Seen { mod_revision, create_revision, since });
    }

    /// Reopens waiting jobs after the free slots changed: the oldest ones that could be placed, or all of them if the
    /// nodes changed, because that affects every job's wait reason.
    fn wake(&mut self, view: &View, slots: &Slots) {
        let offers = |slots: &Slots| -> Vec<(NodeRef, u32, bool)> {
            slots.iter().map(|(node, slots)| (node.clone(), slots.slots, slots.closed)).collect()
        };
        if offers(slots) != offers(&self.last_slots) {
            self.open.append(&mut self.settled);
            return;
        }
        let free = || slots.values().filter(|slots| !slots.closed).map(|slots| slots.free.max(0));
        let (total, largest) = (free().sum::<i64>(), free().max().unwrap_or(0));
        let (jobs, without_package) = (&self.jobs, &self.without_package);
        // A job that waits for a capable node must not use up the count at the expense of the jobs behind it.
        let fits = |id: &JobId| {
            jobs.get(&JobKey::new(id)).is_some_and(|job| {
                let needed = i64::from(job.spec.slots());
                let has_slots = |node: &NodeSlots| !node.closed && needed <= node.free.max(0);
                needed <= largest && capable_nodes(view, slots, &job.requirements()).values().any(has_slots)
            })
        };
        let count = usize::try_from(total).unwrap_or(usize::MAX);
        let woken: Vec<_> = match largest {
            0 => Vec::new(),
            _ => self
                .settled
                .difference(without_package)
                .filter(|(_, id)| fits(id))
                .take(count)
                .cloned()
                .collect(),
        };
        for at in woken {
            self.settled.remove(&at);
            self.open.insert(at);
        }
    }

    /// Returns the jobs to evaluate in this round, oldest first.
    fn due(&mut self, view: &View, slots: &Slots) -> Vec<(JobId, Arc<Stored<Job>>)> {
        for at in self.deferred.take_due() {
            self.open.extend(self.settled.take(&at));
        }
        if self.last_slots != *slots || std::mem::take(&mut self.some_ended) {
            self.wake(view, slots);
        }
        let open = self.open.iter().filter_map(|(_, id)| {
            let job = self.jobs.get(&JobKey::new(id))?;
            let seen = self.seen.get(id)?;
            self.is_due(view, slots, id, job, seen).then(|| (id.clone(), job.clone()))
        });
        open.collect()
    }

    fn is_due(&self, view: &View, slots: &Slots, id: &JobId, job: &Job, seen: &Seen) -> bool {
        if is_cancelled(view, id) {
            return true;
        }
        let age = seen.since.elapsed();
        if job.placed.is_some() {
            return age >= CLAIM_WITHIN || !is_claimable(slots, job);
        }
        // A job that must not restart has no delay, because it is ended instead of placed.
        let Some(age) = age.checked_sub(pause_of(job)) else { return false };
        let driver = self.run_owners.get(&RunOwnerKey::new(&job.trigger));
        driver.is_none_or(|owner| owner.node == self.app.options.node_name) || age >= STEP_IN_AFTER
    }

    /// Returns the time until the earliest restart delay of an open job expires.
    fn first_pause(&self) -> Duration {
        let left = self.open.iter().filter_map(|(_, id)| {
            let pause = pause_of(self.jobs.get(&JobKey::new(id))?);
            let left = pause.saturating_sub(self.seen.get(id)?.since.elapsed());
            (!left.is_zero()).then_some(left)
        });
        left.min().unwrap_or(RECONCILE_EVERY)
    }

    /// Returns the node incarnation that has failed to claim the job in time, if any.
    fn give_up_on(&self, id: &JobId, job: &Job) -> Option<NodeRef> {
        let waited = self.seen.get(id)?.since.elapsed();
        placed_on(job).filter(|_| waited >= CLAIM_WITHIN)
    }

    fn waited_ms(&self, id: &JobId) -> u64 {
        let waited = self.seen.get(id).map_or(Duration::ZERO, |seen| seen.since.elapsed());
        u64::try_from(waited.as_millis()).unwrap_or(u64::MAX)
    }

    /// Plans the next step for a job. Returns `None` if there is nothing to write.
    async fn step(
        &mut self,
        view: &View,
        slots: &Slots,
        id: &JobId,
        job: &Stored<Job>,
    ) -> Result<Option<Step>, ApiError> {
        let intent = Drive {
            job: id.clone(),
            waited_ms: self.waited_ms(id),
            give_up_on: self.give_up_on(id, job),
            // The lease is used only if the job ends here, because it was cancelled or its owner was lost.
            retention: self.app.retentions.job.lease(&*self.app.kv).await?,
            now_ms: now_ms(),
        };
        let mut step = match drive_among(view, slots, &intent) {
            Ok(step) => step,
            Err(rejection) if rejection.class == Class::Unreadable => return Err(rejection.into()),
            Err(rejection) => {
                tracing::debug!(job = %id, reason = %rejection, "skipped placing a job");
                return Ok(None);
            }
        };
        let at = (job.create_revision, id.clone());
        self.without_package.remove(&at);
        if matches!(step.driven, Driven::Placed(_))
            && !step.writes.is_empty()
            && let Some(wait) = wait_for_lost_package(view, id, job, intent.now_ms)?
        {
            self.without_package.insert(at.clone());
            step = wait;
        }
        let is_new = job.mod_revision == job.create_revision
            && job.placed.is_none()
            && self.seen.get(id).is_some_and(|seen| seen.since.elapsed() < STATUS_DELAY);
        if is_new && matches!(step.driven, Driven::Waiting(_)) {
            self.deferred.add(at.clone());
        } else if !step.writes.is_empty() {
            return Ok(Some(step));
        }
        // A placed job stays open until it is claimed, and a delayed one until its delay expires.
        if job.placed.is_none() && job.pause_ms.is_none() && self.open.remove(&at) {
            self.settled.insert(at);
        }
        Ok(None)
    }

    /// Ends the jobs whose host became unreachable after their forced cancellation was requested.
    async fn end_forced(&self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        for id in &self.forced {
            let Some(job) = job_view(view, id)? else { continue };
            if lost_host(view, &job)?.is_none() {
                continue;
            }
            cancel_job(&self.app, id, true, &Actor::ANONYMOUS).await?;
            report.add("cancelled-by-force", 1);
        }
        Ok(())
    }

    /// Plans the steps of the due jobs, oldest first. Those that only record a wait reason come last.
    async fn plan(
        &mut self,
        view: &View,
        mut slots: Slots,
        due: Vec<(JobId, Arc<Stored<Job>>)>,
        report: &mut RoundReport,
    ) -> Result<Vec<Planned>, ApiError> {
        let mut steps = Vec::new();
        for (id, job) in due {
            match self.step(view, &slots, &id, &job).await {
                Ok(Some(step)) => {
                    if let Driven::Placed(node) = &step.driven {
                        reserve_slots(&mut slots, &job, node);
                    }
                    steps.push(Planned { id, job, step });
                }
                Ok(None) => {}
                Err(error) => skip_record(report, &JobKey { job: id }, error)?,
            }
        }
        steps.sort_by_key(|planned| matches!(planned.step.driven, Driven::Waiting(_)));
        Ok(steps)
    }
}

fn placed_on(job: &Job) -> Option<NodeRef> {
    let placed = job.placed.as_ref()?;
    Some(NodeRef { node: placed.node.clone(), incarnation: placed.incarnation })
}

/// Returns true if the node incarnation that the job is placed on is alive and accepts jobs.
fn is_claimable(slots: &Slots, job: &Job) -> bool {
    placed_on(job).and_then(|node| slots.get(&node)).is_some_and(|slots| !slots.closed)
}

fn pause_of(job: &Job) -> Duration {
    Duration::from_millis(job.pause_ms.unwrap_or(0))
}

fn is_cancelled(view: &View, id: &JobId) -> bool {
    mod_revision(view, &JobCancelKey::new(id)) != 0
}

/// Charges a job's slots to its new node, so that the next job in this round sees the reduced capacity.
fn reserve_slots(slots: &mut Slots, job: &Job, node: &NodeRef) {
    let needed = i64::from(job.spec.slots());
    if let Some(slots) = placed_on(job).and_then(|before| slots.get_mut(&before)) {
        slots.free += needed;
    }
    if let Some(slots) = slots.get_mut(node) {
        slots.free -= needed;
    }
}

impl Reconciler for PlacementReconciler {
    const NAME: &'static str = "placement";

    type Error = ApiError;

    fn next_due(&self) -> Duration {
        self.next_due
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        // An older view shows the slots as free that the last round has filled. The time limit covers a restored store.
        if self
            .written
            .is_some_and(|(revision, at)| view.revision() < revision && at.elapsed() < STEP_IN_AFTER)
        {
            self.next_due = STEP_IN_AFTER;
            report.in_part();
            return Ok(());
        }
        self.apply_changes(view);
        skip_unreadable(report, &self.jobs);
        skip_unreadable(report, &self.owners);
        let occupying = self.occupying.iter();
        let counted = occupying.filter_map(|id| Some((id, &self.jobs.get(&JobKey::new(id))?.value)));
        let slots = count_slots(view, counted)?;
        let due = self.due(view, &slots);
        let steps = self.plan(view, slots.clone(), due, report).await?;
        let written = commit_all(&self.app, view, steps, report).await?;
        self.written = written.map(|revision| (revision, Instant::now()));
        self.end_forced(view, report).await?;
        self.last_slots = slots;
        self.next_due = self.first_pause().min(self.deferred.next_due());
        Ok(())
    }
}
