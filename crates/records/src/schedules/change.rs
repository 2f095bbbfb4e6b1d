//! Plans a user's request to a schedule. [`super::advance()`] admits the runs that it asks for.

use std::collections::BTreeSet;
use std::time::Duration;

use meta_client::{Kv, TypedKey as _};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cron_fields;
use super::run::{check_run, trigger_id};
use super::status::policy_fields;
use super::timetable::{MAX_COUNTED, Timetable};
use crate::jobs::check_request_id;
use crate::keys::{JobKey, PinKey, ScheduleKey};
use crate::names::TriggerId;
use crate::ownership::{Actor, Owned as _};
use crate::plan::{Failure, Plan, TxnBuilder, commit};
use crate::record::{
    Backfill, ManualRun, Overlap, RunTemplate, Schedule, SchedulePolicy, SkipReason, TimeLimit,
};
use crate::refusal::Rejection;
use crate::runs::check_template_name;
use crate::runs::template::{Difference, between, run_fields};
use crate::scan::KeyScan;
use crate::time::rfc3339;
use crate::view::{Scope, View};

/// The most schedules in a cluster. Every dispatcher holds them in memory.
pub const MAX_SCHEDULES: usize = 20_000;
const MAX_CATCH_UP_RUNS: u32 = 100;
/// The most triggered runs that wait, and the number of idempotency keys that are kept.
const MAX_REQUESTS: usize = 10;

/// What a user asks of a schedule. Times are text, because a date is in the schedule's time zone.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ScheduleChange {
    /// Creates the schedule, or gives it these settings and this run.
    Apply(SchedulePolicy, Box<RunTemplate>),
    /// Stops the clock from starting runs, and withdraws the backfill and the triggered runs that wait.
    Pause,
    /// Ends a pause, and skips its due times.
    Resume,
    /// Asks for one run, whose due time is this one or the present.
    Trigger(Option<String>),
    /// Asks for a run for each past due time from the first to the second.
    Backfill(String, String),
    /// Deletes the record. Its active runs go on.
    Delete,
}

/// A user's request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ScheduleRequest {
    /// The schedule's name.
    pub name: String,
    /// What to do.
    pub change: ScheduleChange,
    /// The idempotency key of a trigger or a backfill.
    pub id: String,
    /// Who asks.
    pub actor: Actor,
    /// The wall-clock time.
    pub now_ms: u64,
    /// For an apply, the directories of the run's savepoint, which the caller has authorized. Defaults to none.
    #[doc(hidden)]
    pub readable_state: Option<BTreeSet<String>>,
}

impl ScheduleRequest {
    /// Creates a request from its fields.
    pub fn new(name: String, change: ScheduleChange, id: String, actor: Actor, now_ms: u64) -> Self {
        Self { name, change, id, actor, now_ms, readable_state: None }
    }
}

/// What a request to a schedule has changed, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ScheduleChanged {
    /// The fields that differ from those before.
    pub differences: Vec<Difference>,
    /// The next due time, in milliseconds since the Unix epoch. Null if the schedule is paused or deleted.
    pub next_due: Option<u64>,
    /// For a trigger, the trigger id of its run.
    pub trigger_id: Option<TriggerId>,
    /// For a backfill, the number of its due times.
    pub due_times: Option<u64>,
    /// Parts of the request that have no effect, or are probably mistakes.
    pub warnings: Vec<String>,
    /// In a dry run, what would keep the job from starting on this cluster. Absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// With `plan`, the trigger id of the run that checks the job. It finishes or fails with the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<TriggerId>,
}

/// Validates a schedule's name.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    check_template_name("schedule", name)
}

impl SchedulePolicy {
    /// Checks the limits of the catch-up settings.
    pub fn check_catch_up(&self) -> Result<(), Rejection> {
        let (window, runs) = (self.catch_up_window, self.catch_up_runs);
        if !(TimeLimit::from(Duration::from_secs(10))..=Duration::from_secs(365 * 86_400).into())
            .contains(&window)
        {
            return Err(Rejection::bad_request(format!(
                "catch-up-window: expected 10s to 365d, found {window}"
            )));
        }
        if !(1..=MAX_CATCH_UP_RUNS).contains(&runs) {
            return Err(Rejection::bad_request(format!(
                "catch-up-runs: expected 1 to {MAX_CATCH_UP_RUNS}, found {runs}"
            )));
        }
        Ok(())
    }
}

/// Selects the input of [`change`], given the schedule's record as it was just read.
pub fn change_scope(request: &ScheduleRequest, known: Option<&Schedule>) -> Scope {
    let scope = Scope::default().and_key(&ScheduleKey::new(&request.name));
    match (&request.change, known) {
        (ScheduleChange::Apply(_, run), known) => {
            let holder = Schedule::pin_holder(&request.name);
            known
                .iter()
                .fold(run.add_packages(scope, &holder), |scope, known| known.run.add_pins(scope, &holder))
        }
        (ScheduleChange::Trigger(_), Some(known)) => {
            known.active_jobs().fold(scope, |scope, job| scope.and_key(&JobKey::new(job)))
        }
        // A damaged record does not name its packages.
        (ScheduleChange::Delete, None) => scope.and_all::<PinKey>(),
        _ => scope,
    }
}

/// Returns what [`change`] would do. The package of the run's JAR need not exist yet. Scope: [`change_scope`].
pub fn preview(view: &View, request: &ScheduleRequest) -> Result<ScheduleChanged, Rejection> {
    Ok(decide(view, request)?.1)
}

/// Returns the record that [`change`] would store. Scope: [`change_scope`].
pub fn record_after(view: &View, request: &ScheduleRequest) -> Result<Schedule, Rejection> {
    Ok(decide(view, request)?.0)
}

/// Stores a request. Scope: [`change_scope`].
pub fn change(view: &View, request: &ScheduleRequest) -> Result<Plan<ScheduleChanged>, Rejection> {
    let (key, holder) = (ScheduleKey::new(&request.name), Schedule::pin_holder(&request.name));
    if matches!(request.change, ScheduleChange::Delete) {
        return delete(view, request);
    }
    let (stored, (record, changed)) = (view.get(&key)?, decide(view, request)?);
    let mut txn = TxnBuilder::new();
    if changed.differences.iter().any(|difference| difference.field.starts_with("run.")) {
        txn = record.run.pin(view, txn, &holder, &request.name)?;
    }
    if txn.is_empty() && stored.as_ref().is_some_and(|stored| stored.value == record) {
        return Ok(Plan::already(changed));
    }
    for unit in stored.as_ref().map(|stored| stored.pinned()).unwrap_or_default().difference(&record.pinned())
    {
        txn = txn.delete(&PinKey::new(unit, &holder));
    }
    Ok(txn.if_unchanged(&key, stored.as_ref()).put(&key, &record).returning(changed))
}

fn delete(view: &View, request: &ScheduleRequest) -> Result<Plan<ScheduleChanged>, Rejection> {
    let (key, holder) = (ScheduleKey::new(&request.name), Schedule::pin_holder(&request.name));
    request.actor.check(view, &key)?;
    let pins: Vec<PinKey> = if view.is_damaged(&key)? {
        view.keys::<PinKey>()?.into_iter().filter(|pin| pin.job == holder).collect()
    } else {
        // After a lost response, the record is gone.
        let Some(stored) = view.get(&key)? else { return Ok(Plan::already(ScheduleChanged::default())) };
        stored.pinned().iter().map(|unit| PinKey::new(unit, &holder)).collect()
    };
    Ok(pins
        .iter()
        .fold(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key), TxnBuilder::delete)
        .returning(ScheduleChanged::default()))
}

/// Returns the record after the request.
fn decide(view: &View, request: &ScheduleRequest) -> Result<(Schedule, ScheduleChanged), Rejection> {
    let (name, key, now_ms) = (&request.name, ScheduleKey::new(&request.name), request.now_ms);
    check_name(name)?;
    check_request_id(&request.id)?;
    request.actor.check(view, &key)?;
    let (before, mut changed) = (view.get(&key)?.map(|stored| stored.value), ScheduleChanged::default());
    let mut record = match (before, &request.change) {
        (before, ScheduleChange::Apply(policy, run)) => {
            let (mut record, differences) = apply(view, before, request, policy, run)?;
            if let Some(directories) = &request.readable_state {
                record.set_readable_state(directories.clone());
            }
            changed.differences = differences;
            changed.warnings.extend(cron_fields::warning(&policy.cron));
            record
        }
        (Some(before), _) => before,
        (None, _) => return Err(Rejection::not_found(format!("there is no schedule {name}"))),
    };
    let earlier =
        record.requests.iter().find(|(id, _)| *id == request.id).map(|(_, trigger)| trigger.clone());
    match (&request.change, earlier) {
        (ScheduleChange::Apply(..) | ScheduleChange::Delete, _) => {}
        (ScheduleChange::Pause, _) => {
            record.withdraw();
            record.paused = true;
        }
        (ScheduleChange::Resume, _) => record.resume(now_ms)?,
        (ScheduleChange::Trigger(_), Some(trigger)) => changed.trigger_id = trigger,
        (ScheduleChange::Trigger(at), None) => {
            changed.trigger_id = Some(record.trigger(view, request, at.as_deref())?)
        }
        (ScheduleChange::Backfill(from, to), earlier) => {
            let (backfill, count) = plan_backfill(&record.timetable()?, from, to, now_ms)?;
            changed.due_times = Some(count);
            if earlier.is_none() {
                record.start_backfill(request, backfill)?;
            }
        }
    }
    changed.next_due = record.next_due();
    Ok((record, changed))
}

/// Returns the record with these settings and this run, and the fields that differ from those `before`.
fn apply(
    view: &View,
    before: Option<Schedule>,
    request: &ScheduleRequest,
    policy: &SchedulePolicy,
    run: &RunTemplate,
) -> Result<(Schedule, Vec<Difference>), Rejection> {
    let (table, now_ms) = (Timetable::parse(&policy.cron, &policy.time_zone)?, request.now_ms);
    let next_ms = table.upcoming(now_ms, 1)?.first().copied();
    policy.check_catch_up()?;
    check_run(&request.name, run, &table)?;
    let (user, restricted) = (request.actor.name().map(Into::into), request.actor.is_restricted());
    let Some(mut record) = before else {
        let mut record = Schedule {
            policy: policy.clone(),
            run: run.clone(),
            user,
            restricted,
            paused: false,
            handled_ms: 0,
            next_ms,
            manual: Vec::new(),
            sequence: 0,
            backfill: None,
            requests: Vec::new(),
            history: Vec::new(),
            failures: 0,
            missed_at_ms: None,
            obstacle: None,
            extra: request.actor.stamp(),
        };
        if record.owned_by().is_some() {
            record.set_kept_packages(Some(Default::default()));
        }
        let fields = run_fields(run).into_iter().chain(policy_fields(policy)).collect();
        return Ok((record, between(&Default::default(), &fields)));
    };
    if (&record.policy.cron, &record.policy.time_zone) != (&policy.cron, &policy.time_zone) {
        if let Ok(old) = record.timetable() {
            let why = if record.paused {
                paused()
            } else {
                (SkipReason::Changed, "the schedule got other due times".to_owned())
            };
            record.skip_until(&old, now_ms, why, now_ms);
        }
        record.next_ms = table.after(now_ms.max(record.handled_ms));
        record.continue_backfill(
            &table,
            record.backfill.as_ref().map_or(0, |rest| rest.next_ms.saturating_sub(1)),
        );
    }
    let mut differences =
        between(&record.run.stored_fields(view, &Schedule::pin_holder(&request.name))?, &run_fields(run));
    if !differences.is_empty() {
        record.run = run.clone();
        record.user = user;
        record.restricted = restricted;
        record.failures = 0;
    }
    let policy = SchedulePolicy { extra: record.policy.extra.clone(), ..policy.clone() };
    differences.extend(between(&policy_fields(&record.policy), &policy_fields(&policy)));
    record.policy = policy;
    differences.sort_by(|one, other| one.field.cmp(&other.field));
    Ok((record, differences))
}

fn paused() -> (SkipReason, String) {
    (SkipReason::Paused, "the schedule was paused".to_owned())
}

/// Returns the backfill of a range, and the number of its due times.
fn plan_backfill(table: &Timetable, from: &str, to: &str, now_ms: u64) -> Result<(Backfill, u64), Rejection> {
    let (from_ms, to_ms) = (table.parse_time("from", from)?, table.parse_end("to", to)?.min(now_ms));
    let range = format!("from {} to {}", rfc3339(from_ms), rfc3339(to_ms));
    let next_ms = table.after(from_ms.saturating_sub(1)).filter(|first| *first <= to_ms);
    let next_ms = next_ms
        .ok_or_else(|| Rejection::bad_request(format!("the schedule has no past due time {range}")))?;
    let count = table.count(next_ms, to_ms).ok_or_else(|| {
        Rejection::bad_request(format!(
            "the schedule has more than {MAX_COUNTED} due times {range}: backfill it in parts"
        ))
    })?;
    Ok((Backfill { next_ms, to_ms, extra: Default::default() }, count))
}

impl Schedule {
    /// Returns the user and the team on whose behalf it admits runs.
    pub fn actor(&self) -> Actor {
        Actor::recorded(self.user.as_ref(), self.restricted).for_team(self.team())
    }

    fn withdraw(&mut self) {
        (self.manual, self.backfill, self.obstacle) = (Vec::new(), None, None);
    }

    fn resume(&mut self, now_ms: u64) -> Result<(), Rejection> {
        let table = self.timetable()?;
        self.rewind(&table, now_ms);
        if std::mem::take(&mut self.paused) {
            self.skip_until(&table, now_ms, paused(), now_ms);
        }
        Ok(())
    }

    fn trigger(
        &mut self,
        view: &View,
        request: &ScheduleRequest,
        at: Option<&str>,
    ) -> Result<TriggerId, Rejection> {
        let (name, table) = (&request.name, self.timetable()?);
        let due_ms = at.map_or(Ok(request.now_ms), |at| table.parse_time("at", at))? / 1000 * 1000;
        // A job that the scope lacks was admitted a moment ago.
        if self.active_jobs().all(|job| view.knows(&JobKey::new(job))) {
            self.conclude(view)?;
        }
        let other = self.overlapping().or(self.manual.first().map(|waiting| &waiting.trigger));
        if let (Overlap::Skip, Some(other)) = (self.policy.overlap, other) {
            return Err(Rejection::wrong_state(format!(
                "schedule {name} has overlap skip, and its run {other} is active: wait for it, or cancel it"
            )));
        }
        if self.manual.len() >= MAX_REQUESTS {
            return Err(Rejection::wrong_state(format!(
                "schedule {name} has {MAX_REQUESTS} triggered runs that wait"
            )));
        }
        self.sequence = self.sequence.wrapping_add(1);
        let trigger = trigger_id(name, due_ms, Some(self.sequence))?;
        self.manual.push(ManualRun { due_ms, trigger: trigger.clone(), extra: Default::default() });
        self.remember(request, Some(trigger.clone()));
        Ok(trigger)
    }

    fn start_backfill(&mut self, request: &ScheduleRequest, backfill: Backfill) -> Result<(), Rejection> {
        if let Some(rest) = self.backfill.replace(backfill) {
            return Err(Rejection::wrong_state(format!(
                "schedule {} is still backfilling to {}: wait, or pause the schedule to end that backfill",
                request.name,
                rfc3339(rest.to_ms)
            )));
        }
        self.remember(request, None);
        Ok(())
    }

    fn remember(&mut self, request: &ScheduleRequest, trigger: Option<TriggerId>) {
        self.requests.push((request.id.clone(), trigger));
        self.requests.drain(..self.requests.len().saturating_sub(MAX_REQUESTS));
    }
}

/// Skips what may have run between a snapshot and its restore, unless the schedule asks to catch up.
fn mark_restored(view: &View, key: &ScheduleKey, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let stored = view.readable(key)?.filter(|stored| !stored.policy.catch_up_after_restore);
    let Some((table, stored)) = stored.and_then(|stored| Some((stored.timetable().ok()?, stored))) else {
        return Ok(Plan::already(()));
    };
    let mut record = stored.value.clone();
    record.withdraw();
    let why =
        (SkipReason::Restored, "the store was restored, and it may have run since the snapshot".to_owned());
    record.skip_until(&table, now_ms, why, now_ms);
    Ok(TxnBuilder::new()
        .when(record != stored.value, |txn| txn.if_unchanged(key, &stored).put(key, &record))
        .returning(()))
}

/// Prepares every schedule of a restored store, before dispatchers can register.
pub async fn mark_all_restored(kv: &dyn Kv, now_ms: u64) -> Result<(), Failure> {
    let mut scan = KeyScan::written_after(ScheduleKey::PREFIX, 0);
    while let Some(keys) = scan.next(kv).await? {
        for key in keys.iter().filter_map(|key| ScheduleKey::decode(key)) {
            commit(kv, &Scope::default().and_key(&key), |view| mark_restored(view, &key, now_ms)).await?;
        }
    }
    Ok(())
}
