//! Reads and watches records through dispatchers, for a user who has no access to the store.

use std::time::Duration;

use kv_types::Revision;
use records::{
    JobId, Scope, View,
    export::{Export, LiveExport, selection},
    jobs::JobIdPrefix,
    keys::encode_value,
    listing::{ExportedPage, Page, Query},
};
use reqwest::Method;
use rest_types::{MatchingJobIds, RecordChanges};
use serde::de::DeserializeOwned;

use super::{Dispatchers, RECORDS, innermost_error, success};
use crate::exit::{Failure, NOT_FOUND};

impl Dispatchers {
    /// Reads a scope, linearizably and at one revision.
    pub(crate) async fn read(&self, scope: &Scope, timeout: Duration) -> Result<View, Failure> {
        let path = format!("{RECORDS}?select={}", encode_value(&selection(scope)));
        Ok(self.export::<Export>(&path, timeout).await?.into_view(scope))
    }

    /// Reads live work and the records of `extra`, at one revision.
    pub(crate) async fn read_live(&self, extra: &Scope, timeout: Duration) -> Result<View, Failure> {
        let mut path = format!("{RECORDS}/live");
        if !extra.ranges().is_empty() {
            path = format!("{path}?select={}", encode_value(&selection(extra)));
        }
        Ok(self.export::<LiveExport>(&path, timeout).await?.into_view(extra.clone()))
    }

    /// Reads the JSON body of `path`, a route under `/records`.
    pub(crate) async fn export<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let response = self.send(Method::GET, path, true, async |it| Ok(it.timeout(timeout))).await?;
        let url = response.url().to_string();
        let url = url.rsplit_once(RECORDS).map_or(url.as_str(), |(base, _)| base);
        let unsupported = || {
            Failure::unsupported(format!(
                "{url} does not serve {RECORDS}: check the URL, or pass --endpoints instead"
            ))
        };
        let response = match success(response).await {
            Err(failure) if failure.code == NOT_FOUND => return Err(unsupported()),
            response => response?,
        };
        let body = response.bytes().await;
        let body =
            body.map_err(|error| Failure::unavailable(format!("{url}: {}", innermost_error(&error))))?;
        serde_json::from_slice(&body).map_err(|_| unsupported())
    }

    /// Reads one page of a list of runs or jobs.
    pub(crate) async fn read_page(&self, query: &Query, timeout: Duration) -> Result<Page, Failure> {
        let path = format!("{RECORDS}/{}?{}", query.kind.as_str(), query.to_query_string());
        Ok(self.export::<ExportedPage>(&path, timeout).await?.into_page(query)?)
    }

    /// Returns the first ids of the jobs that have this prefix.
    pub(crate) async fn job_ids(
        &self,
        prefix: &JobIdPrefix,
        timeout: Duration,
    ) -> Result<Vec<JobId>, Failure> {
        let response =
            self.simple(Method::GET, &format!("{RECORDS}/job-ids?prefix={prefix}"), timeout).await?;
        Ok(super::parse::<MatchingJobIds>(response).await?.jobids)
    }

    /// Waits up to `wait`, in whole seconds, for a change in `scope` after `revision`. Returns whether there may be one.
    pub(crate) async fn poll(
        &self,
        scope: &Scope,
        revision: Revision,
        wait: Duration,
        timeout: Duration,
    ) -> Result<bool, Failure> {
        let (select, seconds) = (encode_value(&selection(scope)), wait.as_secs());
        let path = format!("{RECORDS}/changes?select={select}&after={revision}&wait={seconds}s");
        let response = self.simple(Method::GET, &path, wait + timeout).await?;
        Ok(super::parse::<RecordChanges>(response).await?.changed)
    }
}
