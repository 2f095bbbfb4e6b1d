//! Reads the list of runs: a filtered page, or the matches of a search.
//!
//! The rows are jobs, because a job outlives the record of its run: a streaming job may run for months.

use std::collections::BTreeSet;

use kv_client::{Stored, TypedKey};
use kv_types::RangeRequest;
use records::keys::{JobKey, RunKey, RunTokenKey, encode_segment};
use records::listing::{Page, Query, Row};
use records::record::{Run, RunToken, TokenEnd};
use records::{JobId, Scope};

use crate::error::ApiError;
use crate::state::{AppState, Freshness};

/// Returns one page, without the ended runs that a user has deleted. The query's limit must fit into a transaction.
pub(in crate::console) async fn page(app: &AppState, query: &Query) -> Result<Page, ApiError> {
    let mut query = query.clone();
    query.filter.audience = app.audience.clone();
    without_deleted(app, app.list_page(&query, Freshness::Linearizable).await?).await
}

/// Returns the runs whose trigger id or job id starts with `start`, and whether more than the query's limit do.
pub(in crate::console) async fn by_id(
    app: &AppState,
    query: &Query,
    start: &str,
) -> Result<(Page, bool), ApiError> {
    query.check()?;
    let read = async |prefix: &str, start: &str| {
        let range = RangeRequest::prefix(format!("{prefix}{}", encode_segment(start)));
        app.piece(RangeRequest { limit: query.limit as i64 + 1, ..range }).await.map(|reply| reply.value.kvs)
    };
    let lower = start.to_ascii_lowercase();
    let (runs, tokens, jobs) = tokio::try_join!(
        read(RunKey::PREFIX, start),
        read(RunTokenKey::PREFIX, start),
        read(JobKey::PREFIX, &lower)
    )?;
    let runs = runs.iter().filter_map(|kv| Some(Stored::<Run>::read(kv).ok()?.value.job));
    let tokens = tokens.iter().filter_map(|kv| Some(Stored::<RunToken>::read(kv).ok()?.value.job));
    let jobs = jobs.iter().filter_map(|kv| Some(JobKey::decode(str::from_utf8(&kv.key).ok()?)?.job));
    // A job that has run for longer than its trigger id is reserved is found only here.
    let live = app.live_jobs(Freshness::Stale).await?;
    let active =
        live.iter().filter(|(_, job)| job.trigger.as_str().starts_with(start)).map(|(id, _)| id.clone());
    let mut seen = BTreeSet::new();
    // In the order of their keys, an exact match is never among those that are cut.
    let found: Vec<JobId> =
        runs.chain(tokens).chain(jobs).chain(active).filter(|id| seen.insert(id.clone())).collect();
    drop(live);
    let view = app.fresh(found.iter().take(query.limit).fold(Scope::nodes(), Scope::and_job)).await?;
    Ok((without_deleted(app, Page::of_view(&view, query)).await?, found.len() > query.limit))
}

async fn without_deleted(app: &AppState, mut page: Page) -> Result<Page, ApiError> {
    let has_ended = |row: &Row| row.job.as_ref().is_some_and(|job| job.state().is_terminal());
    let ended = page.rows.iter().filter(|row| has_ended(row));
    let tokens =
        app.fresh(ended.fold(Scope::default(), |scope, row| scope.and_key(&RunTokenKey::new(&row.trigger))));
    let tokens = tokens.await?;
    page.rows.retain(|row| {
        let token = has_ended(row).then(|| tokens.readable(&RunTokenKey::new(&row.trigger)).ok()?).flatten();
        !token.is_some_and(|token| token.end == TokenEnd::Deleted && token.job == row.job_id)
    });
    Ok(page)
}
