//! Records the rescales of a deployment's job, and the autoscaler's advice.

use crate::deployments::draft::Draft;
use crate::record::{CurrentJob, Job, keep_last};

const DECISIONS_IN_DEPLOYMENT: usize = 10;

impl Draft<'_> {
    /// Copies the rescales of the job, and notes what is new.
    pub(super) fn observe_scaling(&mut self, current: &CurrentJob, job: &Job) {
        let (mut status, known) = (job.scaling.status.clone(), self.record.scaling.status.clone());
        let mut decisions = std::mem::replace(&mut status.decisions, known.decisions.clone());
        decisions.retain(|decision| decision.number > known.last_number());
        // A job that fails before it is healthy leaves the parallelism of the one before it.
        if decisions.is_empty()
            && !current.phase.is_healthy()
            && self.record.scaling.generation != current.generation
        {
            return;
        }
        for decision in &decisions {
            self.record.note(self.tick.now_ms, decision.is_partial, &format!("rescale: {}", decision.reason));
        }
        match status.advice.as_ref().filter(|_| status.advice != known.advice) {
            Some(advice) if advice.is_limit => self.warn(&format!("autoscaler: {}", advice.text)),
            Some(advice) => self.info(&format!("the autoscaler recommends: {}", advice.text)),
            None => {}
        }
        status.decisions.extend(decisions);
        keep_last(&mut status.decisions, DECISIONS_IN_DEPLOYMENT);
        if job.state.is_terminal() {
            (status.is_rescaling, status.advice) = (false, None);
        }
        if status != known {
            (self.record.scaling.status, self.record.scaling.generation) = (status, current.generation);
        } else if self.record.scaling.generation < self.record.scaling.reset_by {
            self.record.scaling.generation = current.generation;
        }
    }
}
