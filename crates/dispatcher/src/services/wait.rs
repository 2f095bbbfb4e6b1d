//! Waits, up to a deadline, for a condition on records. A watch triggers each check, with a timer as the fallback.

use std::time::Duration;

use cluster_member::watch_cache::change_after;
use records::{Rejection, Scope, View};
use tokio::time::Instant;

use crate::error::ApiError;
use crate::state::AppState;

/// The interval after which the condition is checked again without a watch event.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Evaluates `check` on the scope until it returns a value. Returns `None` at the deadline or at shutdown.
pub async fn wait_until<T>(
    app: &AppState,
    scope: Scope,
    deadline: Instant,
    check: impl Fn(&View) -> Result<Option<T>, Rejection>,
) -> Result<Option<T>, ApiError> {
    loop {
        let view = app.fresh(scope.clone()).await?;
        if let Some(found) = check(&view)? {
            return Ok(Some(found));
        }
        let now = Instant::now();
        if now >= deadline {
            return Ok(None);
        }
        let pause = POLL_INTERVAL.min(deadline - now);
        tokio::select! {
            () = app.ending.cancelled() => return Ok(None),
            _ = tokio::time::timeout(pause, change_after(&*app.kv, &scope, view.revision())) => {}
        }
    }
}
