//! Keeps a deployment from starting a job on the state that a restored store records, which may be older than its last.

use crate::jobs::NEWEST_STATE;
use crate::keys::DeploymentKey;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Deployment, Generation, JobPhase, RESTORED, SavedState};
use crate::rejection::Rejection;
use crate::view::View;

/// Records that the store was restored from a snapshot, after which the deployment may have moved on to newer state.
/// Scope: the key.
pub fn mark_restored(view: &View, key: &DeploymentKey, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let Some(stored) = view.readable(key)?.filter(|it| it.restored_at_ms != now_ms) else {
        return Ok(Plan::already(()));
    };
    let mut record =
        Deployment { restored_at_ms: now_ms, start: None, obstacle_since_ms: 0, ..stored.value.clone() };
    record.restored_at_revision = Some((now_ms, view.revision()));
    record.job_ends = Vec::new();
    record.note(now_ms, true, "the store was restored from a backup");
    match &mut record.current {
        _ if !stored.is_stateful() => {}
        Some(current) => current.phase = JobPhase::Confirming { was_healthy: current.phase.is_healthy() },
        None => record.distrust_state(stored.stable),
    }
    Ok(TxnBuilder::new().if_unchanged(key, &stored).put(key, &record).returning(()))
}

impl Deployment {
    /// Says how the deployment goes on after a restore.
    pub fn describe_restore(&self) -> &'static str {
        let last = self.current.as_ref().map(|current| current.generation).or(self.stable);
        match self.job() {
            _ if !self.is_stateful() => "has no state",
            _ if self.has_index(last) => "continues from the newest checkpoint in its state directory",
            Some(_) => "goes on if Flink still runs its job, and is blocked otherwise",
            None => "is blocked until you name its state",
        }
    }

    /// Only the JobManager of an application keeps the deployment's index of its state, and not that of an adopted one.
    /// `last` is the generation of the last job.
    fn has_index(&self, last: Option<u32>) -> bool {
        let writes_index = |generation: &Generation| {
            generation.run.options.is_application()
                && generation.job.as_ref().is_none_or(|job| job.as_str().ends_with(&self.uid))
        };
        last.into_iter().chain([self.desired]).all(|number| self.generation(number).is_some_and(writes_index))
    }

    /// Replaces the recorded state after a restore. `last` is the generation that had the last job.
    pub(super) fn distrust_state(&mut self, last: Option<u32>) {
        let has_index = self.has_index(last);
        self.state = match &self.state {
            SavedState::Missing(_) if has_index => return,
            _ if has_index => SavedState::at(NEWEST_STATE.to_owned()),
            SavedState::At { path, .. } => SavedState::Missing(format!("{RESTORED}, which is {path}")),
            SavedState::Empty | SavedState::Missing(_) => SavedState::Missing(RESTORED.to_owned()),
        };
    }
}
