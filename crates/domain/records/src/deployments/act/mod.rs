//! Turns a decision into changes of the deployment's record, events, and writes to other records.

mod job;
mod start;

use kv_client::Stored;

use super::decision::{NextJobEnd, Obstruction, Preparation, Wait};
use super::draft::Draft;
use crate::jobs::store_cancel_request;
use crate::keys::JobKey;
use crate::names::JobId;
use crate::plan::TxnBuilder;
use crate::record::Job;
use crate::rejection::Rejection;

impl Draft<'_> {
    pub(crate) fn prepare(&mut self, preparation: Preparation) {
        let desired = self.record.desired;
        match preparation {
            Preparation::ResolveFlink(line) => {
                self.update_generation(desired, |generation| generation.flink_line = Some(line));
            }
            Preparation::DeclineEarlyStart(reason) => {
                self.record.last_early_start = desired;
                self.info(&format!("generation {desired} cannot start early: {reason}; it is not checked before the current job stops"));
            }
            Preparation::WarnOfUnrestartable(job) => {
                self.warn(&format!(
                    "job {job} is stalled, but is not restarted, because no retained checkpoint has its newest state"
                ));
                self.record.health.unrestartable_job = Some(job);
            }
        }
    }

    /// Forgets the job that was started early, and returns the writes that end it.
    pub(crate) fn cancel_next(&mut self, reason: NextJobEnd) -> Result<TxnBuilder, Rejection> {
        let Some((next, job)) = self.situation().next_job()? else { return Ok(TxnBuilder::new()) };
        self.record.next = None;
        if matches!(reason, NextJobEnd::NotPlaced) {
            // A check may still fit.
            self.record.last_early_start = 0;
        }
        self.info(&format!("ending job {}, because {reason}", next.job));
        store_cancel_request(self.view, &next.job, &job, reason.to_string(), self.tick.now_ms)
    }

    fn wait(&mut self, wait: Wait) {
        self.waits_for = Some(wait.as_str());
        if let Some(until) = wait.until() {
            self.wake_at(until);
        }
    }

    /// `fallback` takes the place of a generation that has waited too long.
    fn note_obstruction(&mut self, obstruction: &Obstruction, fallback: Option<u32>) {
        let text = obstruction.obstacle.describe(self.name, self.record.desired);
        if obstruction.is_overdue {
            self.fail(self.record.desired, &text, fallback);
        }
        self.record.obstacle = Some(text);
        self.record.obstacle_since_ms = obstruction.since_ms;
        self.wake_at(obstruction.recheck);
    }
}

/// Returns the write of a job's changed record, which its owner then reads.
fn rewrite(id: &JobId, job: &Stored<Job>, record: &Job) -> TxnBuilder {
    TxnBuilder::new()
        .if_unchanged(&JobKey::new(id), job)
        .put_job(id, Some(&job.value), record)
        .wake_node(id, job)
}
