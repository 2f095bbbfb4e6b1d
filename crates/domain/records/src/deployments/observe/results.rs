//! Records the results of the requests to a deployment's job: savepoints, stops and deletions of savepoints.

use crate::deployments::draft::Draft;
use crate::deployments::timers::MAX_STOP_RETRY_MS;
use crate::record::{CurrentJob, DeploymentSavepoint, JobPhase, SnapshotAction, Snapshots, keep_last};

/// Older savepoints leave the record, and keep their files.
const MAX_LISTED: usize = 50;
/// The delay after a failed stop grows by this much with each failure.
const STOP_RETRY_MS: u64 = 2_000;

impl Draft<'_> {
    /// Records the results of the job's requests that are new.
    pub(super) fn record_results(&mut self, current: &mut CurrentJob, snapshots: &Snapshots) {
        let (known, now_ms) = (current.last_result, self.tick.now_ms);
        for request in snapshots.requests.iter().filter(|it| it.number > known && !it.is_pending()) {
            current.last_result = request.number;
            let error = request.error.as_deref().unwrap_or_default();
            let savepoints = &mut self.record.savepoints;
            match (request.action, &request.savepoint) {
                // The entry goes last, so that files whose deletion failed are not forgotten.
                (SnapshotAction::Dispose, Some(path)) => savepoints.retain(|it| it.path != *path),
                (SnapshotAction::Dispose, None) => {
                    let failed = savepoints.iter_mut().filter(|it| Some(&it.path) == request.target.as_ref());
                    failed.for_each(|it| it.disposal_failed_at = Some(now_ms));
                }
                (_, Some(path)) => {
                    let (generation, manual) = (current.generation, request.id.is_some());
                    savepoints.push(DeploymentSavepoint {
                        path: path.clone(),
                        generation,
                        taken_at: request.requested_at,
                        manual,
                        disposal_failed_at: None,
                        extra: Default::default(),
                    });
                    keep_last(savepoints, MAX_LISTED);
                    self.record.savepoint_failure = None;
                    // Periodic ones would displace all other events.
                    if manual || request.action == SnapshotAction::Stop {
                        self.info(&format!("job {} has taken savepoint {path}", current.job));
                    }
                }
                (SnapshotAction::Stop, None) => {
                    self.warn(&format!("failed to stop job {} with a savepoint: {error}", current.job));
                    current.failed_stops += 1;
                    if let JobPhase::Stopping { was_healthy } = current.phase {
                        current.phase = JobPhase::active(was_healthy);
                    }
                    // After a slow failure, wait a tenth of its time before another stop takes as long.
                    let slow_ms = self.timers.now.ms_since(self.timers.since(request.requested_at)) / 10;
                    let delay_ms = slow_ms.max(STOP_RETRY_MS * u64::from(current.failed_stops));
                    self.record.retry_at_ms = now_ms + delay_ms.min(MAX_STOP_RETRY_MS);
                }
                (_, None) if request.id.is_none() => {
                    let failure = format!("a periodic savepoint failed: {error}");
                    self.warn(&failure);
                    self.record.savepoint_failure = Some(failure);
                }
                (_, None) => {}
            }
        }
    }
}
