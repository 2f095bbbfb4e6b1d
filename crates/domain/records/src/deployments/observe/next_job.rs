//! Records what the job that is held back has shown of its generation.

use crate::deployments::draft::Draft;
use crate::keys::JobKey;
use crate::record::{Application, FailedOn, JobState, NextJob};
use crate::rejection::Rejection;

impl Draft<'_> {
    /// Forgets a next job that has ended. That fails its generation, unless it is a check that has
    /// passed, or the current job is already lost.
    pub(crate) fn observe_next(&mut self) -> Result<(), Rejection> {
        let Some(next) = self.record.next.clone() else { return Ok(()) };
        let job = self.view.get(&JobKey::new(&next.job))?;
        if let Some(application) = job.as_ref().and_then(|job| job.application()) {
            self.note_graph(next.clone(), application);
        }
        if job.as_ref().is_some_and(|job| !job.state.is_terminal()) {
            return Ok(());
        }
        let running = self.record.current.as_ref().filter(|current| !current.phase.is_stopping());
        match (job, running.map(|current| current.generation)) {
            (Some(job), _) if job.kind.is_check() && job.state == JobState::Finished => {
                self.info(&format!("generation {}: the check has found no obstacle", next.generation));
            }
            (Some(job), Some(running)) if self.situation().wants(&next, &job) => {
                let cause = job.exit.as_ref().map_or("", |exit| &exit.text);
                let reason = format!("job {} is {}: {cause}", next.job, job.state.as_str());
                self.record.failed_on = FailedOn::after(&job);
                self.fail(next.generation, reason.trim_end().trim_end_matches(':'), Some(running));
            }
            _ => self.info(&format!("job {} has ended before it started", next.job)),
        }
        self.record.next = None;
        Ok(())
    }

    fn note_graph(&mut self, mut next: NextJob, application: &Application) {
        if application.graph_slots > 0 {
            self.record.graph_slots = Some((next.generation, application.graph_slots));
        }
        if application.needs_savepoint {
            self.record.needs_savepoint = Some(next.generation);
        }
        if !next.has_warned {
            for warning in &application.warnings {
                self.warn(&format!("generation {}: {warning}", next.generation));
            }
            next.has_warned = !application.warnings.is_empty();
            self.record.next = Some(next);
        }
    }
}
