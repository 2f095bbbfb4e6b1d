//! Selects what the watch cache holds, and reads live work on behalf of requests.

use std::collections::HashMap;
use std::sync::Arc;

use client_runtime::watch_cache::{CacheOptions, WatchCache};
use kv_client::Kv;
use kv_types::RangeRequest;
use records::audience::Audience;
use records::keys::JarKey;
use records::kinds::Process;
use records::listing::{Page, Query, page_with_live};
use records::live::{LiveWork, load_hosted};
use records::packages::needed_copies_by_node;
use records::{Scope, View};
use server_runtime::{Metrics, Readiness, Shutdown};
use tokio::sync::OwnedRwLockReadGuard;

use super::ended_jobs::CountEndedJobs;
use super::job_cache::{JobCache, JobSnapshot};
use super::reader::StoreReader;
use super::{AppState, Freshness};
use crate::error::ApiError;

/// Starts a cache of the live jobs and runs, the nodes and the packages. It omits the outcomes of package requests,
/// which accumulate like finished runs.
pub(crate) fn start_cache(
    kv: Arc<dyn Kv>,
    readiness: Readiness,
    metrics: &Metrics,
    shutdown: &Shutdown,
) -> WatchCache {
    let kept = Scope::cached_by(Process::Dispatcher).ranges().to_vec();
    let options = CacheOptions { kept, ..CacheOptions::default() };
    let selection = metrics.with(|registry| CountEndedJobs::new(LiveWork::jobs_and_runs(), registry));
    WatchCache::start_selected(kv, options, selection, readiness, shutdown)
}

impl AppState {
    /// Returns the live nodes and the jobs that have not ended, possibly with a few that have just ended.
    ///
    /// It waits for the watch cache to reach the store's current revision, so that unchanged records are not read or
    /// parsed again. If the cache lags for too long, it reads from the store.
    pub(crate) async fn live_jobs(
        &self,
        freshness: Freshness,
    ) -> Result<OwnedRwLockReadGuard<JobSnapshot>, ApiError> {
        let view = match self.cached(freshness).await? {
            Some(view) => view,
            None => LiveWork::jobs().read(&StoreReader::new(self, freshness), &[]).await?.into(),
        };
        Ok(self.last_jobs.at(view).await)
    }

    /// Like [`Self::live_jobs`], for the load of the nodes. Without the watch cache, it omits the jobs that wait for a node.
    pub(crate) async fn hosted_jobs(
        &self,
        freshness: Freshness,
    ) -> Result<OwnedRwLockReadGuard<JobSnapshot>, ApiError> {
        Ok(match self.cached(freshness).await? {
            Some(view) => self.last_jobs.at(view).await,
            None => JobCache::default().at(load_hosted(&StoreReader::new(self, freshness)).await?).await,
        })
    }

    /// Returns the nodes, the packages and the JARs: from the watch cache, unless that lags.
    pub(crate) async fn packages_and_nodes(&self, freshness: Freshness) -> Result<View, ApiError> {
        match self.cached(freshness).await? {
            Some(view) => Ok(self.restrict(view)),
            None => Ok(self.view(Scope::packages().and_all::<JarKey>(), freshness).await?),
        }
    }

    /// Returns the number of packages that each drained node waits for other nodes to copy. It counts those of all teams.
    pub(crate) async fn awaited_packages(
        &self,
        freshness: Freshness,
    ) -> Result<HashMap<String, u64>, ApiError> {
        let view = match self.cached(freshness).await? {
            Some(view) => view,
            None => {
                let unrestricted = Self { audience: Audience::Everything, ..self.clone() };
                unrestricted.view(Scope::packages(), freshness).await?
            }
        };
        let needed = needed_copies_by_node(&view)?;
        Ok(needed.into_iter().map(|(node, needed)| (node, needed.awaited.len() as u64)).collect())
    }

    /// Reads one page of a list. The live work, which may be a long queue, comes from the watch cache unless that lags.
    pub(crate) async fn list_page(&self, query: &Query, freshness: Freshness) -> Result<Page, ApiError> {
        query.check()?;
        // A stale read of the indexes could be older than the cache, and a job that has just ended would be in neither.
        let view = if freshness == Freshness::Linearizable { self.cached(freshness).await? } else { None };
        let live = match view {
            Some(view) => Some(self.last_jobs.at(view.clone()).await.indexed(&view)),
            None => None,
        };
        page_with_live(&StoreReader::new(self, freshness), query, live.as_ref()).await
    }

    /// Returns the watch cache's view, or `None` if it is not as fresh as required.
    pub(crate) async fn cached(&self, freshness: Freshness) -> Result<Option<View>, ApiError> {
        let revision = match freshness {
            Freshness::Linearizable => self.piece(RangeRequest::get("/node/")).await?.revision,
            // Accept any view that the cache has loaded.
            Freshness::Stale => 1,
        };
        Ok(self.mirror.view_at(revision).await)
    }
}
