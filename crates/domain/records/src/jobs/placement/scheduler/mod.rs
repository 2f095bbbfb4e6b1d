//! Follows the records from view to view, and plans the steps for all jobs without an owner.
//!
//! Every dispatcher runs a scheduler, and equal views give equal decisions. To avoid conflicts, the dispatcher that
//! owns a run writes its job's steps, and the others only after [`STEP_IN_AFTER`]. A round assumes nothing about its
//! steps: the next view shows which have committed.

mod standbys;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kv_client::{RecordError, Stored};
use kv_types::LeaseId;

use super::explain::{describe, is_current};
use super::fleet::Fleet;
use super::gang::Gang;
use super::node::{Holding, Shape};
use super::pass::{Accounts, Pass, release_members};
use super::queue::{Cause, LineKey, Partner, Position, Queue};
use crate::jobs::drive::{Drive, Driven, Step, drive_on, is_out_of_time, place_step, wait_step};
use crate::jobs::lost_package::lost_package;
use crate::keys::{
    CopyKey, JobCancelKey, JobKey, JobOwnerKey, NodeDrainKey, NodeKey, QuotaKey, RunOwnerKey, SecretKey,
};
use crate::names::JobId;
use crate::parsed::{Changes, Parsed, mod_revision};
use crate::plan::TxnBuilder;
use crate::record::{Caps, Job, JobKind, NodeRef, Resources, TimeLimit};
use crate::rejection::Rejection;
use crate::secrets::{self, Cipher};
use crate::time::Now;
use crate::{View, quotas};

/// How long a node has to claim a job before the job is placed again. The time doubles with each such move: a node claims
/// one job at a time, so on a slow store every node may need longer, and a move discards the job's position in its queue.
pub const CLAIM_WITHIN: Duration = Duration::from_secs(2);
/// Limits the time for a claim to 16 times [`CLAIM_WITHIN`].
const MAX_CLAIM_DOUBLINGS: u32 = 4;
/// How long a dispatcher waits before it places the job of another dispatcher's run.
pub const STEP_IN_AFTER: Duration = Duration::from_secs(1);
/// How long a run's new phase or a job's first wait reason is left unwritten. Most pass sooner, and cost no write.
pub const STATUS_DELAY: Duration = Duration::from_millis(250);

/// The most wait reasons that one round checks, so that they do not delay placements.
const MAX_EXPLAINED: usize = 256;
/// The indexes of unused shapes that are kept for later jobs.
const SPARE_INDEXES: usize = 64;

/// The wait reasons of an application that is not prepared, without a deployment and with one.
const UNPREPARED: [&str; 2] = [
    "waiting for a dispatcher to prepare the application; in a secured cluster, that needs secrets.key-file",
    "waiting for the previous job's processes to end, and for a dispatcher to prepare the application",
];

fn millis(duration: Duration) -> u64 {
    TimeLimit::from(duration).millis()
}

/// The inputs of a round besides the view.
#[derive(Clone, Copy)]
pub struct Round<'a> {
    /// The name of the dispatcher.
    pub dispatcher: &'a str,
    /// The time on the dispatcher's monotonic clock, which measures restart delays and timeouts.
    pub elapsed_ms: u64,
    /// The date, for records and for estimates.
    pub now_ms: u64,
    /// Steady time, which ends time limits. Defaults to `None`, with which the date does.
    pub steady_ms: Option<u64>,
    /// The retention lease for the jobs that the round ends. Defaults to 0, which keeps them forever.
    pub retention: LeaseId,
    /// The dispatcher's keys. Call [`Scheduler::recheck_secrets`] when they change.
    pub cipher: &'a dyn Cipher,
    /// The jobs that the process has parsed already, which the scheduler then shares. Defaults to `None`.
    pub parsed: Option<&'a Parsed<JobKey>>,
}

impl<'a> Round<'a> {
    /// Creates the inputs with the default.
    pub fn new(dispatcher: &'a str, elapsed_ms: u64, now_ms: u64, cipher: &'a dyn Cipher) -> Self {
        Self { dispatcher, elapsed_ms, now_ms, steady_ms: None, retention: 0, cipher, parsed: None }
    }

    fn now(&self) -> Now {
        Now { date_ms: self.now_ms, steady_ms: self.steady_ms }
    }
}

/// One job's step.
#[derive(Debug)]
pub struct Planned {
    /// The job's id.
    pub id: JobId,
    /// The record that the step was planned on.
    pub job: Arc<Stored<Job>>,
    /// What to write.
    pub step: Step,
    /// The quota whose [fence](crate::quotas::Fences) the step's transaction must contain.
    pub quota: Option<QuotaKey>,
}

/// The result of a round.
#[derive(Debug, Default)]
pub struct Scheduled {
    /// The steps, in the order in which to commit them.
    pub steps: Vec<Planned>,
    /// The jobs for which no step could be planned.
    pub skipped: Vec<(JobId, Rejection)>,
    /// The [`Round::elapsed_ms`] at which a round is due even if no record changes.
    pub next_due_ms: Option<u64>,
}

impl Scheduled {
    fn due_at(&mut self, at_ms: Option<u64>) {
        self.next_due_ms = self.next_due_ms.into_iter().chain(at_ms).min();
    }
}

/// What the scheduler knows of a job that has not ended.
struct Tracked {
    record: Arc<Stored<Job>>,
    /// When this revision of the record was first seen without an owner.
    since_ms: Option<u64>,
    /// How often it has moved to another node since it last had an owner, up to [`MAX_CLAIM_DOUBLINGS`].
    moves: u32,
    /// The node whose capacity it holds.
    node: Option<usize>,
    /// What it counts against its user's quota.
    charge: Option<Resources>,
    queued: Option<Queued>,
    /// When it is classified again.
    timer_ms: Option<u64>,
}

impl Tracked {
    /// Returns [`Self::moves`] for the next record of a job that has no owner.
    fn moves_at(&self, next: &Job) -> u32 {
        let has_moved = match (&self.record.placed, &next.placed) {
            (Some(from), Some(to)) => self.since_ms.is_some() && from.node != to.node,
            _ => false,
        };
        (self.moves + u32::from(has_moved)).min(MAX_CLAIM_DOUBLINGS)
    }
}

struct Queued {
    line: Arc<LineKey>,
    position: Position,
    /// True until the delay has passed after which its wait reason is written.
    is_deferred: bool,
}

/// Plans the placement of all jobs. It is pure: time and cryptography are inputs. Scope: [`crate::live::scope`] with
/// the kinds that a dispatcher caches.
#[derive(Default)]
pub struct Scheduler {
    jobs: Parsed<JobKey>,
    owners: Changes<JobOwnerKey>,
    cancels: Changes<JobCancelKey>,
    nodes: (Changes<NodeKey>, Changes<NodeDrainKey>),
    copies: Changes<CopyKey>,
    secrets: Changes<SecretKey>,
    quotas: Parsed<QuotaKey>,
    fleet: Fleet,
    accounts: Accounts,
    queue: Queue,
    tracked: HashMap<JobId, Tracked>,
    timers: BTreeSet<(u64, JobId)>,
    /// The jobs to end, and those that their node has not claimed in time. They bypass the queue.
    due: BTreeSet<JobId>,
    /// The queued jobs that a change of a secret, or of a package's copies, can block or unblock.
    with_secrets: BTreeSet<JobId>,
    with_failed_start: BTreeSet<JobId>,
    /// The standby JobManagers that hold capacity, each with its application.
    standbys: HashMap<JobId, JobId>,
    /// The jobs to classify in the next round.
    stale: BTreeSet<JobId>,
}

impl Scheduler {
    /// Makes the next round decrypt the secrets of the waiting jobs again.
    pub fn recheck_secrets(&mut self) {
        self.stale.extend(self.with_secrets.iter().cloned());
    }

    /// Iterates over the keys of the jobs and quotas that the scheduler cannot read.
    pub fn unreadable(&self) -> impl Iterator<Item = (&str, &RecordError)> {
        self.jobs.unreadable().chain(self.quotas.unreadable())
    }

    /// Plans one round. Pass a view that includes the commits of the previous one, or its steps are planned again.
    pub fn plan(&mut self, view: &View, round: Round<'_>) -> Result<Scheduled, Rejection> {
        self.apply_changes(view, round)?;
        let (mut scheduled, mut assigned) = (Scheduled::default(), Vec::new());
        let takeovers = self.review_standbys(view, round, &mut scheduled);
        for id in self.due.clone() {
            match self.drive(view, &id, round, &mut assigned) {
                Ok(step) => self.push(view, &id, step, round, &mut scheduled),
                Err(rejection) => scheduled.skipped.push((id, rejection)),
            }
        }
        let record = |id: &JobId| self.tracked.get(id).map(|job| &job.record.value);
        let decisions = Pass::new(&mut self.fleet, &self.accounts, round.now_ms).run(&self.queue, record);
        for (id, node) in &decisions.assigned {
            let job = &self.tracked[id];
            match acts_at(view, job, round) {
                at_ms if round.elapsed_ms < at_ms => scheduled.due_at(Some(at_ms)),
                _ => {
                    let (node, now_ms) = (self.fleet[*node].id.clone(), round.now_ms);
                    let seal = |id: &JobId, job: &Job, node: &NodeRef| sealed(view, id, job, node, round);
                    let step = match decisions.members.get(id) {
                        Some(members) => members.step(&self.fleet, (id, &job.record), node, now_ms, seal),
                        None => Ok(place_step(id, &job.record, node, now_ms)),
                    };
                    match step {
                        Ok(step) => self.push(view, id, step, round, &mut scheduled),
                        Err(rejection) => scheduled.skipped.push((id.clone(), rejection)),
                    }
                }
            }
        }
        self.explain(decisions.blocked, &decisions.assigned, round, &mut scheduled);
        for (id, node) in assigned.iter().chain(&decisions.assigned) {
            self.fleet.release(*node, id);
        }
        for (id, members) in &decisions.members {
            release_members(&mut self.fleet, id, &members.nodes);
        }
        self.release_takeovers(takeovers);
        scheduled.due_at(self.timers.first().map(|(at_ms, _)| *at_ms));
        Ok(scheduled)
    }

    fn apply_changes(&mut self, view: &View, round: Round<'_>) -> Result<(), Rejection> {
        let nodes_changed = self.nodes.0.keys_since(view).len() + self.nodes.1.keys_since(view).len() > 0;
        if nodes_changed {
            self.replace_fleet(Fleet::idle(view)?);
        }
        if !self.copies.keys_since(view).is_empty() || nodes_changed {
            self.stale.extend(self.with_failed_start.iter().cloned());
        }
        if !self.secrets.keys_since(view).is_empty() {
            self.recheck_secrets();
        }
        for key in self.quotas.update(view) {
            match self.quotas.get(&key) {
                Some(quota) => self.accounts.caps.insert(key.user, *quota.caps),
                None => self.accounts.caps.remove(&key.user),
            };
        }
        self.stale.extend(self.jobs.update_sharing(view, round.parsed).into_iter().map(|key| key.job));
        self.stale.extend(self.owners.keys_since(view).into_iter().map(|(key, _)| key.job));
        self.stale.extend(self.cancels.keys_since(view).into_iter().map(|(key, _)| key.job));
        let expired = self.timers.iter().take_while(|(at_ms, _)| *at_ms <= round.elapsed_ms);
        self.stale.extend(expired.map(|(_, id)| id.clone()));
        for id in std::mem::take(&mut self.stale) {
            self.classify(view, &id, round);
        }
        self.queue.drop_empty();
        self.fleet.limit_indexes(2 * self.queue.lines.len() + SPARE_INDEXES);
        Ok(())
    }

    /// The numbers of the nodes change, and so may the wait reasons that describe them.
    fn replace_fleet(&mut self, fleet: Fleet) {
        self.fleet = fleet;
        for (id, job) in self.tracked.iter_mut().filter(|(_, job)| job.charge.is_some()) {
            job.node = None;
            self.stale.insert(id.clone());
        }
        for (key, line) in &mut self.queue.lines {
            if let Some((Cause::Unsatisfiable, text)) = &mut line.reason
                && (key.gang.as_ref().is_some_and(|gang| !gang.fits(&self.fleet, &key.shape))
                    || !self.fleet.availability(&key.shape).0)
                && std::mem::replace(text, describe(&self.fleet, key, Cause::Unsatisfiable)) != *text
            {
                line.unexplained.clone_from(&line.jobs);
            }
        }
    }

    /// Takes a job out of every structure. Returns what was known, and true if its wait reason was yet to be written.
    fn untrack(&mut self, id: &JobId) -> Option<(Tracked, bool)> {
        let job = self.tracked.remove(id)?;
        if let Some(node) = job.node {
            self.fleet.release(node, id);
        }
        self.standbys.remove(id);
        if let Some(charge) = job.charge {
            let charged = self.accounts.sum_for(&job.record);
            *charged = charged.minus(charge);
        }
        if let Some(at_ms) = job.timer_ms {
            self.timers.remove(&(at_ms, id.clone()));
        }
        for set in [&mut self.due, &mut self.with_secrets, &mut self.with_failed_start] {
            set.remove(id);
        }
        let is_unexplained =
            job.queued.as_ref().is_some_and(|it| self.queue.remove(&it.line, &it.position) || it.is_deferred);
        Some((job, is_unexplained))
    }

    /// Decides whether a job holds capacity, is due for a step of its own, pauses, or waits in the queue.
    fn classify(&mut self, view: &View, id: &JobId, round: Round<'_>) {
        let before = self.untrack(id);
        let Some(record) = self.jobs.get(&JobKey::new(id)).filter(|job| !job.state.is_terminal()).cloned()
        else {
            return;
        };
        let mut job = Tracked {
            record: record.clone(),
            since_ms: None,
            moves: 0,
            node: None,
            charge: None,
            queued: None,
            timer_ms: None,
        };
        if mod_revision(view, &JobOwnerKey::new(id)) != 0 {
            self.hold(view, id, &mut job);
            self.tracked.insert(id.clone(), job);
            return;
        }
        let is_same = |(known, _): &&(Tracked, bool)| known.record.mod_revision == record.mod_revision;
        let since_ms =
            before.as_ref().filter(is_same).and_then(|(known, _)| known.since_ms).unwrap_or(round.elapsed_ms);
        job.since_ms = Some(since_ms);
        job.moves = before.as_ref().map_or(0, |(known, _)| known.moves_at(&record));
        let (shape, resumes_ms) = (Shape::of(&record), since_ms.saturating_add(record.pause_ms.unwrap_or(0)));
        let is_cancelled = mod_revision(view, &JobCancelKey::new(id)) != 0;
        let timer_ms = if is_cancelled || !record.may_start() || is_out_of_time(&record, round.now()) {
            self.due.insert(id.clone());
            None
        } else if round.elapsed_ms < resumes_ms {
            Some(resumes_ms)
        } else if self.fleet.placed_on(&record, &shape).is_some() {
            self.hold(view, id, &mut job);
            let within_ms = millis(CLAIM_WITHIN) << job.moves;
            let overdue_ms = Some(since_ms + within_ms).filter(|at_ms| round.elapsed_ms < *at_ms);
            // A standby is in no hurry, and would be moved without regard to its JobManager's node.
            if overdue_ms.is_none() && !self.standbys.contains_key(id) {
                self.due.insert(id.clone());
            }
            overdue_ms
        } else {
            self.enqueue(view, id, &mut job, shape, before, round)
        };
        let left_ms =
            record.time_limit(round.now()).map(|end| end.left_ms(round.now())).filter(|left_ms| *left_ms > 0);
        job.timer_ms =
            timer_ms.into_iter().chain(left_ms.map(|left| round.elapsed_ms.saturating_add(left))).min();
        self.timers.extend(job.timer_ms.map(|at_ms| (at_ms, id.clone())));
        self.tracked.insert(id.clone(), job);
    }

    fn hold(&mut self, view: &View, id: &JobId, job: &mut Tracked) {
        let holding = Holding::of(&job.record, job.record.placed.as_ref().map_or(0, |placed| placed.at_ms));
        job.node = self.fleet.host_of(view, id, &job.record);
        if let Some(node) = job.node {
            self.fleet.hold(node, id, holding);
        }
        if let JobKind::Standby(standby) = &job.record.kind {
            self.standbys.insert(id.clone(), standby.application.clone());
        }
        let charge = *job.charge.insert(Caps::charge(holding.demand));
        let charged = self.accounts.sum_for(&job.record);
        *charged = charged.plus(charge);
    }

    /// Adds a job to its line. Returns the time until which its wait reason is deferred.
    fn enqueue(
        &mut self,
        view: &View,
        id: &JobId,
        job: &mut Tracked,
        shape: Shape,
        before: Option<(Tracked, bool)>,
        round: Round<'_>,
    ) -> Option<u64> {
        let record = job.record.clone();
        let options = &record.options;
        let is_unprepared = record.application().is_some_and(|application| !application.prepared);
        let mut obstacle = lost_package(view, &record)
            .ok()
            .flatten()
            .or_else(|| is_unprepared.then(|| UNPREPARED[usize::from(record.membership.is_some())].into()));
        self.with_failed_start.extend((!record.unfit.is_empty()).then(|| id.clone()));
        if secrets::are_needed(&record) {
            self.with_secrets.insert(id.clone());
            obstacle = obstacle.or_else(|| secrets::resolve(view, id, &record, round.cipher).err());
        }
        let (user, time_limit_ms) =
            (quotas::user_of(&record).to_owned(), options.time_limit.map(TimeLimit::millis));
        let position = (Reverse(options.effective_priority()), record.create_revision, id.clone());
        let line = self.queue.add(
            LineKey {
                shape,
                user,
                time_limit_ms,
                obstacle,
                gang: Gang::of(&record),
                partner: Partner::of(id, &record),
            },
            position.clone(),
        );
        let is_new = record.mod_revision == record.create_revision;
        if is_new && before.is_none() {
            self.queue.note_arrival(&line, round.elapsed_ms);
        }
        // A reason that another dispatcher has written stays, or two that disagree would keep rewriting the record.
        let is_explained = before.is_some_and(|(known, is_unexplained)| {
            let is_rewritten = known.record.mod_revision != record.mod_revision;
            let has_reason = record.waiting.is_some() && record.placed.is_none() && record.pause_ms.is_none();
            known.queued.is_some_and(|it| it.line == line) && has_reason && (is_rewritten || !is_unexplained)
        });
        let delay_ms = job.since_ms.filter(|_| is_new).map_or(0, |since_ms| since_ms + millis(STATUS_DELAY));
        let deferred_ms = (!is_explained)
            .then(|| acts_at(view, job, round).max(delay_ms))
            .filter(|at_ms| round.elapsed_ms < *at_ms);
        if !is_explained && deferred_ms.is_none() {
            self.queue.mark_unexplained(&line, position.clone());
        }
        job.queued = Some(Queued { line, position, is_deferred: deferred_ms.is_some() });
        deferred_ms
    }

    /// Plans the step of a job that bypasses the queue. If it moves, it holds both nodes during this round.
    fn drive(
        &mut self,
        view: &View,
        id: &JobId,
        round: Round<'_>,
        assigned: &mut Vec<(JobId, usize)>,
    ) -> Result<Step, Rejection> {
        let job = &self.tracked[id];
        let give_up_on = job.node.map(|node| self.fleet[node].id.clone());
        let held = job.node.and_then(|node| Some((node, self.fleet.release(node, id)?)));
        let request = Drive {
            job: id.clone(),
            waited_ms: u64::MAX,
            give_up_on,
            retention: round.retention,
            now_ms: round.now_ms,
        };
        let step = drive_on(view, &mut self.fleet, &request, round.now());
        if let Some((node, holding)) = held {
            self.fleet.hold(node, id, holding);
            if let Ok(Step { driven: Driven::Placed(NodeRef { node: name, .. }), .. }) = &step
                && let Some(next) = self.fleet.find(name, None).filter(|next| *next != node)
            {
                self.fleet.hold(next, id, holding);
                assigned.push((id.clone(), next));
            }
        }
        step
    }

    /// Adds a step that writes something. A placement gets the job's secrets and the fence of its quota.
    fn push(&self, view: &View, id: &JobId, mut step: Step, round: Round<'_>, scheduled: &mut Scheduled) {
        if step.writes.is_empty() {
            return;
        }
        let (job, mut quota) = (self.tracked[id].record.clone(), None);
        if let Driven::Placed(node) = &step.driven {
            match sealed(view, id, &job, node, round) {
                Ok(sealed) => step.writes = step.writes.and(sealed),
                Err(rejection) => return scheduled.skipped.push((id.clone(), rejection)),
            }
            let user = quotas::user_of(&job);
            let demand = match &job.kind {
                JobKind::Application(application) => application.total(job.spec.parallelism),
                _ => job.demand(),
            };
            quota =
                self.accounts.caps_for(user, demand).and_then(|_| quotas::of_user(view, user)).map(|it| it.0);
        }
        scheduled.steps.push(Planned { id: id.clone(), job, step, quota });
    }

    /// Adds the steps that record why the jobs of the blocked lines wait.
    fn explain(
        &mut self,
        blocked: Vec<(Arc<LineKey>, Cause)>,
        assigned: &[(JobId, usize)],
        round: Round<'_>,
        scheduled: &mut Scheduled,
    ) {
        let (assigned, mut budget): (BTreeSet<_>, _) =
            (assigned.iter().map(|(id, _)| id).collect(), MAX_EXPLAINED);
        for (key, cause) in blocked {
            let Some(line) = self.queue.lines.get_mut(&key) else { continue };
            scheduled.due_at(line.note(cause, round.elapsed_ms, || describe(&self.fleet, &key, cause)));
            scheduled.due_at(line.burst_until(round.elapsed_ms));
            let Some((cause, reason)) = &line.reason else { continue };
            let unexplained =
                line.due_for_a_reason(round.elapsed_ms).filter(|(.., id)| !assigned.contains(id));
            for position in unexplained.take(budget).cloned().collect::<Vec<_>>() {
                let (id, job) = (&position.2, self.tracked[&position.2].record.clone());
                let stored = job.waiting.clone().filter(|stored| is_current(stored, reason, *cause));
                let step = wait_step(id, &job, stored.unwrap_or_else(|| reason.clone()), round.now_ms);
                if step.writes.is_empty() {
                    line.unexplained.remove(&position);
                } else {
                    scheduled.steps.push(Planned { id: id.clone(), job, step, quota: None });
                }
                budget -= 1;
            }
        }
        scheduled.due_at((budget == 0).then_some(round.elapsed_ms));
    }
}

/// Returns the writes that pass a job's secrets to its node.
fn sealed(
    view: &View,
    id: &JobId,
    job: &Job,
    node: &NodeRef,
    round: Round<'_>,
) -> Result<TxnBuilder, Rejection> {
    if secrets::are_needed(job) {
        secrets::seal(view, id, job, &node.node, round.cipher)
    } else if job.has_secrets_to_hide() {
        // The owner of a job that Flink already has needs them only to hide them, which must not keep it waiting.
        Ok(secrets::seal(view, id, job, &node.node, round.cipher).unwrap_or_else(|_| TxnBuilder::new()))
    } else {
        Ok(TxnBuilder::new())
    }
}

/// Returns the time from which this dispatcher writes the steps of a queued job.
fn acts_at(view: &View, job: &Tracked, round: Round<'_>) -> u64 {
    let owner = view.readable(&RunOwnerKey::new(&job.record.trigger)).ok().flatten();
    let is_foreign = owner.is_some_and(|owner| owner.node != round.dispatcher);
    let resumed_ms = job.since_ms.unwrap_or(0).saturating_add(job.record.pause_ms.unwrap_or(0));
    if is_foreign { resumed_ms.saturating_add(millis(STEP_IN_AFTER)) } else { 0 }
}
