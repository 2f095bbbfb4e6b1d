//! Executes a request of a job's record on the Flink cluster. Each can be interrupted and repeated by the next owner.

use std::time::Duration;

use flink_rest::cluster::{ClusterError, Progress};
use records::record::SnapshotRequest;
use tokio::time::{Instant, sleep};

use crate::engine::flink::{Flink, PERIOD};

/// Nothing is processed between a stop and the next start, so the first polls are frequent.
const FIRST_POLL: Duration = Duration::from_millis(20);
/// The longest cause that a job's record keeps for a request.
const MAX_CAUSE_CHARS: usize = 1000;

async fn pause(started: Instant) {
    sleep((started.elapsed() / 10).clamp(FIRST_POLL, PERIOD)).await;
}

fn short(cause: &str) -> String {
    cause.chars().take(MAX_CAUSE_CHARS).collect()
}

/// Takes a savepoint, or joins the operation that an earlier owner has triggered. Returns its path or why it failed.
pub(super) async fn savepoint(
    flink: &Flink,
    job: &str,
    request: &SnapshotRequest,
    stops: bool,
) -> Result<String, String> {
    let (trigger, started) = (request.flink_trigger(), Instant::now());
    let mut progress = if request.started { Progress::Running } else { Progress::Unknown };
    loop {
        if progress == Progress::Unknown {
            match flink.cluster.trigger_savepoint(job, &trigger, request.target.as_deref(), stops).await {
                Err(ClusterError::Refused { status, text }) if status.is_client_error() => {
                    return Err(short(&text));
                }
                Err(error) => tracing::warn!(%error, "failed to trigger a savepoint; retrying"),
                Ok(()) => {}
            }
        }
        pause(started).await;
        progress = match flink.cluster.savepoint_progress(job, &trigger).await {
            Ok(Progress::Ended(result)) => return result.map_err(|cause| short(&cause)),
            Ok(progress) => progress,
            Err(_) => Progress::Running,
        };
    }
}

/// Deletes a savepoint, and returns its path. One that does not exist counts as deleted.
pub(super) async fn dispose(flink: &Flink, path: &str) -> Result<String, String> {
    let (started, failed) = (Instant::now(), |error: ClusterError| short(&error.to_string()));
    let trigger = flink.cluster.trigger_disposal(path).await.map_err(failed)?;
    loop {
        pause(started).await;
        match flink.cluster.disposal_progress(&trigger).await.map_err(failed)? {
            Progress::Running => {}
            Progress::Ended(Err(cause)) if !cause.contains("FileNotFoundException") => {
                return Err(short(&cause));
            }
            Progress::Ended(_) => return Ok(path.to_owned()),
            _ => return Err("Flink has lost the operation".to_owned()),
        }
    }
}

/// Cancels the job until it is dropped, which the job's end causes.
pub(super) async fn cancel(flink: &Flink, job: &str) -> Result<String, String> {
    let started = Instant::now();
    loop {
        if let Err(error) = flink.cluster.cancel(job).await {
            tracing::warn!(%error, "failed to cancel the job on the Flink cluster; retrying");
        }
        pause(started).await;
        flink.hurry();
    }
}
