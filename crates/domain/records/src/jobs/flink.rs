//! Records what the owner of a job on a Flink cluster observes: how main() ended, and whether the job is healthy.
//!
//! main() and the job are separate there: main() may continue, or fail, after Flink has accepted the job.

use kv_types::Revision;

use super::owner::update;
use crate::names::JobId;
use crate::plan::Plan;
use crate::record::{Exit, Job, JobKind, JobState, Problem, WaitReason};
use crate::rejection::Rejection;
use crate::view::View;

impl Job {
    /// The job's parallelism, or `None` if Flink's own `parallelism.default` applies.
    pub fn parallelism(&self) -> Option<u32> {
        (!self.uses_flinks_parallelism).then_some(self.spec.parallelism)
    }

    /// The failure of a main() that had already submitted its job to a Flink cluster. The job is not cancelled, but its
    /// run has failed.
    pub fn main_failure(&self) -> Option<&Exit> {
        self.last_failure.as_ref().filter(|_| self.kind == JobKind::SessionJob)
    }
}

/// Records that main() returned, or failed, after it submitted the job. The first failure is kept.
/// Scope: the job ([`crate::Scope::and_job`]).
pub fn main_ended(
    view: &View,
    job: &JobId,
    epoch: Revision,
    failure: Option<&Exit>,
) -> Result<Plan<()>, Rejection> {
    update(view, job, epoch, 0, |record| {
        record.is_main_pending = false;
        record.last_failure = record.last_failure.take().or_else(|| failure.cloned());
    })
}

/// Records whether Flink is restarting the job, and what the job waits for. Only a job that is RUNNING or RESTARTING
/// changes its state. Scope: the job ([`crate::Scope::and_job`]).
pub fn report_health_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    is_restarting: bool,
    waiting: Option<&WaitReason>,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    update(view, job, epoch, now_ms, |record| {
        if matches!(record.state, JobState::Running | JobState::Restarting) {
            record.state = if is_restarting { JobState::Restarting } else { JobState::Running };
        }
        record.waiting = waiting.cloned();
    })
}

/// Records the problems that the owner's samples show. Scope: the job ([`crate::Scope::and_job`]).
pub fn report_problems(
    view: &View,
    job: &JobId,
    epoch: Revision,
    problems: &[Problem],
) -> Result<Plan<()>, Rejection> {
    update(view, job, epoch, 0, |record| record.problems = problems.to_vec())
}
