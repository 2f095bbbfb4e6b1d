//! Handles `GET /run-async`, which lists runs with their status.
//!
//! With `limit` the list is paginated. All pages are read at one revision, so concurrent changes do not affect them.

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use flink_rest::query::Query;
use flink_rest::{RestError, respond};
use http::{HeaderValue, StatusCode, header};
use meta_client::{KvError, Stored, TypedKey};
use meta_types::{KeyRange, KeyValue, RangeRequest, Revision};
use records::TriggerId;
use records::keys::{RunKey, encode_segment, encode_value};
use records::record::{Phase, Run};
use records::time::parse_rfc3339;
use serde_json::{Value, json};

use crate::api::creator::with_creator;
use crate::api::openapi::{Refused, RunRow};
use crate::api::run_async::response::queue_status;
use crate::error::ApiError;
use crate::limits::LIST_PIECE;
use crate::params::{above_zero, parameters_of, revision_of, stale_of};
use crate::public_url::PublicUrl;
use crate::state::{AppState, Freshness};

const PARAMETERS: &[&str] = &["after", "limit", "revision", "since", "stale", "status"];

/// Lists runs.
///
/// Runs are ordered by their percent-encoded trigger id. All pages of a list are read at one revision.
#[utoipa::path(get, path = "/run-async", tag = "runs", operation_id = "run_list",
    params(("status" = Option<String>, Query, description = "Return only IN_PROGRESS or only COMPLETED runs"),
        ("since" = Option<String>, Query, description = "Return only runs accepted at or after this time: RFC 3339, or milliseconds since the Unix epoch"),
        ("limit" = Option<u64>, Query, description = "The maximum number of runs in the response. The `Link` header points to the next page"),
        ("after" = Option<String>, Query, description = "Start after this trigger id"),
        ("revision" = Option<i64>, Query, description = "Read the list at this store revision. The `Link` header sets it, so that pages are consistent"),
        ("stale" = Option<bool>, Query, description = "Allow any replica to serve the read, which may return stale data")),
    responses((status = 200, description = "The runs, by trigger id", body = [RunRow], headers(
            ("link" = String, description = "The URL of the next page, if there is one"))),
        (status = 410, description = "The revision has been compacted; restart from the first page", body = Refused)))]
pub async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let wanted = ListQuery::of(&parameters_of(&request, PARAMETERS)?)?;
    let page = wanted.page(&app).await?;
    let rows: Vec<Value> = page.runs.iter().map(|(trigger, run)| row(trigger, run)).collect();
    let mut response = respond::json(StatusCode::OK, &rows);
    let last = page.runs.last().filter(|_| page.more);
    let link = last.map(|(last, _)| wanted.next(PublicUrl::of(&request).prefix(), last, page.revision));
    if let Some(Ok(link)) = link.as_deref().map(HeaderValue::from_str) {
        response.headers_mut().insert(header::LINK, link);
    }
    Ok(response)
}

/// The parsed query of a list request.
struct ListQuery {
    is_completed: Option<bool>,
    since_ms: Option<u64>,
    limit: Option<usize>,
    after: Option<String>,
    revision: Option<Revision>,
    freshness: Freshness,
}

/// One page of runs, read at one revision.
struct Page {
    runs: Vec<(TriggerId, Run)>,
    revision: Revision,
    more: bool,
}

impl ListQuery {
    fn of(query: &Query) -> Result<Self, RestError> {
        Ok(Self {
            is_completed: status_of(query)?,
            since_ms: since_of(query)?,
            limit: above_zero(query, "limit")?,
            after: query.non_empty("after").map(str::to_owned),
            revision: revision_of(query)?,
            freshness: stale_of(query)?,
        })
    }

    fn matches(&self, run: &Run) -> bool {
        let is_completed = run.phase == Phase::Completed;
        !run.hidden
            && self.is_completed.is_none_or(|wanted| wanted == is_completed)
            && self.since_ms.is_none_or(|since| run.accepted_at_ms >= since)
    }

    /// Reads batches until it has a full page and one further run, or reaches the end.
    async fn page(&self, app: &AppState) -> Result<Page, ApiError> {
        let mut page = Page { runs: Vec::new(), revision: self.revision.unwrap_or(0), more: false };
        let limit = self.limit.unwrap_or(usize::MAX);
        let mut range = KeyRange::prefix(RunKey::PREFIX);
        if let Some(after) = &self.after {
            range.key = key_after(format!("{}{}", RunKey::PREFIX, encode_segment(after)).as_bytes());
        }
        loop {
            let batch = app.piece(self.request(range.clone(), &page)).await.map_err(revision_error)?;
            if page.revision == 0 {
                page.revision = batch.revision;
            }
            for (trigger, run) in batch.value.kvs.iter().filter_map(|kv| read(kv)) {
                if !self.matches(&run) {
                    continue;
                }
                if page.runs.len() == limit {
                    page.more = true;
                    return Ok(page);
                }
                page.runs.push((trigger, run));
            }
            match batch.value.kvs.last().filter(|_| batch.value.more) {
                Some(last) => range.key = key_after(&last.key),
                None => return Ok(page),
            }
        }
    }

    /// Builds the read of the next batch. Without filters it asks for one run more than the page needs, to detect a
    /// next page. With filters it asks for a full batch.
    fn request(&self, range: KeyRange, page: &Page) -> RangeRequest {
        let is_filtered = self.is_completed.is_some() || self.since_ms.is_some();
        let wanted =
            self.limit.filter(|_| !is_filtered).map(|limit| (limit - page.runs.len()).saturating_add(1));
        RangeRequest {
            range,
            limit: wanted.unwrap_or(LIST_PIECE).min(LIST_PIECE) as i64,
            revision: page.revision,
            // A lagging replica may not have the first batch's revision yet.
            serializable: self.freshness == Freshness::Stale && page.revision == 0,
            ..RangeRequest::default()
        }
    }

    /// Builds the `Link` header for the next page.
    fn next(&self, prefix: &str, last: &TriggerId, revision: Revision) -> String {
        let mut query = format!("revision={revision}&after={}", encode_value(last.as_str()));
        let parameters = [
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("status", self.is_completed.map(|completed| status_text(completed).to_owned())),
            ("since", self.since_ms.map(|since| since.to_string())),
        ];
        for (name, value) in parameters {
            query.extend(value.map(|value| format!("&{name}={value}")));
        }
        format!("<{prefix}/run-async?{query}>; rel=\"next\"")
    }
}

/// Returns the smallest key that sorts after `key`.
fn key_after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Decodes a run. Unreadable records are skipped; `metactl doctor` reports them.
fn read(kv: &KeyValue) -> Option<(TriggerId, Run)> {
    let key = RunKey::decode(std::str::from_utf8(&kv.key).ok()?)?;
    Some((key.trigger, Stored::<Run>::read(kv).ok()?.value))
}

fn row(trigger: &TriggerId, run: &Run) -> Value {
    with_creator(json!({ "request-id": trigger.as_str(), "status": queue_status(run).to_json() }), run)
}

fn status_text(is_completed: bool) -> &'static str {
    if is_completed { "COMPLETED" } else { "IN_PROGRESS" }
}

fn status_of(query: &Query) -> Result<Option<bool>, RestError> {
    let Some(text) = query.non_empty("status") else { return Ok(None) };
    match [true, false].into_iter().find(|completed| status_text(*completed) == text) {
        Some(completed) => Ok(Some(completed)),
        None => Err(bad(format!("status: expected IN_PROGRESS or COMPLETED, found \"{text}\""))),
    }
}

fn since_of(query: &Query) -> Result<Option<u64>, RestError> {
    let Some(text) = query.non_empty("since") else { return Ok(None) };
    match text.parse().ok().or_else(|| parse_rfc3339(text)) {
        Some(since) => Ok(Some(since)),
        None => Err(bad(format!(
            "since: expected a time such as 2026-01-31T12:00:00Z, or milliseconds since 1970, found \"{text}\""
        ))),
    }
}

fn bad(text: String) -> RestError {
    RestError::new(StatusCode::BAD_REQUEST, text)
}

/// The gRPC code with which the store rejects a future revision.
const OUT_OF_RANGE: i32 = 11;

fn revision_error(error: KvError) -> ApiError {
    match error {
        KvError::Compacted { compact_revision } => RestError::new(
            StatusCode::GONE,
            format!(
                "revisions before {compact_revision} have been compacted; restart the list from the first page"
            ),
        )
        .into(),
        KvError::Rejected { code: OUT_OF_RANGE, .. } => {
            bad("revision: the store has not reached this revision; use the one from the Link header".to_owned()).into()
        }
        error => error.into(),
    }
}
