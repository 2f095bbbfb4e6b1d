//! Handles `GET /run-async`, which lists runs. The parameters select the plain list or a filtered page.

use axum::extract::{Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use records::listing::{Kind, Order};
use rest_types::{ErrorResponse, RunRow};

use crate::api::paging::{FILTER_PARAMETERS, ListParameters, PageRequest, RunListParameters, has_parameter};
use crate::api::run_async::plain_list;
use crate::error::{ApiError, bad_request};
use crate::params::Stale;
use crate::state::AppState;

/// Lists runs.
///
/// The plain list is ordered by the percent-encoded trigger id, and all its pages are read at one revision. With
/// `state`, `label`, `submitter`, `team`, `node`, `until`, `order` or `cursor` it is a filtered list: its rows also describe the
/// job, and a page may be short or empty although a next one follows.
#[utoipa::path(get, path = "/run-async", tag = "runs", operation_id = "run_list",
    params(ListParameters, Stale, RunListParameters,
        ("after" = Option<String>, Query, description = "Start the plain list after this trigger id"),
        ("revision" = Option<i64>, Query, description = "Read the plain list at this store revision. The `Link` header sets it, so that pages are consistent")),
    responses((status = 200, description = "The runs", body = [RunRow], headers(
            ("link" = String, description = "The URL of the next page, if there is one"))),
        (status = 410, description = "The revision has been compacted; restart from the first page", body = ErrorResponse)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    if !has_parameter(&request, &FILTER_PARAMETERS) {
        return plain_list::serve(app, request).await;
    }
    if has_parameter(&request, &["after", "revision"]) {
        let text = format!(
            "after and revision cannot be combined with {}; follow the Link header to get the next page",
            FILTER_PARAMETERS.join(", ")
        );
        return Err(bad_request(text).into());
    }
    let wanted = PageRequest::parse(&request, Kind::Runs, Order::Id)?;
    let page = wanted.read(&app).await?;
    let now = now_ms();
    let rows: Vec<_> =
        page.rows.iter().filter_map(|row| RunRow::with_summary(row, &page.view, now)).collect();
    Ok(wanted.respond(&page, &rows))
}
