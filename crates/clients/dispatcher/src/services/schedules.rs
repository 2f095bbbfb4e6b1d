//! Reads schedules for the REST API and the console.

use client_runtime::now_ms;
use kv_client::{Stored, TypedKey as _};
use kv_types::{KeyRange, RangeRequest};
use records::deployments::run_fields;
use records::keys::ScheduleKey;
use records::nodes::failing::SCHEDULES;
use records::ownership::{Actor, Owned as _};
use records::record::Schedule;
use records::schedules::check_name;
use records::{Rejection, Scope};
use rest_types::{ScheduleDetails, ScheduleRow, Schedules};

use super::scripts;
use crate::error::{ApiError, bad_request};
use crate::state::AppState;

const CURSOR_PREFIX: &str = "after.";

pub(crate) fn no_schedule(name: &str) -> ApiError {
    Rejection::not_found(format!("there is no schedule {name}")).into()
}

/// Reads the parameters `from` and `to`, which come together or not at all.
pub(crate) fn range_of(get: impl Fn(&str) -> Option<String>) -> Result<Option<(String, String)>, ApiError> {
    match (get("from"), get("to")) {
        (Some(from), Some(to)) => Ok(Some((from, to))),
        (None, None) => Ok(None),
        _ => Err(bad_request("a range needs both from and to").into()),
    }
}

/// Reads a schedule's record, linearizably.
pub(crate) async fn read(app: &AppState, name: &str) -> Result<Option<Schedule>, ApiError> {
    check_name(name)?;
    let key = ScheduleKey { name: name.into() };
    Ok(app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.map(|stored| stored.value))
}

/// Reads one page of the schedules.
pub(crate) async fn list(app: &AppState, cursor: Option<&str>, limit: u16) -> Result<Schedules, ApiError> {
    let mut range = KeyRange::prefix(ScheduleKey::PREFIX);
    if let Some(cursor) = cursor.filter(|cursor| !cursor.is_empty()) {
        let name = cursor
            .strip_prefix(CURSOR_PREFIX)
            .ok_or_else(|| bad_request("cursor: expected the value of next in an earlier page"))?;
        range.key = format!("{}\0", ScheduleKey { name: name.into() }.encode()).into();
    }
    let (mut list, now_ms, limit) = (Schedules::default(), now_ms(), usize::from(limit));
    // A full page is read past the hidden schedules, so that its cursor does not name one.
    loop {
        let request = RangeRequest { range: range.clone(), limit: limit as i64, ..RangeRequest::default() };
        let page = app.piece(request).await?.value;
        for (at, kv) in page.kvs.iter().enumerate().filter(|(_, kv)| !app.audience.hides_value(kv)) {
            let Some(ScheduleKey { name }) = std::str::from_utf8(&kv.key).ok().and_then(ScheduleKey::decode)
            else {
                continue;
            };
            match Stored::<Schedule>::read(kv) {
                Ok(record) => {
                    let mut row = ScheduleRow::new(&name, &record, now_ms);
                    explain_wait(app, &mut row, &record);
                    list.schedules.push(row);
                }
                Err(_) => list.unreadable.push(name.clone()),
            }
            if list.schedules.len() + list.unreadable.len() == limit {
                list.next = (page.more || at + 1 < page.kvs.len()).then(|| format!("{CURSOR_PREFIX}{name}"));
                return Ok(list);
            }
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        range.key = [&last.key[..], b"\0"].concat().into();
    }
    Ok(list)
}

/// Names the reconciler that keeps a schedule from admitting its runs.
fn explain_wait(app: &AppState, row: &mut ScheduleRow, record: &Schedule) {
    if record.wants_run_at().is_some_and(|at| at <= now_ms()) {
        row.waiting = app.failing_reconcilers().explain(row.waiting.take(), &[SCHEDULES]);
    }
}

/// Describes a schedule, with its run only if the actor may see that, and with the due times of `range`.
pub(crate) async fn details(
    app: &AppState,
    name: &str,
    actor: &Actor,
    range: Option<(String, String)>,
) -> Result<ScheduleDetails, ApiError> {
    let record = read(app, name).await?.ok_or_else(|| no_schedule(name))?;
    let mut details = ScheduleDetails::new(name, &record, now_ms());
    explain_wait(app, &mut details.row, &record);
    details.due_times = range.map(|(from, to)| record.due_times(&from, &to, now_ms())).transpose()?;
    if app.may_see_inputs(actor, record.owned_by()) {
        details.run = run_fields(&record.run);
        let script = scripts::shown(app, &record.run.spec).await;
        (details.script, details.script_error) =
            (script.clone().and_then(Result::ok), script.and_then(Result::err));
    }
    Ok(details)
}
