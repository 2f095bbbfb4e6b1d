//! Takes one step of a schedule, under the limits that apply to every submission.

use client_runtime::now_ms;
use kv_client::TypedKey as _;
use kv_types::KeyRange;
use records::deployments::Tick;
use records::keys::{RunOwnerKey, ScheduleKey};
use records::owner_rights::OwnerRights;
use records::plan::unless_stale;
use records::record::{RunCode, Schedule};
use records::schedules::{Advance, Advanced, advance, advance_scope};
use records::{Committed, Failure, JobId, Scope, View, quotas};
use server_runtime::audit::Audit;

use super::sharing::{Submitter, user_of};
use crate::error::ApiError;
use crate::state::AppState;
use crate::state::run_queue::RunCount;

/// What the cluster has room for. Concurrent steps share one reading.
pub(crate) struct Capacity {
    counted: RunCount,
    is_store_full: bool,
}

impl Capacity {
    pub(crate) async fn read(app: &AppState) -> Result<Self, ApiError> {
        let returned = app.queue.returned();
        let (_, in_progress) =
            app.view_and_count(Scope::default(), KeyRange::prefix(RunOwnerKey::PREFIX)).await?;
        let counted = RunCount { in_progress: u64::try_from(in_progress).unwrap_or(0), returned };
        Ok(Self { counted, is_store_full: app.queue.quota.check(&*app.kv).await.is_err() })
    }
}

/// Takes the next step of a schedule whose record was just read. Returns `None` if it has changed since.
pub(crate) async fn step(
    app: &AppState,
    key: &ScheduleKey,
    record: &Schedule,
    capacity: &Capacity,
) -> Result<Option<Committed<Advanced>>, ApiError> {
    let (session, actor) = (app.session()?, record.actor());
    let mut request =
        Advance::new(Tick::new(session.me, session.lease, now_ms()), JobId::from_random(rand::random()));
    let is_ahead = record.timetable().is_ok_and(|table| record.is_ahead(&table, request.tick.now_ms));
    let submitter = Submitter::new(&app.mirror.views().borrow(), &actor);
    let (mut _permit, mut _turn) = (None, None);
    if record.wants_run_at().is_some_and(|at| at <= request.tick.now_ms) {
        if submitter.has_waiting_cap() {
            _turn = Some(app.queue.lock_user(user_of(&actor)).await);
        }
        _permit = app.queue.enter(&capacity.counted);
        // The record keeps these texts, so they have no figure that changes.
        request.obstacle = if capacity.is_store_full {
            Some("the store has nearly used its quota".to_owned())
        } else if _permit.is_none() {
            Some("the limit run.queue.max is reached".to_owned())
        } else {
            let exceeded = submitter.excess_waiting(app).await?;
            exceeded
                .map(|(cap, _)| format!("{} allows {cap} waiting runs", quotas::describe(user_of(&actor))))
        };
    }
    let scope = advance_scope(key, record, &request)?;
    let planner = |view: &View| {
        let plan = unless_stale(view, (key, record), || advance(view, key, &request))?;
        // The scope has the packages only if the step may admit a run.
        let code = record.run.code(view).ok();
        Ok(plan.map(|advanced| advanced.map(|advanced| (advanced, code))))
    };
    // The watch cache has no job that has ended, and does not know the groups of the schedule's owner.
    let is_cached = record.active_jobs().next().is_none()
        && OwnerRights::of_schedule(record).missing_package(&app.mirror.views().borrow()).is_ok();
    let done = if is_cached {
        app.commit_from_cache(&scope, planner).await
    } else {
        app.commit_plan(&scope, planner).await
    };
    match done {
        Ok(Committed { result: Some((result, code)), revision, wrote }) => {
            report(app, &key.name, &result, actor.name(), code.as_ref());
            if wrote && is_ahead {
                tracing::warn!(
                    schedule = key.name,
                    "the schedule was ahead of the cluster's time; returned it to the present"
                );
            }
            Ok(Some(Committed { result, revision, wrote }))
        }
        Ok(Committed { result: None, .. }) | Err(Failure::Contended) => Ok(None),
        Err(Failure::Rejected(rejection)) => Err(rejection.into()),
        Err(Failure::Store(error)) => Err(error.into()),
    }
}

/// Logs what a step has done. `user` is the user whose rights the schedule has.
fn report(app: &AppState, schedule: &str, advanced: &Advanced, user: Option<&str>, code: Option<&RunCode>) {
    for entry in &advanced.entries {
        let due = records::time::rfc3339(entry.due);
        match (&entry.trigger_id, &entry.job, entry.reason) {
            (Some(trigger), Some(job), _) => {
                app.metrics.run("accepted");
                tracing::info!(schedule, due, %trigger, %job, "admitted a scheduled run");
                // No request admits this run, so no other audit line has its code.
                Audit::new("schedule", None, "RUN", &format!("/schedules/{schedule}"))
                    .by(entry.by.as_deref().or(user).unwrap_or_default(), "")
                    .with_code(code.map(RunCode::to_string).as_deref())
                    .allowed(&format!("run {trigger}, job {job}, due {due}"));
            }
            (.., reason) => {
                let (reason, last_due) =
                    (reason.map(|it| it.as_str()), records::time::rfc3339(entry.last_due));
                tracing::warn!(
                    schedule,
                    due,
                    last_due,
                    reason,
                    note = entry.note,
                    "skipped due times of a schedule"
                );
            }
        }
    }
}
