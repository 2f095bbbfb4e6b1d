//! Reads what pages show and no REST route returns. No read grows with the number of finished runs.

pub(super) mod cluster_report;
pub(super) mod nodes;
pub(super) mod processes;
pub(super) mod run_counts;
pub(super) mod run_details;
pub(super) mod search;

use meta_types::RangeRequest;
use records::keys::JarKey;
use records::{Scope, View};

use crate::error::ApiError;
use crate::state::AppState;

/// Returns the nodes, the packages and the JARs as of now: from the watch cache, unless that lags.
pub(super) async fn packages_and_nodes(app: &AppState) -> Result<View, ApiError> {
    let revision = app.piece(RangeRequest::get("/node/")).await?.revision;
    match app.mirror.view_at(revision).await {
        Some(view) => Ok(app.restrict(view)),
        None => Ok(app.fresh(Scope::packages().and_all::<JarKey>()).await?),
    }
}
