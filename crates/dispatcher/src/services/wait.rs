//! Waits, up to a deadline, for a condition on records. A watch triggers each check, with a timer as the fallback.

use std::time::Duration;

use cluster_member::watch_cache::change_after;
use records::{Refusal, Scope, View};
use tokio::time::Instant;

use crate::error::ApiError;
use crate::state::AppState;

/// Without a word from the watch it is looked again after so long.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// What `look` finds in the scope, as soon as it finds something; `None` at the deadline, and when this dispatcher stops.
pub async fn wait_until<T>(
    app: &AppState,
    scope: Scope,
    deadline: Instant,
    look: impl Fn(&View) -> Result<Option<T>, Refusal>,
) -> Result<Option<T>, ApiError> {
    loop {
        let view = app.fresh(scope.clone()).await?;
        if let Some(found) = look(&view)? {
            return Ok(Some(found));
        }
        let now = Instant::now();
        if now >= deadline {
            return Ok(None);
        }
        let pause = LOOK_EVERY.min(deadline - now);
        tokio::select! {
            () = app.ending.cancelled() => return Ok(None),
            _ = tokio::time::timeout(pause, change_after(&*app.kv, &scope, view.revision())) => {}
        }
    }
}
