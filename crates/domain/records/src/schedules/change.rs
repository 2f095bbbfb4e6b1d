//! Plans a user's request to a schedule. [`super::advance()`] admits the runs that it asks for.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::{Kv, TypedKey as _};
use kv_types::LeaseId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::backfill::BackfillRequest;
use super::cron_fields;
use super::deletion::delete;
use super::run::check_run;
use super::status::policy_fields;
use super::timetable::Timetable;
use super::trigger::TriggerRequest;
use crate::jobs::check_request_id;
use crate::keys::{DeletedScheduleKey, JobKey, PinKey, ScheduleKey};
use crate::names::TriggerId;
use crate::ownership::{Actor, Owned as _};
use crate::plan::{Failure, Plan, TxnBuilder, commit};
use crate::record::{
    BackfillProgress, KeptPackages, RunOrigin, RunTemplate, Schedule, ScheduleEntry, SchedulePolicy,
    SkipReason, TimeLimit,
};
use crate::rejection::Rejection;
use crate::runs::check_template_name;
use crate::runs::template::{Difference, between, run_fields};
use crate::scan::KeyScan;
use crate::time::rfc3339;
use crate::view::{Scope, View};

/// The most schedules in a cluster. Every dispatcher holds them in memory.
pub const MAX_SCHEDULES: usize = 20_000;
const MAX_CATCH_UP_RUNS: u32 = 100;
/// The most triggered runs that wait, and the number of idempotency keys that are kept.
pub(super) const MAX_REQUESTS: usize = 10;

/// What a user asks of a schedule. Times are text, because a date is in the schedule's time zone.
#[derive(Debug, Clone)]
pub enum ScheduleChange {
    /// Creates the schedule, or gives it these settings and this run.
    Apply(SchedulePolicy, Box<RunTemplate>),
    /// Stops the clock from starting runs, and skips the rest of the backfill and the triggered runs that wait.
    Pause,
    /// Ends a pause, and skips its due times.
    Resume,
    /// Asks for one run.
    Trigger(TriggerRequest),
    /// Asks for runs of past due times.
    Backfill(BackfillRequest),
    /// Dismisses the failed due times from one date or time to another, or all.
    Dismiss(Option<(String, String)>),
    /// Deletes the record. Its active runs go on.
    Delete,
}

/// A user's request.
#[derive(Debug, Clone)]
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
    pub readable_state: Option<BTreeSet<String>>,
    /// For a deletion, the lease of what the schedule leaves. Defaults to 0, which keeps it for ever.
    pub retention: LeaseId,
}

impl ScheduleRequest {
    /// Creates a request from its fields.
    pub fn new(name: String, change: ScheduleChange, id: String, actor: Actor, now_ms: u64) -> Self {
        Self { name, change, id, actor, now_ms, readable_state: None, retention: 0 }
    }
}

/// What a request to a schedule has changed, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ScheduleChanged {
    /// The fields that differ from those before.
    pub differences: Vec<Difference>,
    /// The next due time, in milliseconds since the Unix epoch. Null if the schedule is paused or deleted.
    pub next_due: Option<u64>,
    /// For a trigger, the trigger id of its run.
    pub trigger_id: Option<TriggerId>,
    /// For a backfill, the number of due times in its range. For a dismissal, the number that it has dismissed.
    pub due_times: Option<u64>,
    /// For a backfill, what it runs. Absent if it has nothing to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backfill: Option<BackfillProgress>,
    /// For a backfill of the failed due times, the number of those that it cannot run. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_out: Option<u64>,
    /// True for the repeat of a backfill's request, if a later backfill has replaced its progress. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
    /// Parts of the request that have no effect or are probably mistakes, and the runs that it has withdrawn.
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
            let scope =
                if known.is_none() { scope.and_key(&DeletedScheduleKey::new(&request.name)) } else { scope };
            known
                .iter()
                .fold(run.add_packages(scope, &holder), |scope, known| known.run.add_pins(scope, &holder))
        }
        (
            ScheduleChange::Trigger(_) | ScheduleChange::Backfill(_) | ScheduleChange::Dismiss(_),
            Some(known),
        ) => known.active_jobs().fold(scope, |scope, job| scope.and_key(&JobKey::new(job))),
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
    for package in
        stored.as_ref().map(|stored| stored.pinned()).unwrap_or_default().difference(&record.pinned())
    {
        txn = txn.delete(&PinKey::new(package, &holder));
    }
    let remains = DeletedScheduleKey::new(&request.name);
    if stored.is_none() && view.created_at(&remains)?.is_some() {
        txn = txn.if_unchanged_since(view, &remains).delete(&remains);
    }
    Ok(txn.if_unchanged(&key, stored.as_ref()).put(&key, &record).returning(changed))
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
            let mut record = apply(view, before, request, (policy, run), &mut changed)?;
            if let Some(directories) = &request.readable_state {
                record.readable_state = directories.clone();
            }
            changed.warnings.extend(cron_fields::warning(&policy.cron));
            record
        }
        (Some(before), _) => before,
        (None, _) => return Err(Rejection::not_found(format!("there is no schedule {name}"))),
    };
    let (table, active) = (record.timetable()?, record.active_jobs().map(JobKey::new).collect::<Vec<_>>());
    // A job that the scope lacks was admitted a moment ago, or does not matter to this change.
    if !active.is_empty() && active.iter().all(|job| view.knows(job)) {
        record.conclude(view)?;
    }
    let earlier =
        record.requests.iter().find(|(id, _)| *id == request.id).map(|(_, trigger)| trigger.clone());
    match (&request.change, earlier) {
        (ScheduleChange::Apply(..) | ScheduleChange::Delete, _) => {}
        (ScheduleChange::Pause, _) => {
            changed.warnings = record.withdraw(&table, &paused(), now_ms);
            record.paused = true;
        }
        (ScheduleChange::Resume, _) => record.resume(&table, now_ms),
        (ScheduleChange::Trigger(_), Some(trigger)) => changed.trigger_id = trigger,
        (ScheduleChange::Trigger(asked), None) => {
            changed.trigger_id = Some(record.trigger(request, asked)?);
            record.remember(request, changed.trigger_id.clone());
        }
        (ScheduleChange::Backfill(asked), _) => record.backfill_once(request, asked, &mut changed)?,
        (ScheduleChange::Dismiss(range), _) => {
            let parsed = range.as_ref().map(|(from, to)| table.parse_range(from, to)).transpose()?;
            let dismissed = record.ledger.dismiss(parsed.unwrap_or((0, u64::MAX)));
            if record.ledger.failures() == 0 && (dismissed > 0 || range.is_none()) {
                record.failures = 0;
            }
            changed.due_times = Some(dismissed);
        }
    }
    record.seal();
    changed.next_due = record.next_due();
    Ok((record, changed))
}

/// Returns the record with these settings and this run, and notes the fields that differ from those `before`.
fn apply(
    view: &View,
    before: Option<Schedule>,
    request: &ScheduleRequest,
    (policy, run): (&SchedulePolicy, &RunTemplate),
    changed: &mut ScheduleChanged,
) -> Result<Schedule, Rejection> {
    let table = Timetable::parse(&policy.cron, &policy.time_zone)?;
    let next_ms = table.upcoming(request.now_ms, 1)?.first().copied();
    policy.check_catch_up()?;
    check_run(&request.name, run, &table)?;
    let Some(mut record) = before else {
        let mut record = Schedule::new(request, policy, run, next_ms);
        record.adopt(view, request)?;
        changed.warnings.extend(record.set_policy(request, policy, &table)?);
        let fields = run_fields(run).into_iter().chain(policy_fields(policy)).collect();
        changed.differences = between(&Default::default(), &fields);
        return Ok(record);
    };
    let mut differences =
        between(&record.run.stored_fields(view, &Schedule::pin_holder(&request.name))?, &run_fields(run));
    if !differences.is_empty() {
        record.run = run.clone();
        record.user = request.actor.name().map(Into::into);
        record.restricted = request.actor.is_restricted();
        record.failures = 0;
        record.outdated = record.active_jobs().cloned().collect();
    }
    let policy = SchedulePolicy { extra: record.policy.extra.clone(), ..policy.clone() };
    differences.extend(between(&policy_fields(&record.policy), &policy_fields(&policy)));
    changed.warnings.extend(record.set_policy(request, &policy, &table)?);
    differences.sort_by(|one, other| one.field.cmp(&other.field));
    changed.differences = differences;
    Ok(record)
}

fn paused() -> (SkipReason, String) {
    (SkipReason::Paused, "the schedule was paused".to_owned())
}

impl Schedule {
    fn new(
        request: &ScheduleRequest,
        policy: &SchedulePolicy,
        run: &RunTemplate,
        next_ms: Option<u64>,
    ) -> Self {
        let mut record = Self {
            policy: policy.clone(),
            run: run.clone(),
            user: request.actor.name().map(Into::into),
            restricted: request.actor.is_restricted(),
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
            stall: None,
            outdated: Vec::new(),
            last_backfill: None,
            ledger: Default::default(),
            ownership: request.actor.stamp(),
            readable_state: Default::default(),
            kept_packages: KeptPackages::of_new_record(&request.actor),
            rewound_from: Vec::new(),
            extra: Default::default(),
        };
        record.ledger.begin_era(policy);
        record
    }

    /// Returns the user and the team on whose behalf it admits runs.
    pub fn actor(&self) -> Actor {
        Actor::recorded(self.user.as_ref(), self.restricted).for_team(self.team())
    }

    /// Gives it a policy whose timetable is `table`. Returns a warning for each coming due time that this skips.
    fn set_policy(
        &mut self,
        request: &ScheduleRequest,
        policy: &SchedulePolicy,
        table: &Timetable,
    ) -> Result<Vec<String>, Rejection> {
        if (&self.policy.cron, &self.policy.time_zone) == (&policy.cron, &policy.time_zone) {
            self.policy = policy.clone();
            return Ok(Vec::new());
        }
        if self.backfill.is_some() {
            return Err(Rejection::wrong_state(format!(
                "cron and time-zone cannot change while schedule {} has a backfill: wait, or pause the schedule to end it",
                request.name
            )));
        }
        let (now_ms, mut passed) = (request.now_ms, Vec::new());
        let why = if self.paused {
            paused()
        } else {
            (SkipReason::Changed, "the schedule got other due times".to_owned())
        };
        if let Ok(old) = self.timetable() {
            self.skip_until(&old, now_ms, why.clone(), now_ms);
            let coming = self.next_ms.into_iter().flat_map(|next_ms| old.within(next_ms, u64::MAX));
            passed.extend(coming.map_while(|due| old.counterpart(due, table).filter(|due| *due <= now_ms)));
        }
        self.policy = policy.clone();
        self.ledger.begin_era(policy);
        self.next_ms = table.after(now_ms.max(self.handled_ms));
        for due in &passed {
            self.record(table, ScheduleEntry::skip(*due, RunOrigin::Clock, why.clone(), now_ms));
        }
        Ok(passed
            .into_iter()
            .map(|due| format!("a due time has moved to {}, which has passed, and is skipped", rfc3339(due)))
            .collect())
    }

    pub(super) fn resume(&mut self, table: &Timetable, now_ms: u64) {
        self.rewind(table, now_ms);
        if std::mem::take(&mut self.paused) {
            self.skip_until(table, now_ms, paused(), now_ms);
        }
    }

    pub(super) fn remember(&mut self, request: &ScheduleRequest, trigger: Option<TriggerId>) {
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
    let why =
        (SkipReason::Restored, "the store was restored, and it may have run since the snapshot".to_owned());
    record.withdraw(&table, &why, now_ms);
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
