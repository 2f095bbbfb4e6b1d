//! Changes the parallelism of a running application in place, if Flink's adaptive scheduler runs its job.

use meta_client::Stored;

use super::reconcile::Step;
use crate::jobs::Restart;
use crate::nodes;
use crate::plan::Steps;
use crate::record::{Application, Capability, CurrentJob, Deployment, Generation, Job, JobPhase};
use crate::refusal::Rejection;
use crate::runs::template::run_fields;

impl Step<'_> {
    /// Makes the job the desired generation's, if only their parallelism differs. Its owner and the reconciler of
    /// applications then act on the job's record.
    pub(super) fn rescale(
        &mut self,
        current: &mut CurrentJob,
        job: &Stored<Job>,
    ) -> Result<Option<Steps>, Rejection> {
        let is_possible = job.application().is_some_and(|application| !application.rescales_by_upgrade);
        let has_run = current.phase.is_healthy() || job.snapshots().latest().is_some();
        // Flink rescales by a restart from the last checkpoint. A job without one is upgraded through a savepoint.
        let keeps_state = job.forbids(Restart::Move).is_none();
        if !is_possible
            || !self.record.is_rescale(current)
            || !has_run
            || !keeps_state
            || current.phase.is_stopping()
            || self.record.start.is_some()
        {
            return Ok(None);
        }
        let desired = self.desired()?;
        let (number, parallelism) = (desired.number, desired.run.spec.parallelism);
        (current.generation, current.phase, current.admitted_at_ms) =
            (number, JobPhase::Starting, self.tick.now_ms);
        self.update_generation(number, |generation| generation.job = Some(current.job.clone()));
        self.info(&format!(
            "generation {number}: rescaling job {} to a parallelism of {parallelism}",
            current.job
        ));
        let mut record = job.value.clone();
        record.spec.parallelism = parallelism;
        // The owner then removes the TaskManagers that have become empty. With an earlier release, the last ones go at once.
        let releases_empty = nodes::has_capable_owner(self.view, job, Capability::AUTOSCALING)?
            && nodes::dispatcher_without(self.view, Capability::AUTOSCALING)?.is_none();
        record.set_application(job.application().map(|application| {
            let slots = application.slots_for(job.spec.parallelism).max(parallelism);
            Application { slots: if releases_empty { slots } else { 0 }, ..application }
        }));
        Ok(Some(self.rewrite(current, job, &record)))
    }
}

impl Deployment {
    /// True if the job has the adaptive scheduler and no scaled operator, and the desired generation differs only in its parallelism.
    pub(super) fn is_rescale(&self, current: &CurrentJob) -> bool {
        let (Some(running), Some(desired)) =
            (self.generation(current.generation), self.generation(self.desired))
        else {
            return false;
        };
        let rest = |generation: &Generation| {
            let mut fields = run_fields(&generation.run);
            fields.remove("run.parallelism");
            (generation.user.clone(), fields)
        };
        running.run.options.is_application()
            && running.run.spec.has_adaptive_scheduler()
            && self.scaling().parallelism.is_empty()
            && running.run.spec.parallelism != desired.run.spec.parallelism
            && rest(running) == rest(desired)
    }
}
