//! Reads the teams, and limits the application state to what the user of one request may read.

use std::sync::Arc;

use axum::http::Extensions;
use meta_client::TypedKey as _;
use parking_lot::Mutex;
use records::View;
use records::keys::TeamKey;
use records::ownership::Actor;
use records::teams::{self, Teams};

use super::{AppState, Freshness};
use crate::error::ApiError;

/// The teams, and the view that they were parsed from.
#[derive(Default)]
pub(crate) struct TeamCache(Mutex<(View, Arc<Teams>)>);

impl TeamCache {
    fn at(&self, view: View) -> Option<Arc<Teams>> {
        let mut cached = self.0.lock();
        if !view.snapshot().differences(cached.0.snapshot(), TeamKey::PREFIX.as_bytes()).is_empty() {
            cached.1 = Arc::new(Teams::of(&view).ok()?);
        }
        cached.0 = view;
        Some(cached.1.clone())
    }
}

impl AppState {
    /// Returns the teams of the watch cache, unless that has not loaded. Requests then cost the store nothing, and those
    /// that need no store continue while it is unavailable.
    pub(crate) fn cached_teams(&self) -> Option<Arc<Teams>> {
        let view = self.mirror.views().borrow().clone();
        view.snapshot().covers_prefix(TeamKey::PREFIX.as_bytes()).then(|| self.teams.at(view))?
    }

    /// Returns the teams of the watch cache, or else of the store, as on a replica.
    pub(crate) async fn teams(&self, freshness: Freshness) -> Result<Arc<Teams>, ApiError> {
        match self.cached_teams() {
            Some(teams) => Ok(teams),
            None => Ok(Arc::new(Teams::of(&self.view(teams::scope(), freshness).await?)?)),
        }
    }

    /// Returns the state for a request that only reads. Its views lack the records that the user may not read, so no
    /// change may be planned on them.
    pub(crate) fn visible_to(&self, request: &Extensions) -> Self {
        Self { audience: request.get::<Actor>().map(Actor::audience).unwrap_or_default(), ..self.clone() }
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
