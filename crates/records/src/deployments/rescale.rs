//! Changes the parallelism of a running application in place, if Flink's adaptive scheduler runs its job.

use meta_client::Stored;

use super::reconcile::Step;
use crate::jobs::Restart;
use crate::plan::Steps;
use crate::record::{CurrentJob, Job, JobPhase, RunTemplate};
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
        let scheduler = job.spec.configuration.get("jobmanager.scheduler");
        let is_adaptive = job.application().is_some_and(|it| !it.rescales_by_upgrade)
            && scheduler.is_some_and(|it| it.trim().eq_ignore_ascii_case("adaptive"));
        let has_run = current.phase.is_healthy() || job.snapshots().latest().is_some();
        // Flink rescales by a restart from the last checkpoint. A job without one is upgraded through a savepoint.
        let keeps_state = job.forbids(Restart::Move).is_none();
        if !is_adaptive
            || !has_run
            || !keeps_state
            || current.phase.is_stopping()
            || self.record.start.is_some()
        {
            return Ok(None);
        }
        let (desired, running) = (self.desired()?, self.record.generation(current.generation));
        let (number, parallelism) = (desired.number, desired.run.spec.parallelism);
        let is_rescale = running
            .is_some_and(|it| it.user == desired.user && is_same_but_for_parallelism(&it.run, &desired.run));
        // With an equal parallelism, the new generation is a restart.
        if !is_rescale || parallelism == job.spec.parallelism {
            return Ok(None);
        }
        (current.generation, current.phase, current.admitted_at_ms) =
            (number, JobPhase::Starting, self.tick.now_ms);
        self.update_generation(number, |generation| generation.job = Some(current.job.clone()));
        self.info(&format!(
            "generation {number}: rescaling job {} to a parallelism of {parallelism}",
            current.job
        ));
        let mut record = job.value.clone();
        record.spec.parallelism = parallelism;
        Ok(Some(self.rewrite(current, job, &record)))
    }
}

fn is_same_but_for_parallelism(one: &RunTemplate, other: &RunTemplate) -> bool {
    let [one, other] = [one, other].map(|run| {
        let mut fields = run_fields(run);
        fields.remove("run.parallelism");
        fields
    });
    one == other
}
