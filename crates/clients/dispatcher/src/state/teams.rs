//! Reads the teams, and limits the application state to what the user of one request may read.

use std::sync::Arc;

use axum::http::Extensions;
use kv_client::TypedKey as _;
use kv_types::{KeyValue, RangeRequest};
use parking_lot::Mutex;
use records::keys::TeamKey;
use records::ownership::Actor;
use records::record::Package;
use records::teams::{self, Teams};
use records::{PackageId, Rejection, View, private_files};
use tokio::time::Instant;

use super::{AppState, Freshness, with_deadline};
use crate::error::{ApiError, not_owner};
use crate::limits::RIGHTS_MAX_AGE;

#[derive(Default)]
pub(crate) struct TeamCache {
    /// The teams, and the view that they were parsed from.
    parsed: Mutex<(View, Arc<Teams>)>,
    /// The start of the last read which showed that the watch cache had the store's teams. Requests share that read.
    confirmed_at: tokio::sync::Mutex<Option<Instant>>,
}

impl TeamCache {
    fn at(&self, view: View) -> Result<Arc<Teams>, Rejection> {
        let mut cached = self.parsed.lock();
        if !view.snapshot().differences(cached.0.snapshot(), TeamKey::PREFIX.as_bytes()).is_empty() {
            cached.1 = Arc::new(Teams::of(&view)?);
        }
        cached.0 = view;
        Ok(cached.1.clone())
    }
}

impl AppState {
    /// Returns the teams of the watch cache, unless that has not loaded. Requests then cost the store nothing, and those
    /// that need no store continue while it is unavailable.
    pub(crate) fn cached_teams(&self) -> Option<Arc<Teams>> {
        let view = self.mirror.views().borrow().clone();
        view.snapshot().covers_prefix(TeamKey::PREFIX.as_bytes()).then(|| self.teams.at(view).ok())?
    }

    /// Returns the teams of the watch cache, or else of the store, as on a replica.
    pub(crate) async fn teams(&self, freshness: Freshness) -> Result<Arc<Teams>, ApiError> {
        match self.cached_teams() {
            Some(teams) => Ok(teams),
            None => Ok(self.teams.at(self.view(teams::scope(), freshness).await?)?),
        }
    }

    /// Returns teams that are at most [`RIGHTS_MAX_AGE`] old, even if the watch has stalled.
    pub(crate) async fn current_teams(&self) -> Result<Arc<Teams>, ApiError> {
        let requested_at = Instant::now();
        let confirm = async {
            let mut confirmed_at = self.teams.confirmed_at.lock().await;
            if confirmed_at.is_some_and(|time| requested_at.saturating_duration_since(time) < RIGHTS_MAX_AGE)
            {
                return Ok(true);
            }
            let (read_at, keys) =
                (Instant::now(), RangeRequest { keys_only: true, ..RangeRequest::prefix(TeamKey::PREFIX) });
            let stored = self.kv.range(keys).await?.value.kvs;
            let (cache, version) = (self.mirror.views().borrow().clone(), |kv: &Arc<KeyValue>| {
                (kv.key.clone(), kv.mod_revision)
            });
            let is_current =
                cache.snapshot().scan(TeamKey::PREFIX.as_bytes()).map(version).eq(stored.iter().map(version));
            *confirmed_at = is_current.then_some(read_at);
            Ok(is_current)
        };
        if with_deadline(confirm).await? {
            return self.teams(Freshness::Linearizable).await;
        }
        Ok(Arc::new(Teams::of(&self.fresh(teams::scope()).await?)?))
    }

    /// Returns the state for a request that only reads. Its views lack the records that the user may not read, so no
    /// change may be planned on them.
    pub(crate) fn visible_to(&self, request: &Extensions) -> Self {
        Self { audience: request.get::<Actor>().map(Actor::audience).unwrap_or_default(), ..self.clone() }
    }

    /// True if the actor may see the *inputs* of a run with this owner: its arguments, variables, settings and script.
    /// Without authentication, that is limited to dispatchers whose clients can run code anyway.
    pub(crate) fn may_see_inputs(&self, actor: &Actor, owner: Option<&str>) -> bool {
        match actor.name() {
            Some(_) => actor.may_change(owner),
            None => self.options.web_submit,
        }
    }

    /// Fails with 403 if the package has the files of a job that the actor may not change.
    pub(crate) fn check_package_readable(
        &self,
        actor: &Actor,
        package_id: &PackageId,
        package: &Package,
    ) -> Result<(), ApiError> {
        let cache = self.mirror.views().borrow().clone();
        private_files::check_readable(&cache, package_id, package, actor).map_err(not_owner)
    }

    /// Removes from a view what this state's user may not read.
    pub(crate) fn restrict(&self, view: View) -> View {
        if !self.audience.is_limited() {
            return view;
        }
        let cache = self.mirror.views().borrow().clone();
        self.audience.restrict(view, &cache)
    }
}
