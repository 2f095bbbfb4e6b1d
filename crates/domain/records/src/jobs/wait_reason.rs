//! Explains what a job waits for. The routine steps of a start are derived from the records, so they cost no writes.

use super::JobView;
use crate::record::{JobKind, JobState, WaitReason};

/// A dispatcher normally places a new job at once. After this time the delay is worth reporting.
const PLACEMENT_DUE_MS: u64 = 5000;

impl JobView {
    /// What the job waits for, or `None` if it is running normally or has ended. A job whose host is lost has a more
    /// specific reason: see [`super::lost_host`].
    pub fn wait_reason(&self, now_ms: u64) -> Option<String> {
        let job = &self.job;
        if job.state.is_terminal() || job.waiting.is_some() {
            return job.waiting.as_ref().map(WaitReason::message);
        }
        let Some(owner) = &self.owner else {
            return match &job.placed {
                _ if self.cancel_wished => Some("waiting for a dispatcher to cancel the job".into()),
                Some(placed) => Some(format!("waiting for node {} to claim the job", placed.node)),
                None => (now_ms.saturating_sub(job.admitted_at_ms) >= PLACEMENT_DUE_MS)
                    .then(|| "waiting for a dispatcher to place the job on a node".into()),
            };
        };
        let node = &owner.node;
        if self.cancel_wished {
            return Some(format!("waiting for node {node} to stop the job"));
        }
        let is_started = job.attempts.last().is_some_and(|last| Some(last.epoch) == self.epoch);
        match &job.kind {
            _ if job.state == JobState::Running => None,
            _ if !is_started => {
                Some(format!("waiting for node {node} to fetch the packages and start the job"))
            }
            JobKind::Application(_) | JobKind::Check(_) => {
                Some(format!("waiting for the JobManager on node {node} to start the job"))
            }
            JobKind::TaskManager(_) | JobKind::Standby(_) => {
                Some(format!("waiting for {} on node {node} to start", job.kind.process_name()))
            }
            JobKind::Process => Some(format!("waiting for main() on node {node} to create the job")),
            JobKind::SessionJob => Some("waiting for main() to submit the job".into()),
        }
    }
}
