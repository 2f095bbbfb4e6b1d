//! Handles `GET /jobs` and `GET /jobs/overview`, which list jobs newest first.
//!
//! Without parameters they are Flink's routes and return every job. With a filter, an order or a limit they return one
//! page, whose rows have further fields.

use axum::extract::{Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::answers::JobFacts;
use futures_util::stream::try_unfold;
use records::TriggerId;
use records::listing::{AllJobs, Kind, Order, Row};
use records::ownership::Owned as _;
use rest_types::JobSummary;
use serde::Serialize;
use serde_json::{Value, json};

use crate::api::jobs::lookup::facts;
use crate::api::long_list;
use crate::api::paging::{FILTER_PARAMETERS, PageRequest, has_parameter};
use crate::error::ApiError;
use crate::flink_proxy::FlinkJobs;
use crate::params::freshness_of;
use crate::state::reader::StoreReader;
use crate::state::{AppState, Freshness};

/// The format of one of Flink's job lists.
#[derive(Clone, Copy)]
struct Format {
    path: &'static str,
    /// The field that holds the job id.
    id: &'static str,
    /// Builds a row, given the current time.
    row: fn(&JobFacts, u64) -> Value,
}

/// A row in Flink's format, with the fields that a filtered list adds.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct FilteredRow<'a> {
    #[serde(flatten)]
    flink: Value,
    request_id: &'a TriggerId,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    #[serde(flatten)]
    summary: JobSummary,
}

/// Handles `GET /jobs`, which lists the id and state of each job.
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    serve(&app, request, Format { path: "/jobs", id: "id", row: |job, _| job.id_with_status() }).await
}

/// Handles `GET /jobs/overview`, which lists a summary of each job.
pub(crate) async fn overview(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    serve(&app, request, Format { path: "/jobs/overview", id: "jid", row: JobFacts::overview }).await
}

async fn serve(app: &AppState, request: Request, format: Format) -> Result<Response, ApiError> {
    if !has_parameter(&request, &FILTER_PARAMETERS) && !has_parameter(&request, &["limit", "since"]) {
        let freshness = freshness_of(&request)?;
        return all_jobs(&app.visible_to(request.extensions()), freshness, format).await;
    }
    let wanted = PageRequest::parse(&request, Kind::Jobs, Order::Newest)?;
    let page = wanted.read(app).await?;
    let now = now_ms();
    let row = |row: &Row| {
        let job = row.job.as_ref()?;
        let (flink, summary) = ((format.row)(&facts(job), now), JobSummary::of(row, &page.view, now));
        // As a `Value`, a row has `name` once although both parts may have it.
        Some(json!(FilteredRow {
            flink,
            request_id: &row.trigger,
            created_by: job.job.created_by(),
            team: job.job.team(),
            summary
        }))
    };
    let jobs: Vec<Value> = page.rows.iter().filter_map(row).collect();
    Ok(wanted.respond(&page, &json!({ "jobs": jobs })))
}

/// Sends every job of the store, and then those that only the Flink cluster knows.
async fn all_jobs(app: &AppState, freshness: Freshness, format: Format) -> Result<Response, ApiError> {
    let cached = app.live_jobs(freshness).await?.joined()?;
    let reader = StoreReader::new(app, freshness);
    let jobs = AllJobs::find(&reader, cached).await?;
    let flink = FlinkJobs::fetch(app, format.path, format.id).await;
    let batches = try_unfold(Some((reader, jobs, flink, app.audience.clone())), move |state| async move {
        let Some((reader, mut jobs, mut flink, audience)) = state else { return Ok::<_, ApiError>(None) };
        let Some(batch) = jobs.next_batch(&reader).await? else { return Ok(Some((flink.into_rest(), None))) };
        let now = now_ms();
        // A hidden job also takes Flink's row of it out of the list.
        let rows = batch.iter().map(|job| (job, flink.replace((format.row)(&facts(job), now))));
        let rows: Vec<_> =
            rows.filter(|(job, _)| audience.shows(&job.job.value)).map(|(_, row)| row).collect();
        Ok(Some((rows, Some((reader, jobs, flink, audience)))))
    });
    long_list::send((r#"{"jobs":["#, "]}"), batches).await
}
