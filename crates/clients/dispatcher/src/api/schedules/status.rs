//! Lists and describes schedules, and previews a cron expression.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::respond;
use rest_types::{ErrorResponse, ScheduleDetails, SchedulePreview, Schedules};

use crate::error::ApiError;
use crate::params::{above_zero, actor_of, parameters_of};
use crate::services::schedules;
use crate::state::AppState;

/// The store's response holds whole records, each of up to about 60 KiB.
const MAX_PAGE: u16 = 200;

/// Lists the schedules, a page at a time.
#[utoipa::path(get, path = "/schedules", tag = "schedules", operation_id = "schedule_list",
    params(("cursor" = Option<String>, Query, description = "The `next` of the page before"),
        ("limit" = Option<u32>, Query, description = "The most schedules of the page. The default and the maximum are 200")),
    responses((status = 200, description = "One page of the schedules", body = Schedules)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let query = parameters_of(&request, &["cursor", "limit"])?;
    let limit = above_zero::<u32>(&query, "limit")?.and_then(|limit| u16::try_from(limit).ok());
    Ok(respond::ok(
        &schedules::list(&app, query.get("cursor"), limit.unwrap_or(MAX_PAGE).min(MAX_PAGE)).await?,
    ))
}

/// Describes a schedule with its recent runs and skips, and its failed due times.
#[utoipa::path(get, path = "/schedules/{name}", tag = "schedules", operation_id = "schedule_describe",
    params(("name" = String, Path, description = "The schedule's name"),
        ("from" = Option<String>, Query, description = "With `to`: also return the state of up to 1,000 due times, from this date or RFC 3339 time"),
        ("to" = Option<String>, Query, description = "The last date or time of that range, which is included")),
    responses((status = 200, description = "The schedule", body = ScheduleDetails),
        (status = 404, description = "There is no such schedule", body = ErrorResponse)))]
pub(crate) async fn describe(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["from", "to"])?;
    let range = schedules::range_of(|name| query.get(name).map(Into::into))?;
    Ok(respond::ok(&schedules::details(&app, &name, &actor_of(&request), range).await?))
}

/// Returns the next due times of a cron expression.
#[utoipa::path(get, path = "/schedule-preview", tag = "schedules", operation_id = "schedule_preview",
    params(("cron" = String, Query, description = "Five cron fields, a name such as `@daily`, or `@every 10m`"),
        ("time-zone" = Option<String>, Query, description = "An IANA time zone. The default is UTC"),
        ("from" = Option<String>, Query, description = "Return the due times after this date or RFC 3339 time. The default is the present"),
        ("count" = Option<u32>, Query, description = "The number of due times, up to 1,000. The default is 5")),
    responses((status = 200, description = "The due times", body = SchedulePreview)))]
pub(crate) async fn preview(request: Request) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["cron", "time-zone", "from", "count"])?;
    let (cron, zone) = (query.get("cron").unwrap_or_default(), query.get("time-zone").unwrap_or("UTC"));
    let count = above_zero(&query, "count")?.unwrap_or(5);
    Ok(respond::ok(&SchedulePreview::of(cron, zone, query.get("from"), count, now_ms())?))
}
