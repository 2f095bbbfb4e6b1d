//! Executes a request of a job's record on the Flink cluster. Each can be interrupted and repeated by the next owner.

use std::time::Duration;

use flink_api::cluster::{ClusterError, Progress, SavepointRequest};
use records::record::{Job, SnapshotAction, SnapshotRequest};
use tokio::time::{Instant, sleep, timeout};

use crate::engine::flink::{Flink, PERIOD};

/// Nothing is processed between a stop and the next start, so the first polls are frequent.
const FIRST_POLL: Duration = Duration::from_millis(20);
/// How long a savepoint may take beyond Flink's timeout, which does not cover the end of a stopping job.
const RESULT_MARGIN: Duration = Duration::from_secs(60);

async fn pause(started: Instant) {
    sleep((started.elapsed() / 10).clamp(FIRST_POLL, PERIOD)).await;
}

/// Takes a savepoint, or joins the operation that an earlier owner has triggered. Returns its path or why it failed.
pub(super) async fn savepoint(
    flink: &Flink,
    id: &str,
    job: &Job,
    request: &SnapshotRequest,
) -> Result<String, String> {
    let limit =
        Duration::from_millis(job.tracking.backend.clone().unwrap_or_default().savepoint_timeout_ms());
    let (trigger, stops) = (request.flink_trigger(), request.action == SnapshotAction::Stop);
    let wanted = SavepointRequest {
        trigger: &trigger,
        dir: request.target.as_deref(),
        stops,
        is_native: job.has_native_savepoints(),
    };
    let result =
        timeout(limit.saturating_add(RESULT_MARGIN), until_ended(flink, id, wanted, request.started)).await;
    let path = result.unwrap_or_else(|_| {
        Err(format!("Flink reported no result within its checkpoint timeout of {} s", limit.as_secs()))
    })?;
    // Flink recovers only from checkpoints, so this one keeps the job from ever going back before the savepoint.
    if !stops && job.keeps_state() && job.snapshots.interval_ms != Some(0) {
        let result =
            timeout(limit, checkpoint(flink, id)).await.unwrap_or_else(|_| Err("it timed out".into()));
        if result.is_err() {
            // Flink's cause may quote a secret.
            tracing::warn!(
                "failed to take a checkpoint after a savepoint; the JobManager's log has the cause"
            );
        }
    }
    Ok(path)
}

pub(super) async fn checkpoint(flink: &Flink, job: &str) -> Result<(), String> {
    let (started, failed) = (Instant::now(), |error: ClusterError| error.to_string());
    let trigger = flink.cluster.trigger_checkpoint(job).await.map_err(failed)?;
    loop {
        pause(started).await;
        match flink.cluster.checkpoint_progress(job, &trigger).await.map_err(failed)? {
            Progress::Running => {}
            Progress::Ended(result) => return result.map(drop),
            _ => return Err("Flink has lost the operation".to_owned()),
        }
    }
}

async fn until_ended(
    flink: &Flink,
    job: &str,
    request: SavepointRequest<'_>,
    is_sent: bool,
) -> Result<String, String> {
    let (trigger, started) = (request.trigger, Instant::now());
    let mut progress = if is_sent { Progress::Running } else { Progress::Unknown };
    loop {
        if progress == Progress::Unknown {
            match flink.cluster.request_savepoint(job, request).await {
                Err(ClusterError::Rejected { status, text }) if status.is_client_error() => {
                    return Err(text);
                }
                Err(error) => tracing::warn!(%error, "failed to trigger a savepoint; retrying"),
                Ok(()) => {}
            }
        }
        pause(started).await;
        progress = match flink.cluster.savepoint_progress(job, trigger).await {
            Ok(Progress::Ended(result)) => return result,
            Ok(progress) => progress,
            Err(_) => Progress::Running,
        };
    }
}

/// Deletes a savepoint, and returns its path. One that does not exist counts as deleted.
pub(super) async fn dispose(flink: &Flink, path: &str) -> Result<String, String> {
    let (started, failed) = (Instant::now(), |error: ClusterError| error.to_string());
    let trigger = flink.cluster.trigger_disposal(path).await.map_err(failed)?;
    loop {
        pause(started).await;
        match flink.cluster.disposal_progress(&trigger).await.map_err(failed)? {
            Progress::Running => {}
            Progress::Ended(Err(cause)) if !cause.contains("FileNotFoundException") => {
                return Err(cause);
            }
            Progress::Ended(_) => return Ok(path.to_owned()),
            _ => return Err("Flink has lost the operation".to_owned()),
        }
    }
}

/// Cancels the job until it is dropped, which the job's end causes.
pub(super) async fn cancel(flink: &Flink, job: &str) -> ! {
    let started = Instant::now();
    loop {
        if let Err(error) = flink.cluster.cancel(job).await {
            tracing::warn!(%error, "failed to cancel the job on the Flink cluster; retrying");
        }
        pause(started).await;
        flink.hurry();
    }
}
