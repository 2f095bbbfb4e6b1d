//! Handles `GET /records` and the routes below it, through which `metactl` reads without access to the store.

use axum::extract::{Request, State};
use axum::response::Response;
use client_runtime::watch_cache::change_after;
use flink_api::query::Query;
use flink_api::respond;
use kv_types::Revision;
use records::export::{Export, LiveExport, parse_selection};
use records::jobs::JobIdPrefix;
use records::keys::JobKey;
use records::{Scope, live, mod_revision};
use rest_types::{MatchingJobIds, RecordChanges};

use crate::error::{ApiError, bad_request};
use crate::limits::LONGEST_WAIT;
use crate::params::{actor_of, number_of, parameters_of, wait_of};
use crate::state::reader::StoreReader;
use crate::state::{AppState, Freshness};

/// Reads the stored records of runs, jobs, packages and nodes.
///
/// The read is linearizable, and all records are from one revision. Only users who may change a run get its arguments and its
/// configuration.
#[utoipa::path(get, path = "/records", tag = "about", operation_id = "records",
    params(("select" = String, Query, description = "Up to 16 keys and prefixes, separated by commas; a prefix ends with a slash")),
    responses((status = 200, description = "The records", body = Export)))]
pub(crate) async fn read(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let scope = scope_of(&parameters_of(&request, &["select"])?)?;
    let (view, actor) = (app.fresh(scope).await?, actor_of(&request));
    Ok(respond::ok(&Export::of(&view, |owner| app.may_see_inputs(&actor, owner))))
}

/// Reads the stored records of live work.
///
/// The response has the jobs that have not ended, the runs in progress with their jobs, the owners, the cancel requests
/// and the nodes. Its cost does not grow with the number of finished runs.
#[utoipa::path(get, path = "/records/live", tag = "about", operation_id = "live_records",
    params(("select" = Option<String>, Query, description = "Further keys and prefixes, as for /records")),
    responses((status = 200, description = "The records", body = LiveExport)))]
pub(crate) async fn read_live(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let query = parameters_of(&request, &["select"])?;
    let extra = if query.get("select").is_some() { scope_of(&query)? } else { Scope::default() };
    let reader = StoreReader::new(&app, Freshness::Linearizable);
    let view = app.restrict(live::load(&reader, extra).await?);
    Ok(respond::ok(&LiveExport::of(&view, live::totals(&reader).await?)))
}

/// Waits until a selected record changes.
#[utoipa::path(get, path = "/records/changes", tag = "about", operation_id = "record_changes",
    params(
        ("select" = String, Query, description = "Keys and prefixes, as for /records"),
        ("after" = Option<i64>, Query, description = "The revision that /records returned; 0 by default"),
        ("wait" = Option<String>, Query, description = "How long to wait, such as 10s; the default and maximum is 5m")),
    responses((status = 200, description = "Whether to read the records again", body = RecordChanges)))]
pub(crate) async fn changes(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["select", "after", "wait"])?;
    let wait = wait_of(&query)?.unwrap_or(LONGEST_WAIT);
    let after = number_of::<Revision>(&query, "after", "a revision")?;
    let after = Some(after.unwrap_or(0))
        .filter(|after| (0..Revision::MAX).contains(after))
        .ok_or_else(|| bad_request("after: expected a revision"))?;
    let scope = scope_of(&query)?;
    let changed = tokio::select! {
        () = app.ending.cancelled() => true,
        waited = tokio::time::timeout(wait, change_after(&*app.kv, &scope, after)) => waited.is_ok(),
    };
    Ok(respond::ok(&RecordChanges::from(changed)))
}

/// Finds jobs by a prefix of their id.
#[utoipa::path(get, path = "/records/job-ids", tag = "about", operation_id = "job_ids",
    params(("prefix" = String, Query, description = "The first 1 to 32 hexadecimal digits of a job id")),
    responses((status = 200, description = "The matching ids; empty if there is none", body = MatchingJobIds)))]
pub(crate) async fn job_ids(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let prefix: JobIdPrefix =
        parameters_of(&request, &["prefix"])?.get("prefix").unwrap_or_default().parse()?;
    let mut ids = prefix.find(&*app.kv).await?;
    if app.audience.is_limited() {
        let view =
            app.fresh(ids.iter().fold(Scope::default(), |scope, id| scope.and_key(&JobKey::new(id)))).await?;
        ids.retain(|id| mod_revision(&view, &JobKey::new(id)) > 0);
    }
    Ok(respond::ok(&MatchingJobIds::from(ids)))
}

fn scope_of(query: &Query) -> Result<Scope, ApiError> {
    Ok(parse_selection(query.get("select").unwrap_or_default())?)
}
