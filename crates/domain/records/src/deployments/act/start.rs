//! Executes a decision of a deployment that has no job.

use kv_client::Stored;

use super::rewrite;
use crate::deployments::decision::{Adoption, StartDecision};
use crate::deployments::draft::Draft;
use crate::keys::JobKey;
use crate::names::JobId;
use crate::ownership::{Owned as _, Transferable as _, team_owner};
use crate::plan::TxnBuilder;
use crate::record::{Activity, CurrentJob, Hold, Job, JobPhase, RestoreMode, SavedState};
use crate::rejection::Rejection;
use crate::runs::admit_run;

impl Draft<'_> {
    pub(crate) fn act_on_start(&mut self, decision: StartDecision) -> Result<TxnBuilder, Rejection> {
        let mut writes = TxnBuilder::new();
        match decision {
            StartDecision::Prepare(preparation) => self.prepare(preparation),
            StartDecision::Wait(wait) => self.wait(wait),
            StartDecision::Obstructed(obstruction) => self.note_obstruction(&obstruction, self.record.stable),
            StartDecision::Promote(id, held, from) => writes = self.promote(id, &held, from),
            StartDecision::SkipIds => self.record.sequence += 1,
            StartDecision::Admit(request) => {
                self.record.sequence += 1;
                writes = admit_run(self.view, &request)?.into_builder();
                self.note_start(request.job, self.record.next_state());
            }
            StartDecision::Adopt(id, adoption) => writes = self.adopt(id, adoption)?,
        }
        Ok(writes)
    }

    fn promote(&mut self, id: JobId, held: &Stored<Job>, from: SavedState) -> TxnBuilder {
        let mut job = held.value.clone();
        job.spec.savepoint_path =
            if let SavedState::At { path, .. } = &from { Some(path.clone()) } else { None };
        job.spec.restore_mode = job.spec.savepoint_path.is_some().then_some(RestoreMode::NoClaim);
        job.membership = Some(self.situation().membership(false));
        job.set_hold(Some(Hold::Due));
        let writes = rewrite(&id, held, &job);
        self.record.next = None;
        self.note_start(id, from);
        writes
    }

    fn adopt(&mut self, id: JobId, adoption: Adoption) -> Result<TxnBuilder, Rejection> {
        let from = self.record.next_state();
        self.record.sequence += 1;
        self.record.start = None;
        self.record.state = from.clone();
        self.record.unconfirmed.retain(|job| *job != id);
        let membership = Some(self.situation().membership(true));
        let writes = match adoption {
            Adoption::Impossible(failure) => {
                self.fail(self.record.desired, &failure.to_string(), self.record.stable);
                return Ok(TxnBuilder::new());
            }
            Adoption::WithNewRun(mut request) => {
                request.managed.membership = membership;
                admit_run(self.view, &request)?.into_builder()
            }
            Adoption::OfRun(job) => {
                let mut record = job.value.clone();
                if let Some(team) = self.record.team() {
                    record.set_owner(&team_owner(team));
                }
                record.membership = membership;
                *record.scaling = self.record.next_scaling(&self.situation().desired()?.run);
                // Its owner reads more of the settings for the job of a deployment.
                record.tracking.backend = None;
                TxnBuilder::new().if_unchanged(&JobKey::new(&id), &*job).put_job(
                    &id,
                    Some(&job.value),
                    &record,
                )
            }
        };
        self.info(&format!("generation {}: adopting job {id}", self.record.desired));
        self.make_current(id, from);
        Ok(writes)
    }

    fn note_start(&mut self, id: JobId, from: SavedState) {
        let state =
            if self.record.is_on_flink() { format!(" from {}", from.describe()) } else { String::new() };
        self.info(&format!("generation {}: starting job {id}{state}", self.record.desired));
        self.make_current(id, from);
    }

    /// Makes a job of the desired generation the current one.
    fn make_current(&mut self, id: JobId, from: SavedState) {
        let (generation, now_ms) = (self.record.desired, self.tick.now_ms);
        if let SavedState::At { path, .. } = &from {
            // The generation is about to forget an adopted job, whose state the next job may need too.
            self.record.grant(path, self.record.directories_for(&from));
        }
        self.update_generation(generation, |generation| generation.job = Some(id.clone()));
        self.record.current = Some(CurrentJob {
            job: id,
            generation,
            from,
            admitted_at_ms: now_ms,
            activity: Activity::Waiting,
            activity_since_ms: now_ms,
            phase: JobPhase::Starting,
            failed_stops: 0,
            last_result: 0,
            extra: Default::default(),
        });
    }
}
