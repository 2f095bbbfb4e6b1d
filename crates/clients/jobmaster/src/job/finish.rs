//! Writes a JobMaster's final record once the attempt has no live processes: the job's outcome, or its release.

use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::retention::Retention;
use client_runtime::session::LEASE_NOT_FOUND;
use kv_client::KvError;
use kv_types::LeaseId;
use records::history::with_output;
use records::jobs::{AfterFailure, Ending, MainFailed, Release, ended, main_failed, release_job};
use records::record::{Exit, ExitClass, JobState, Usage};
use records::{Class, Committed, Failure, Plan, Rejection, View, commit_from_guess};
use retry_policy::Policy;
use tokio::time::sleep;

use crate::config::limits::{LAST_WRITES, RELEASE_PAUSE};
use crate::engine::failure;
use crate::job::outcome::Stage;
use crate::job::owner::Owner;
use crate::job::package_uses::PackageUses;
use crate::job::stop_reason::StopReason;
use crate::job::{kills, output_tail};

/// What the final record depends on, besides the reason for the stop.
pub(super) struct Finisher<'a> {
    pub owner: &'a Owner,
    pub retention: &'a Retention,
    pub uses: &'a PackageUses<'a>,
    /// The job's records, on which the first try is planned without a read.
    pub known: Option<&'a View>,
    pub stage: Stage,
    pub usage: Usage,
}

impl Finisher<'_> {
    /// Writes the final record and ends the package uses. A stopping process gives up after `LAST_WRITES`, and leaves
    /// the job to its next owner. Returns true if the record was written, which means that this epoch has ended.
    pub(crate) async fn settle(&self, halt: StopReason) -> bool {
        let writes = async {
            let is_ours = !matches!(halt, StopReason::Fenced(_));
            match self.write_end(halt).await {
                Ok(()) => is_ours,
                Err(rejection) => {
                    tracing::info!(%rejection, "the job's final record was rejected");
                    false
                }
            }
        };
        let end = self.owner.node.shutdown.token();
        let too_late = async {
            end.cancelled().await;
            sleep(LAST_WRITES).await;
        };
        tokio::select! {
            is_written = writes => is_written,
            () = too_late => {
                tracing::warn!("timed out writing the job's final record; leaving it to the next owner");
                false
            }
        }
    }

    async fn write_end(&self, halt: StopReason) -> Result<(), Rejection> {
        let (id, epoch) = (&self.owner.id, self.owner.epoch);
        match halt {
            StopReason::Fenced(reason) => {
                tracing::warn!(reason, "lost ownership of the job; not writing its final record");
                self.uses.end().await;
                Ok(())
            }
            StopReason::Released(reason) if self.stage == Stage::Started => {
                if let Some(exit) = kills::exit_of(&self.owner.node.jobs_dir, id, epoch).await {
                    return self.end(JobState::Canceled, exit, false).await;
                }
                self.write_last(|view, _| {
                    release_job(view, Release::new(id, epoch, &reason, now_ms()).using(self.usage))
                })
                .await
            }
            StopReason::Released(reason) => {
                // If this node is stopping, the next node may well be able to start the job, so there is no delay.
                let pauses = self.stage == Stage::CannotStart && !self.owner.stop.is_cancelled();
                let pause_ms = pauses.then_some(RELEASE_PAUSE.as_millis() as u64);
                self.write_last(|view, _| {
                    release_job(view, Release::new(id, epoch, &reason, now_ms()).unstarted(pause_ms))
                })
                .await
            }
            StopReason::Cancelled(reason) => {
                self.end(JobState::Canceled, failure(ExitClass::Canceled, reason), false).await
            }
            StopReason::Over { state, exit, created } => self.end(state, exit, created).await,
            StopReason::MainFailed { exit, created, ran } => self.main_failed(exit, created, ran).await,
        }
    }

    async fn end(&self, state: JobState, exit: Exit, created: bool) -> Result<(), Rejection> {
        let (id, epoch, now_ms) = (&self.owner.id, self.owner.epoch, now_ms());
        let output = if state == JobState::Failed {
            output_tail::read(&self.owner.node.jobs_dir, id, epoch).await
        } else {
            None
        };
        let planner = |view: &View, retention| {
            let plan = ended(
                view,
                id,
                epoch,
                &Ending { state, exit: exit.clone(), created, retention, now_ms },
                self.usage,
            )?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        let state = self.write_last(planner).await?;
        tracing::info!(state = state.as_str(), "job ended");
        Ok(())
    }

    /// Records a failure of main(). The job's restart strategy decides whether it restarts or fails.
    async fn main_failed(&self, exit: Exit, created: bool, ran: Duration) -> Result<(), Rejection> {
        let (id, epoch, now_ms, dice) = (&self.owner.id, self.owner.epoch, now_ms(), rand::random());
        let output = output_tail::read(&self.owner.node.jobs_dir, id, epoch).await;
        let ran_ms = u64::try_from(ran.as_millis()).unwrap_or(u64::MAX);
        let planner = |view: &View, retention| {
            let ending = Ending { state: JobState::Failed, exit: exit.clone(), created, retention, now_ms };
            let plan = main_failed(view, id, epoch, &MainFailed { ending, ran_ms, dice }, self.usage)?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        match self.write_last(planner).await? {
            AfterFailure::Over(state) => tracing::info!(state = state.as_str(), "job ended"),
            AfterFailure::Restarts { pause_ms } => {
                tracing::info!(pause_ms, "the attempt failed; restarting the job after a delay");
            }
        }
        Ok(())
    }

    /// Retries until the write is committed or rejected. It also waits for an unreadable record to be repaired: without
    /// its final record, the job would then start again. The planner gets the retention lease, and deletes the package
    /// uses; if it writes nothing, they are deleted here.
    async fn write_last<T: Send>(
        &self,
        planner: impl Fn(&View, LeaseId) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        let mut guess = self.known;
        let mut is_logged = false;
        let mut unreadable = Policy::BACKGROUND.start();
        let mut unavailable = Policy::UNAVAILABLE.start();
        loop {
            let delay = match self.try_write(guess.take(), &planner).await {
                Ok(done) => {
                    if !done.wrote {
                        self.uses.end().await;
                    }
                    return Ok(done.result);
                }
                Err(Failure::Rejected(rejection)) if rejection.class == Class::Unreadable => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::error!(%rejection, "the job's record is unreadable; writing its outcome once it is repaired");
                        self.uses.end().await;
                    }
                    unreadable.next_delay()
                }
                Err(Failure::Rejected(rejection)) => {
                    self.uses.end().await;
                    return Err(rejection);
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to write the job's final record; retrying");
                    unavailable.next_delay()
                }
            };
            tokio::select! {
                () = self.owner.session.lost.cancelled() => return Err(Rejection::fenced("this node lost its registration")),
                () = sleep(delay) => {}
            }
        }
    }

    async fn try_write<T: Send>(
        &self,
        guess: Option<&View>,
        planner: &(impl Fn(&View, LeaseId) -> Result<Plan<T>, Rejection> + Send + Sync),
    ) -> Result<Committed<T>, Failure> {
        let kv = &*self.owner.node.kv;
        let lease = self.retention.lease(kv).await?;
        let done = commit_from_guess(kv, guess, &self.owner.scope(), |view| planner(view, lease)).await;
        if matches!(done, Err(Failure::Store(KvError::Rejected { code: LEASE_NOT_FOUND, .. }))) {
            self.retention.forget(lease).await;
        }
        Ok(done?.0)
    }
}
