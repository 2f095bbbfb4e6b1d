//! Plans the next step of one schedule: it records the jobs that have ended, and admits or skips one due time.

use super::run::{self, trigger_id};
use super::timetable::Timetable;
use crate::jobs::store_cancel_request;
use crate::keys::{JobCancelKey, JobKey, NodeKey, RunKey, RunOwnerKey, RunTokenKey, ScheduleKey};
use crate::names::{JobId, TriggerId};
use crate::owner_rights::OwnerRights;
use crate::ownership::Owned as _;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Mark, Overlap, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SkipReason};
use crate::rejection::{Class, Rejection};
use crate::runs::admit_run;
use crate::runs::template::Tick;
use crate::view::{Scope, View};

/// The most active runs of a schedule. One transaction reads all their jobs.
const MAX_ACTIVE: usize = 50;
/// A backfill leaves the other runs to the clock.
pub(super) const MAX_ACTIVE_IN_BACKFILL: u32 = 40;
/// The active runs of a backfill under `allow`, unless it states a limit.
const DEFAULT_ACTIVE_IN_BACKFILL: u32 = 10;
/// The interval at which an obstacle is checked again.
const RECHECK_MS: u64 = 1_000;

/// The inputs of a step besides the view.
#[derive(Debug, Clone)]
pub struct Advance {
    /// The dispatcher and its time.
    pub tick: Tick,
    /// A random id for the job that the step may admit.
    pub job: JobId,
    /// Why the cluster admits no run of this schedule now. Defaults to `None`.
    pub obstacle: Option<String>,
}

impl Advance {
    /// Creates the inputs, without an obstacle.
    pub fn new(tick: Tick, job: JobId) -> Self {
        Self { tick, job, obstacle: None }
    }
}

/// The result of a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advanced {
    /// The run and the skips that the step has recorded.
    pub entries: Vec<ScheduleEntry>,
    /// When another step is due even if neither the schedule nor one of its jobs changes.
    pub due_ms: Option<u64>,
}

/// A run that is asked for.
struct Wanted {
    /// Where it waits. A run that replaces a stalled one waits with those by hand.
    queue: RunOrigin,
    origin: RunOrigin,
    due_ms: u64,
    trigger: TriggerId,
    by: Option<String>,
    is_extra: bool,
    rerun: bool,
}

impl Wanted {
    fn new(origin: RunOrigin, due_ms: u64, trigger: TriggerId) -> Self {
        Self { queue: origin, origin, due_ms, trigger, by: None, is_extra: false, rerun: false }
    }
}

impl Schedule {
    /// Returns the first run of each queue, in the order in which they are admitted.
    fn wanted(&self, name: &str, now_ms: u64) -> Result<Vec<Wanted>, Rejection> {
        let mut wanted = Vec::from_iter(self.manual.first().map(|run| Wanted {
            origin: run.origin.unwrap_or(RunOrigin::Manual),
            by: run.by.clone(),
            is_extra: run.is_extra,
            rerun: run.rerun,
            ..Wanted::new(RunOrigin::Manual, run.due_ms, run.trigger.clone())
        }));
        if let Some(due_ms) = self.next_due().filter(|due_ms| *due_ms <= now_ms) {
            wanted.push(Wanted::new(RunOrigin::Clock, due_ms, trigger_id(name, due_ms, None)?));
        }
        if let Some(rest) = &self.backfill {
            // An earlier run may still have the due time's own trigger id.
            let mark = self.ledger.mark_of(&self.ledger.tables(), rest.next_ms);
            let trigger = match mark {
                Some(Mark::Failed | Mark::Dismissed | Mark::Canceled) => {
                    self.numbered_id(name, rest.next_ms)?
                }
                Some(mark) if rest.rerun && (!mark.is_skip() || mark.is_uncertain()) => {
                    self.numbered_id(name, rest.next_ms)?
                }
                _ => trigger_id(name, rest.next_ms, None)?,
            };
            let first = Wanted::new(RunOrigin::Backfill, rest.next_ms, trigger);
            wanted.push(Wanted { by: rest.by.clone(), rerun: rest.rerun, ..first });
        }
        Ok(wanted)
    }

    /// Returns the first job that `replace` has yet to cancel.
    fn replaceable(&self) -> Option<&JobId> {
        let entry = self
            .history
            .iter()
            .find(|it| it.outcome == ScheduleOutcome::Active && it.origin != RunOrigin::Backfill);
        entry?.job.as_ref()
    }

    /// Returns the first active run that makes `skip` skip. A due time waits for a backfill's run instead.
    pub(super) fn overlapping(&self) -> Option<&TriggerId> {
        let entry =
            self.history.iter().find(|it| it.active_job().is_some() && it.origin != RunOrigin::Backfill);
        entry?.trigger_id.as_ref()
    }

    pub(super) fn has_capacity(&self, origin: RunOrigin) -> bool {
        let (active, of_backfill) = (self.active_jobs().count(), self.active_of_backfill());
        let stated = self.backfill.as_ref().and_then(|rest| rest.max_active);
        let has_room = |default| of_backfill < stated.unwrap_or(default) as usize;
        match (self.policy.overlap, origin) {
            (Overlap::Allow, RunOrigin::Backfill) => {
                active < MAX_ACTIVE && has_room(DEFAULT_ACTIVE_IN_BACKFILL)
            }
            (Overlap::Allow, _) => active < MAX_ACTIVE,
            (_, RunOrigin::Backfill) => active == of_backfill && has_room(1),
            _ => active == 0,
        }
    }
}

/// Selects the input of [`advance`], given the schedule's record as it was just read.
pub fn advance_scope(key: &ScheduleKey, record: &Schedule, request: &Advance) -> Result<Scope, Rejection> {
    let mut scope = Scope::default().and_key(key);
    scope = record.active_jobs().fold(scope, |scope, job| scope.and_key(&JobKey::new(job)));
    let wanted = record.wanted(&key.name, request.tick.now_ms)?;
    if let Some(job) = record.job_to_replace().or(record.replaceable().filter(|_| !wanted.is_empty())) {
        scope = scope.and_key(&JobCancelKey::new(job));
    }
    if wanted.is_empty() {
        return Ok(scope);
    }
    for Wanted { trigger, .. } in &wanted {
        scope = scope
            .and_key(&RunKey::new(trigger))
            .and_key(&RunOwnerKey::new(trigger))
            .and_key(&RunTokenKey::new(trigger));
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
    step.record.rewind(&step.table, request.tick.now_ms);
    step.limit_catch_up(&stored);
    // After a catch-up the first due time is another, which the scope lacks.
    let txn = if step.entries.is_empty() { step.start()? } else { TxnBuilder::new() };
    step.record.seal();
    let Step { record, table, entries, .. } = step;
    let now_ms = request.tick.now_ms;
    let due_ms = match record.next_due() {
        _ if record.obstacle.is_some() => Some(now_ms + RECHECK_MS),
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
        if let Some(job) = self.record.job_to_replace().cloned() {
            return self.replace_stalled(&job);
        }
        let tables = self.record.ledger.tables();
        for (turn, wanted) in self.record.wanted(self.name, self.request.tick.now_ms)?.into_iter().enumerate()
        {
            // The scope lacks a trigger id that the end of a run has just changed.
            if !self.view.knows(&RunKey::new(&wanted.trigger)) {
                break;
            }
            if !wanted.is_extra && self.record.has_active_run(&tables, wanted.due_ms) {
                if wanted.queue == RunOrigin::Clock {
                    return Ok(self.skip(&wanted, SkipReason::Duplicate, "it has a run already".to_owned()));
                }
                // The end of that run decides whether this one is needed.
                continue;
            }
            if !wanted.is_extra
                && !wanted.rerun
                && self.record.ledger.mark_of(&tables, wanted.due_ms) == Some(Mark::Finished)
            {
                if wanted.origin == RunOrigin::Backfill {
                    self.record.count_backfilled();
                }
                return Ok(self.skip(&wanted, SkipReason::Duplicate, "it has succeeded already".to_owned()));
            }
            // A backfill of several runs at once would otherwise keep the others waiting until its end.
            let must_yield = wanted.queue == RunOrigin::Backfill && turn > 0;
            if !must_yield && self.record.has_capacity(wanted.queue) {
                return self.admit(wanted);
            }
            match (self.record.policy.overlap, wanted.queue, self.record.overlapping()) {
                (Overlap::Skip, RunOrigin::Clock, Some(other)) => {
                    let note = format!("run {other} was active");
                    return Ok(self.skip(&wanted, SkipReason::Overlap, note));
                }
                (Overlap::Replace, RunOrigin::Clock | RunOrigin::Manual, _) => {
                    // A due time that has its run already replaces nothing.
                    return match self.conflict(&wanted.trigger)? {
                        Some((reason, note)) => Ok(self.skip(&wanted, reason, note)),
                        None => {
                            let Some(job) = self.record.replaceable().cloned() else { break };
                            let reason = format!("replaced by a later run of schedule {}", self.name);
                            Ok(self.cancel(&job, reason)?.map_or_else(TxnBuilder::new, |(txn, _)| txn))
                        }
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
            let note = format!("package {} was removed by force: apply the schedule again", package.id);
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
            request.submission.actor = self.record.actor();
            request.managed.rights_of = OwnerRights::of_schedule(&self.record).owner().map(Into::into);
            request.readable_state = self.record.readable_state.clone();
            request.started_by.clone_from(&wanted.by);
            admit_run(view, &request)
        });
        match admitted {
            Ok(plan) => {
                let entry =
                    ScheduleEntry::new(wanted.due_ms, wanted.origin, ScheduleOutcome::Active, tick.now_ms);
                self.add(
                    &wanted,
                    ScheduleEntry {
                        trigger_id: Some(wanted.trigger.clone()),
                        job: Some(job.clone()),
                        ..entry
                    },
                );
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
        self.add(
            wanted,
            ScheduleEntry::skip(wanted.due_ms, wanted.origin, (reason, note), self.request.tick.now_ms),
        );
        TxnBuilder::new()
    }

    /// Records the run or the skip of what was asked for, and takes that from its queue.
    fn add(&mut self, wanted: &Wanted, entry: ScheduleEntry) {
        let record = &mut self.record;
        match wanted.queue {
            RunOrigin::Clock => record.pass(&self.table, wanted.due_ms),
            RunOrigin::Manual => drop(record.manual.remove(0)),
            RunOrigin::Backfill => {
                let is_numbered =
                    record.numbered_id(self.name, wanted.due_ms).is_ok_and(|id| id == wanted.trigger);
                record.sequence = record.sequence.wrapping_add(is_numbered.into());
                record.continue_backfill(&self.table);
            }
        }
        let entry = ScheduleEntry { by: wanted.by.clone(), is_extra: wanted.is_extra, ..entry };
        self.entries.push(entry.clone());
        record.record(&self.table, entry);
    }

    /// Cancels a run that could not start with an earlier `run`, and queues its due time again.
    fn replace_stalled(&mut self, job: &JobId) -> Result<TxnBuilder, Rejection> {
        let reason = format!("it could not start, and the run of schedule {} has changed", self.name);
        let Some((txn, entry)) = self.cancel(job, reason)? else { return Ok(TxnBuilder::new()) };
        self.record.queue_again(self.name, &entry)?;
        Ok(txn)
    }

    /// Stores a request to cancel an active run, and returns its entry. If its job has no owner, the scheduler ends it.
    fn cancel(
        &mut self,
        id: &JobId,
        reason: String,
    ) -> Result<Option<(TxnBuilder, ScheduleEntry)>, Rejection> {
        // The scope lacks the key if this step has just chosen the job. The next step then cancels it.
        if !self.view.knows(&JobCancelKey::new(id)) {
            return Ok(None);
        }
        let entry = self.record.history.iter_mut().find(|entry| entry.job.as_ref() == Some(id));
        let Some((entry, job)) = entry.zip(self.view.get(&JobKey::new(id))?) else { return Ok(None) };
        entry.outcome = ScheduleOutcome::Stopping;
        Ok(Some((
            store_cancel_request(self.view, id, &job, reason, self.request.tick.now_ms)?,
            entry.clone(),
        )))
    }
}
