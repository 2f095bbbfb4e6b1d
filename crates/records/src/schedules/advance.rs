//! Plans the next step of one schedule: it records the jobs that have ended, and admits or skips one due time.

use super::run::{self, trigger_id};
use super::timetable::Timetable;
use crate::jobs::store_cancel_request;
use crate::keys::{JobCancelKey, JobKey, NodeKey, RunKey, RunOwnerKey, RunTokenKey, ScheduleKey};
use crate::names::{JobId, TriggerId};
use crate::owner_rights::OwnerRights;
use crate::ownership::Owned as _;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Overlap, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SkipReason};
use crate::refusal::{Class, Rejection};
use crate::runs::admit_run;
use crate::runs::template::Tick;
use crate::view::{Scope, View};

/// The most active runs of a schedule. One transaction reads all their jobs.
const MAX_ACTIVE: usize = 50;
/// A backfill leaves the other runs to the clock.
const MAX_ACTIVE_IN_BACKFILL: usize = 10;
/// The interval at which an obstacle is checked again.
const RECHECK_MS: u64 = 1_000;
/// The same for a schedule that may not be rewound yet.
const RECHECK_REWIND_MS: u64 = 10_000;

/// The inputs of a step besides the view.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Advance {
    /// The dispatcher and its time.
    pub tick: Tick,
    /// A random id for the job that the step may admit.
    pub job: JobId,
    /// Why the cluster admits no run of this schedule now. Defaults to `None`.
    pub obstacle: Option<String>,
    /// False while a dispatcher of an earlier release may advance the schedule again by its own clock. Defaults to true.
    #[doc(hidden)]
    pub may_rewind: bool,
}

impl Advance {
    /// Creates the inputs, without an obstacle.
    pub fn new(tick: Tick, job: JobId) -> Self {
        Self { tick, job, obstacle: None, may_rewind: true }
    }
}

/// The result of a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Advanced {
    /// The run and the skips that the step has recorded.
    pub entries: Vec<ScheduleEntry>,
    /// When another step is due even if neither the schedule nor one of its jobs changes.
    pub due_ms: Option<u64>,
}

/// A run that is asked for.
struct Wanted {
    origin: RunOrigin,
    due_ms: u64,
    trigger: TriggerId,
}

impl Schedule {
    /// Returns the first run of each origin that is asked for, in the order in which they are admitted.
    fn wanted(&self, name: &str, now_ms: u64) -> Result<Vec<Wanted>, Rejection> {
        let manual = self.manual.first();
        let manual = manual.map(|it| Wanted {
            origin: RunOrigin::Manual,
            due_ms: it.due_ms,
            trigger: it.trigger.clone(),
        });
        let clock =
            self.next_due().filter(|due_ms| *due_ms <= now_ms).map(|due_ms| (RunOrigin::Clock, due_ms));
        let timed =
            clock.into_iter().chain(self.backfill.as_ref().map(|rest| (RunOrigin::Backfill, rest.next_ms)));
        let timed = timed
            .map(|(origin, due_ms)| Ok(Wanted { origin, due_ms, trigger: trigger_id(name, due_ms, None)? }));
        manual.map(Ok).into_iter().chain(timed).collect()
    }

    /// Returns the first run that `replace` has yet to cancel.
    fn replaceable(&self) -> Option<usize> {
        self.history
            .iter()
            .position(|it| it.outcome == ScheduleOutcome::Active && it.origin != RunOrigin::Backfill)
    }

    /// Returns the first active run that makes `skip` skip. A due time waits for a backfill's run instead.
    pub(super) fn overlapping(&self) -> Option<&TriggerId> {
        let entry =
            self.history.iter().find(|it| it.active_job().is_some() && it.origin != RunOrigin::Backfill);
        entry?.trigger_id.as_ref()
    }

    pub(super) fn has_capacity(&self, origin: RunOrigin) -> bool {
        let limit = match (self.policy.overlap, origin) {
            (Overlap::Allow, RunOrigin::Backfill) => MAX_ACTIVE_IN_BACKFILL,
            (Overlap::Allow, _) => MAX_ACTIVE,
            _ => 1,
        };
        self.active_jobs().count() < limit
    }
}

/// Selects the input of [`advance`], given the schedule's record as it was just read.
pub fn advance_scope(key: &ScheduleKey, record: &Schedule, request: &Advance) -> Result<Scope, Rejection> {
    let mut scope = Scope::default().and_key(key);
    scope = record.active_jobs().fold(scope, |scope, job| scope.and_key(&JobKey::new(job)));
    let wanted = record.wanted(&key.name, request.tick.now_ms)?;
    if wanted.is_empty() {
        return Ok(scope);
    }
    for Wanted { trigger, .. } in &wanted {
        scope = scope
            .and_key(&RunKey::new(trigger))
            .and_key(&RunOwnerKey::new(trigger))
            .and_key(&RunTokenKey::new(trigger));
    }
    if let Some(job) = record.replaceable().and_then(|at| record.history[at].job.as_ref()) {
        scope = scope.and_key(&JobCancelKey::new(job));
    }
    scope = scope.and_key(&JobKey::new(&request.job)).and_key(&NodeKey::new(&request.tick.dispatcher.node));
    scope = OwnerRights::of_schedule(record).add_memberships(scope);
    Ok(record.run.add_packages(scope, &Schedule::pin_holder(&key.name)))
}

/// Plans a schedule's next step. Fails with [`Class::Internal`] if the record has changed so that it needs another scope.
/// Scope: [`advance_scope`].
pub fn advance(view: &View, key: &ScheduleKey, request: &Advance) -> Result<Plan<Advanced>, Rejection> {
    let Some(stored) = view.get(key)? else { return Ok(Plan::already(Advanced::default())) };
    let (record, table) = (Schedule { obstacle: None, ..stored.value.clone() }, stored.timetable()?);
    let mut step = Step { view, name: &key.name, request, table, record, entries: Vec::new() };
    step.record.conclude(view)?;
    step.entries.extend(step.record.undo_rewind(&step.table, request.tick.now_ms));
    if request.may_rewind {
        step.record.rewind(&step.table, request.tick.now_ms);
    }
    step.limit_catch_up(&stored);
    // After a catch-up the first due time is another, which the scope lacks.
    let txn = if step.entries.is_empty() { step.start()? } else { TxnBuilder::new() };
    let Step { record, table, entries, .. } = step;
    let now_ms = request.tick.now_ms;
    let due_ms = match record.next_due() {
        _ if record.obstacle.is_some() => Some(now_ms + RECHECK_MS),
        _ if !request.may_rewind => Some(now_ms + RECHECK_REWIND_MS),
        Some(next_ms) if next_ms <= now_ms => table.after(now_ms),
        next_ms => next_ms,
    };
    let txn = txn.when(record != stored.value, |txn| txn.put(key, &record));
    Ok(txn.if_unchanged(key, &stored).returning(Advanced { entries, due_ms }))
}

/// A step that is being planned.
struct Step<'a> {
    view: &'a View,
    name: &'a str,
    request: &'a Advance,
    table: Timetable,
    record: Schedule,
    entries: Vec<ScheduleEntry>,
}

impl Step<'_> {
    /// Skips the due times that are older than the window, and all but the latest ones. `before` is the stored record.
    fn limit_catch_up(&mut self, before: &Schedule) {
        let (policy, now_ms) = (&self.record.policy, self.request.tick.now_ms);
        let Some(next_ms) = self.record.next_due().filter(|next_ms| *next_ms <= now_ms) else { return };
        let keep =
            if matches!(policy.overlap, Overlap::Allow | Overlap::Queue) { policy.catch_up_runs } else { 1 };
        let oldest_ms = now_ms.saturating_sub(policy.catch_up_window.millis());
        let is_only = self.table.after(next_ms).is_none_or(|second| second > now_ms);
        if is_only && next_ms >= oldest_ms {
            return;
        }
        let latest = std::iter::successors(self.table.at_or_before(now_ms), |due| {
            self.table.at_or_before(due.checked_sub(1)?)
        });
        let first_kept = latest.take(keep as usize).take_while(|due| *due >= oldest_ms.max(next_ms)).last();
        let why = match &before.obstacle {
            Some(obstacle) => (SkipReason::Missed, obstacle.clone()),
            // A job that has ended unnoticed was not the cause.
            None if !self.record.has_capacity(RunOrigin::Clock) => {
                (SkipReason::Overlap, "it waited for earlier runs beyond the catch-up limits".to_owned())
            }
            None => (SkipReason::Missed, "it was not admitted within the catch-up limits".to_owned()),
        };
        let until_ms = first_kept.map_or(now_ms, |first| first.saturating_sub(1));
        let skipped = self.record.skip_until(&self.table, until_ms, why, now_ms);
        self.entries.extend(skipped);
    }

    /// Returns the writes that admit the first run that is asked for, or that make room for it.
    fn start(&mut self) -> Result<TxnBuilder, Rejection> {
        for wanted in self.record.wanted(self.name, self.request.tick.now_ms)? {
            if self.record.has_capacity(wanted.origin) {
                return self.admit(wanted);
            }
            match (self.record.policy.overlap, wanted.origin, self.record.overlapping()) {
                (Overlap::Skip, RunOrigin::Clock, Some(other)) => {
                    let note = format!("run {other} was active");
                    return Ok(self.skip(&wanted, SkipReason::Overlap, note));
                }
                (Overlap::Replace, RunOrigin::Clock | RunOrigin::Manual, _) => {
                    // A due time that has its run already replaces nothing.
                    return match self.conflict(&wanted.trigger)? {
                        Some((reason, note)) => Ok(self.skip(&wanted, reason, note)),
                        None => self.cancel(),
                    };
                }
                _ => {}
            }
        }
        Ok(TxnBuilder::new())
    }

    fn admit(&mut self, wanted: Wanted) -> Result<TxnBuilder, Rejection> {
        let (view, holder) = (self.view, Schedule::pin_holder(self.name));
        if let Some((reason, note)) = self.conflict(&wanted.trigger)? {
            return Ok(self.skip(&wanted, reason, note));
        }
        if let Some(package) = self.record.run.unpinned(view, &holder)? {
            let note = format!("package {} was removed by force: apply the schedule again", package.unit);
            return Ok(self.skip(&wanted, SkipReason::Rejected, note));
        }
        // The due time waits, because a transfer moves a schedule before its packages. Each placement checks the secrets.
        let missing = OwnerRights::of_schedule(&self.record).missing_package(view)?;
        self.record.obstacle = missing.or_else(|| self.request.obstacle.clone());
        if self.record.obstacle.is_some() {
            return Ok(TxnBuilder::new());
        }
        let Advance { tick, job, .. } = self.request;
        let admitted = run::at(self.name, &self.record.run, &self.table, wanted.due_ms).and_then(|run| {
            let mut request = run.admission(wanted.trigger.clone(), job.clone(), holder, tick);
            request.actor = self.record.actor();
            request.rights_of = OwnerRights::of_schedule(&self.record).owner().map(Into::into);
            request.readable_state = self.record.readable_state();
            admit_run(view, &request)
        });
        match admitted {
            Ok(plan) => {
                let entry =
                    ScheduleEntry::new(wanted.due_ms, wanted.origin, ScheduleOutcome::Active, tick.now_ms);
                self.add(ScheduleEntry { trigger_id: Some(wanted.trigger), job: Some(job.clone()), ..entry });
                Ok(plan.into_builder())
            }
            Err(error) if error.class == Class::BadRequest => {
                Ok(self.skip(&wanted, SkipReason::Rejected, error.text))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns why the trigger id cannot be used.
    fn conflict(&self, trigger: &TriggerId) -> Result<Option<(SkipReason, String)>, Rejection> {
        let (run, token) = (RunKey::new(trigger), RunTokenKey::new(trigger));
        if self.view.created_at(&run)?.or(self.view.created_at(&token)?).is_none() {
            return Ok(None);
        }
        let owner = match self.view.readable(&run)? {
            Some(run) => run.owned_by().map(str::to_owned),
            None => self.view.readable(&token)?.and_then(|token| token.owned_by().map(str::to_owned)),
        };
        let is_own = [self.record.user.as_deref(), self.record.created_by(), self.record.owned_by(), None]
            .contains(&owner.as_deref());
        Ok(Some(if is_own {
            (SkipReason::Duplicate, "it has a run already".to_owned())
        } else {
            (SkipReason::Rejected, format!("a run of another user has the trigger id {trigger}"))
        }))
    }

    fn skip(&mut self, wanted: &Wanted, reason: SkipReason, note: String) -> TxnBuilder {
        self.add(ScheduleEntry::skip(wanted.due_ms, wanted.origin, (reason, note), self.request.tick.now_ms));
        TxnBuilder::new()
    }

    fn add(&mut self, entry: ScheduleEntry) {
        self.entries.push(entry.clone());
        self.record.record(&self.table, entry);
    }

    /// Stores a request to cancel one active run. If its job has no owner, the scheduler ends it.
    fn cancel(&mut self) -> Result<TxnBuilder, Rejection> {
        let Some(entry) = self.record.replaceable().map(|at| &mut self.record.history[at]) else {
            return Ok(TxnBuilder::new());
        };
        let Some(id) = entry.job.clone() else { return Ok(TxnBuilder::new()) };
        let (key, job_key) = (JobCancelKey::new(&id), JobKey::new(&id));
        // The scope lacks the key if the run that was to be cancelled has just ended.
        if !self.view.knows(&key) {
            return Ok(TxnBuilder::new());
        }
        let Some(job) = self.view.get(&job_key)? else { return Ok(TxnBuilder::new()) };
        entry.outcome = ScheduleOutcome::Stopping;
        let reason = format!("replaced by a later run of schedule {}", self.name);
        store_cancel_request(self.view, &id, &job, reason, self.request.tick.now_ms)
    }
}
