//! Keeps concurrent submissions from exceeding a limit together: the submitter's quota of waiting runs, or `run.queue.max`.

use std::time::Duration;

use flink_api::RestError;
use http::StatusCode;
use records::ownership::Actor;
use records::runs::Submission;
use server_runtime::overload::Work;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::preflight::Preflight;
use super::sharing::{Submitter, user_of};
use crate::error::ApiError;
use crate::limits::WRITE_DEADLINE;
use crate::state::AppState;
use crate::state::run_queue::Permit;

/// How long a run waits behind others with the same quota. The Python client gives up after 30 s.
const QUOTA_LOCK_WAIT: Duration = Duration::from_secs(20);

/// Returns true if a run was rejected because of one of the two limits.
pub(super) fn is_limit_reached(error: &ApiError) -> bool {
    matches!(error, ApiError::Rest(error) if error.status() == StatusCode::TOO_MANY_REQUESTS)
}

/// If a quota limits the submitter's waiting runs, waits until this dispatcher admits no other run under that quota.
pub(super) async fn lock_quota(
    app: &AppState,
    submitter: &Submitter<'_>,
    actor: &Actor,
) -> Result<Option<OwnedMutexGuard<()>>, RestError> {
    if !submitter.has_waiting_cap() {
        return Ok(None);
    }
    let lock = timeout(QUOTA_LOCK_WAIT, app.queue.lock_user(user_of(actor))).await.map_err(|_| {
        app.metrics.run("limited");
        let cause = "too many submissions are waiting to be counted against the same quota";
        app.reject(Work::Submission, &actor.name().unwrap_or("anonymous"), cause)
    })?;
    Ok(Some(lock))
}

/// Acquires a permit to add a run to the queue. If admissions in flight hold the last permits, it waits for them and counts the
/// stored runs again, because those admissions may fail.
pub(super) async fn acquire_permit<'a>(
    app: &'a AppState,
    submission: &Submission,
    preflight: &Preflight,
) -> Result<Permit<'a>, ApiError> {
    if let Some(permit) = app.queue.enter(&preflight.counted) {
        return Ok(permit);
    }
    let count_again = async {
        // One request counts at a time, so that a full queue does not flood the store with reads.
        let _recount_lock = app.queue.turn().await;
        loop {
            let counted = Preflight::read(app, submission).await?.counted;
            app.check_queue(counted.in_progress)?;
            if let Some(permit) = app.queue.enter(&counted) {
                return Ok(permit);
            }
            app.queue.returned_after(&counted).await;
        }
    };
    match timeout(WRITE_DEADLINE, count_again).await {
        Ok(permit) => permit,
        Err(_) => Err(app.queue_is_full("too many runs are being admitted").into()),
    }
}
