//! Waits, up to a deadline, for a condition on records. A watch triggers each check, with a timer as the fallback.

use std::time::Duration;

use client_runtime::watch_cache::change_after;
use kv_client::TypedKey as _;
use records::keys::RunKey;
use records::record::Phase;
use records::{JobId, Rejection, Scope, TriggerId, View};
use tokio::time::Instant;

use crate::error::ApiError;
use crate::limits::CACHED_WAIT;
use crate::state::AppState;

/// The interval after which the condition is checked again without a watch event.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Waits while the watch cache shows the run in progress, for at most [`CACHED_WAIT`]. Returns the run's job if the cache
/// had the run. This costs the store nothing, but only saves work: the caller must read the run afterwards.
pub(crate) async fn while_cached_in_progress(
    app: &AppState,
    trigger: &TriggerId,
    deadline: Instant,
) -> Option<JobId> {
    let (key, mut job) = (RunKey::new(trigger), None);
    let waiting = async {
        let mut view = app.mirror.view_after_writes().await;
        while let Some(run) = view.readable(&key).ok().flatten().filter(|run| run.phase != Phase::Completed) {
            job = Some(run.value.job);
            view = app.mirror.view_after_change(&view, key.encode().as_bytes()).await;
        }
    };
    let deadline = deadline.min(Instant::now() + CACHED_WAIT);
    let _ = app.ending.run_until_cancelled(tokio::time::timeout_at(deadline, waiting)).await;
    job
}

/// Evaluates `check` on the scope until it returns a value. Returns `None` at the deadline or at shutdown.
pub(crate) async fn wait_until<T>(
    app: &AppState,
    scope: Scope,
    deadline: Instant,
    check: impl Fn(&View) -> Result<Option<T>, Rejection>,
) -> Result<Option<T>, ApiError> {
    wait_until_watching(app, scope.clone(), &scope, deadline, check).await
}

/// Like [`wait_until`], for a condition that depends only on `watched`. Each of its ranges needs a watch stream.
pub(crate) async fn wait_until_watching<T>(
    app: &AppState,
    scope: Scope,
    watched: &Scope,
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
            _ = tokio::time::timeout(pause, change_after(&*app.kv, watched, view.revision())) => {}
        }
    }
}
