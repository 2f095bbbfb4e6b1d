//! Executes a decision about a deployment's live job.

use kv_client::Stored;

use super::rewrite;
use crate::deployments::decision::{JobDecision, KillReason, Maintenance};
use crate::deployments::draft::Draft;
use crate::jobs::{send, store_cancel_request};
use crate::plan::TxnBuilder;
use crate::record::{CurrentJob, Goal, Job, JobPhase, NextJob, SnapshotAction};
use crate::rejection::Rejection;
use crate::runs::{Admission, admit_run};

impl Draft<'_> {
    pub(crate) fn act_on_job(
        &mut self,
        decision: JobDecision,
        current: &mut CurrentJob,
        job: &Stored<Job>,
    ) -> Result<TxnBuilder, Rejection> {
        let mut writes = TxnBuilder::new();
        let fallback = Some(current.generation);
        match decision {
            JobDecision::Prepare(preparation) => self.prepare(preparation),
            JobDecision::Wait(wait) => self.wait(wait),
            JobDecision::Update(record) => writes = rewrite(&current.job, job, &record),
            JobDecision::Keep(maintenance) => writes = self.keep(maintenance, current, job),
            JobDecision::Rescale => writes = self.rescale(current, job)?,
            JobDecision::Obstructed(obstruction) => self.note_obstruction(&obstruction, fallback),
            JobDecision::StartEarly(request) => writes = self.start_early(&request)?,
            JobDecision::Check(request, reason) => {
                self.info(&format!("generation {} cannot start early: {reason}", self.record.desired));
                writes = self.start_early(&request)?;
            }
            JobDecision::SkipIds => self.record.sequence += 1,
            JobDecision::CancelNext(reason) => writes = self.cancel_next(reason)?,
            JobDecision::FailUpgrade(failure) => {
                self.fail(self.record.desired, &failure.to_string(), fallback)
            }
            JobDecision::StopWithSavepoint => {
                self.info(&format!("stopping job {} with a savepoint", current.job));
                writes = self.request_end(SnapshotAction::Stop, current, job);
            }
            JobDecision::Cancel => {
                self.info(&format!("cancelling job {}", current.job));
                writes = self.request_end(SnapshotAction::Cancel, current, job);
            }
            JobDecision::Kill(reason) => writes = self.kill(reason, current, job)?,
            JobDecision::GiveUp(failure) => {
                self.record.goal = Goal::Run;
                current.failed_stops = 0;
                self.fail(self.record.desired, &failure.to_string(), fallback);
            }
        }
        Ok(writes)
    }

    fn keep(&mut self, maintenance: Maintenance, current: &mut CurrentJob, job: &Stored<Job>) -> TxnBuilder {
        current.failed_stops = 0;
        let (action, target) = match maintenance {
            Maintenance::Nothing { until } => {
                if let Some(until) = until {
                    self.wake_at(until);
                }
                return TxnBuilder::new();
            }
            Maintenance::RestartStalled { after, cause } => {
                self.warn(&format!(
                    "restarting job {}, which has completed no checkpoint for {after}",
                    current.job
                ));
                self.note_restart(self.tick.now_ms, &cause);
                current.phase = current.phase.stopping();
                (SnapshotAction::Cancel, None)
            }
            Maintenance::DeleteSavepoint(path) => (SnapshotAction::Dispose, Some(path)),
            Maintenance::TakeSavepoint => {
                (SnapshotAction::Savepoint, self.record.policy.savepoint_dir.clone())
            }
        };
        send(&current.job, job, action, None, target.as_deref(), self.tick.now_ms)
    }

    fn request_end(&self, action: SnapshotAction, current: &mut CurrentJob, job: &Stored<Job>) -> TxnBuilder {
        current.phase = current.phase.stopping();
        send(&current.job, job, action, None, self.record.policy.savepoint_dir.as_deref(), self.tick.now_ms)
    }

    fn kill(
        &mut self,
        reason: KillReason,
        current: &mut CurrentJob,
        job: &Stored<Job>,
    ) -> Result<TxnBuilder, Rejection> {
        if !current.phase.is_confirming() {
            current.phase = current.phase.stopping();
        }
        let text = format!("stopped by deployment {}", self.name);
        let writes = store_cancel_request(self.view, &current.job, job, text, self.tick.now_ms)?;
        if !writes.is_empty() {
            self.info(&format!("ending job {}, because {reason}", current.job));
        }
        Ok(writes)
    }

    fn start_early(&mut self, request: &Admission) -> Result<TxnBuilder, Rejection> {
        let (job, generation) = (request.job.clone(), self.record.desired);
        self.record.sequence += 1;
        self.update_generation(generation, |generation| generation.job = Some(job.clone()));
        let action =
            if request.managed.is_check { "checking its program in" } else { "starting the processes of" };
        self.info(&format!("generation {generation}: {action} job {job}"));
        self.record.next = Some(NextJob {
            job,
            generation,
            admitted_at_ms: self.tick.now_ms,
            has_warned: false,
            extra: Default::default(),
        });
        self.record.last_early_start = generation;
        Ok(admit_run(self.view, request)?.into_builder())
    }

    /// The job's owner and the reconciler of applications then act on the job's record.
    fn rescale(&mut self, current: &mut CurrentJob, job: &Stored<Job>) -> Result<TxnBuilder, Rejection> {
        let (number, parallelism) = (self.record.desired, self.situation().desired()?.run.spec.parallelism);
        current.generation = number;
        current.phase = JobPhase::Starting;
        current.admitted_at_ms = self.tick.now_ms;
        self.update_generation(number, |generation| generation.job = Some(current.job.clone()));
        self.info(&format!(
            "generation {number}: rescaling job {} to a parallelism of {parallelism}",
            current.job
        ));
        let mut record = job.value.clone();
        record.spec.parallelism = parallelism;
        // The owner then removes the TaskManagers that have become empty.
        if let Some(application) = record.application_mut() {
            application.slots = application.slots_for(job.spec.parallelism).max(parallelism);
        }
        Ok(rewrite(&current.job, job, &record))
    }
}
