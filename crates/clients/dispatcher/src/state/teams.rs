//! Reads the teams, and limits the application state to what the user of one request may read.

use std::sync::Arc;

use axum::http::Extensions;
use kv_client::{Kv, KvError, TypedKey as _};
use kv_types::{RangeRequest, Revision};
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
    parsed: Mutex<Parsed>,
    /// The start of the last read which showed that the watch cache had the store's teams. Requests share that read.
    confirmed_at: tokio::sync::Mutex<Option<Instant>>,
}

/// The teams, and the view that they were parsed from.
#[derive(Default)]
struct Parsed {
    view: View,
    version: Version,
    teams: Arc<Teams>,
}

/// Identifies a state of the teams: a write raises `newest`, and a deletion without a later write lowers `count`.
#[derive(Default, Clone, Copy)]
struct Version {
    count: i64,
    newest: Revision,
}

impl Version {
    fn of(view: &View) -> Self {
        let mut version = Self::default();
        for kv in view.snapshot().scan(TeamKey::PREFIX.as_bytes()) {
            version.count += 1;
            version.newest = version.newest.max(kv.mod_revision);
        }
        version
    }

    /// True if the store has this state. Its response has only the keys that were written last.
    async fn is_stored(self, kv: &dyn Kv, freshness: Freshness) -> Result<bool, KvError> {
        let request = RangeRequest {
            keys_only: true,
            min_mod_revision: self.newest,
            serializable: freshness == Freshness::Stale,
            ..RangeRequest::prefix(TeamKey::PREFIX)
        };
        let reply = kv.range(request).await?.value;
        let newest = reply.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
        Ok(reply.count == self.count && newest == self.newest)
    }
}

impl TeamCache {
    fn at(&self, view: &View) -> Result<Arc<Teams>, Rejection> {
        let mut cached = self.parsed.lock();
        if cached.view.revision() == view.revision() {
            return Ok(cached.teams.clone());
        }
        if !view.snapshot().differences(cached.view.snapshot(), TeamKey::PREFIX.as_bytes()).is_empty() {
            cached.teams = Arc::new(Teams::of(view)?);
            cached.version = Version::of(view);
        }
        cached.view = view.clone();
        Ok(cached.teams.clone())
    }

    fn last(&self) -> (Version, Arc<Teams>) {
        let cached = self.parsed.lock();
        (cached.version, cached.teams.clone())
    }
}

impl AppState {
    /// Returns the teams of the watch cache, unless that has not loaded. Requests then cost the store nothing, and those
    /// that need no store continue while it is unavailable.
    pub(crate) fn cached_teams(&self) -> Option<Arc<Teams>> {
        let view = self.mirror.views().borrow().clone();
        view.snapshot().covers_prefix(TeamKey::PREFIX.as_bytes()).then(|| self.teams.at(&view).ok())?
    }

    /// Returns the teams of the watch cache, or else of the store, as on a replica.
    pub(crate) async fn teams(&self, freshness: Freshness) -> Result<Arc<Teams>, ApiError> {
        if let Some(teams) = self.cached_teams() {
            return Ok(teams);
        }
        let (version, teams) = self.teams.last();
        if with_deadline(version.is_stored(&*self.kv, freshness)).await? {
            return Ok(teams);
        }
        Ok(self.teams.at(&Box::pin(self.view(teams::scope(), freshness)).await?)?)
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
            let (read_at, cached) = (Instant::now(), Version::of(&self.mirror.views().borrow()));
            let is_current = cached.is_stored(&*self.kv, Freshness::Linearizable).await?;
            *confirmed_at = is_current.then_some(read_at);
            Ok(is_current)
        };
        if with_deadline(confirm).await? {
            return self.teams(Freshness::Linearizable).await;
        }
        Ok(Arc::new(Teams::of(&Box::pin(self.fresh(teams::scope())).await?)?))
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

#[cfg(test)]
mod tests {
    use kv_client::MemKv;
    use kv_types::{Op, Txn};

    use super::*;

    /// Every sequence of three changes, which includes a deletion that a creation hides.
    #[tokio::test]
    async fn a_version_is_stored_exactly_while_the_teams_are_unchanged() {
        let key = |name| format!("{}{name}", TeamKey::PREFIX);
        let changes = ["a", "b", "c"].map(|name| [Op::put(key(name), "{}"), Op::delete(key(name))]).concat();
        for number in 0..changes.len().pow(3) {
            let store = MemKv::new();
            let write = |success| store.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
            write(vec![Op::put(key("a"), "{}"), Op::put(key("b"), "{}")]);
            let mut earlier = vec![View::load(&store, teams::scope()).await.unwrap()];
            for place in 0..3 {
                write(vec![changes[number / changes.len().pow(place) % changes.len()].clone()]);
                let now = View::load(&store, teams::scope()).await.unwrap();
                for view in &earlier {
                    let is_stored =
                        Version::of(view).is_stored(&store, Freshness::Linearizable).await.unwrap();
                    assert_eq!(is_stored, view.snapshot().is_same_as(now.snapshot()), "sequence {number}");
                }
                earlier.push(now);
            }
        }
    }
}
