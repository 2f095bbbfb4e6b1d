//! Writes a JobMaster's final record once the attempt has no live processes: the job's outcome, or its release.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_member::now_ms;
use cluster_member::session::LEASE_NOT_FOUND;
use meta_client::KvError;
use meta_types::LeaseId;
use records::history::with_output;
use records::jobs::{AfterFailure, Ending, MainFailed, Release, ended_using, main_failed_using, release_job};
use records::packages::end_use;
use records::record::{Exit, JobState, PackageRef};
use records::{Class, Executed, Failure, Plan, Rejection, Scope, View, carry_out_from};
use retry_policy::Policy;
use tokio::time::{sleep, timeout};

use crate::config::limits::{CANCELLING_WRITE, LAST_WRITES, RELEASE_PAUSE};
use crate::engine::failure;
use crate::job::master::{JobMaster, JobProgress};
use crate::job::stop_reason::StopReason;
use crate::job::{kills, output_tail};

impl JobMaster {
    /// Writes the final record and ends the package uses. A stopping process gives up after `LAST_WRITES`, and leaves
    /// the job to its next owner. Returns true if the record was written, which means that this epoch has ended.
    pub(crate) async fn settle(&self, halt: StopReason, progress: JobProgress) -> bool {
        let writes = async {
            let is_ours = !matches!(halt, StopReason::Fenced(_));
            match self.write_end(halt, &progress).await {
                Ok(()) => is_ours,
                Err(rejection) => {
                    tracing::info!(%rejection, "the job's final record was rejected");
                    false
                }
            }
        };
        let end = self.host.shutdown.token();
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

    async fn write_end(&self, halt: StopReason, progress: &JobProgress) -> Result<(), Rejection> {
        let (id, epoch) = (&self.id, self.epoch);
        match halt {
            StopReason::Fenced(reason) => {
                tracing::warn!(reason, "lost ownership of the job; not writing its final record");
                self.end_uses(progress).await;
                Ok(())
            }
            StopReason::Released(reason) if progress.main_started => {
                if let Some(exit) = kills::exit_of(&self.host.jobs_dir, id, epoch).await {
                    return self.end(progress, JobState::Canceled, exit, false).await;
                }
                self.write_last(progress, |view, _| {
                    release_job(view, Release::new(id, epoch, &reason, now_ms()).using(progress.usage))
                })
                .await
            }
            StopReason::Released(reason) => {
                // If this node is stopping, the next node may well be able to start the job, so there is no delay.
                let pauses = progress.cannot_start && !self.stop.is_cancelled();
                let pause_ms = pauses.then_some(RELEASE_PAUSE.as_millis() as u64);
                self.write_last(progress, |view, _| {
                    release_job(view, Release::new(id, epoch, &reason, now_ms()).unstarted(pause_ms))
                })
                .await
            }
            StopReason::Cancelled(reason) => {
                self.end(progress, JobState::Canceled, failure("CANCELED", reason), false).await
            }
            StopReason::Over { state, exit, created } => self.end(progress, state, exit, created).await,
            StopReason::MainFailed { exit, created, ran } => {
                self.main_failed(progress, exit, created, ran).await
            }
        }
    }

    async fn end(
        &self,
        progress: &JobProgress,
        state: JobState,
        exit: Exit,
        created: bool,
    ) -> Result<(), Rejection> {
        let (id, epoch, now_ms) = (&self.id, self.epoch, now_ms());
        let output = if state == JobState::Failed {
            output_tail::read(&self.host.jobs_dir, id, epoch).await
        } else {
            None
        };
        let planner = |view: &View, retention| {
            let plan = ended_using(
                view,
                id,
                epoch,
                &Ending { state, exit: exit.clone(), created, retention, now_ms },
                progress.usage,
            )?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        let state = self.write_last(progress, planner).await?;
        tracing::info!(state = state.as_str(), "job ended");
        Ok(())
    }

    /// Records a failure of main(). The job's restart strategy decides whether it restarts or fails.
    async fn main_failed(
        &self,
        progress: &JobProgress,
        exit: Exit,
        created: bool,
        ran: Duration,
    ) -> Result<(), Rejection> {
        let (id, epoch, now_ms, dice) = (&self.id, self.epoch, now_ms(), rand::random());
        let output = output_tail::read(&self.host.jobs_dir, id, epoch).await;
        let ran_ms = u64::try_from(ran.as_millis()).unwrap_or(u64::MAX);
        let planner = |view: &View, retention| {
            let ending = Ending { state: JobState::Failed, exit: exit.clone(), created, retention, now_ms };
            let plan =
                main_failed_using(view, id, epoch, &MainFailed { ending, ran_ms, dice }, progress.usage)?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        match self.write_last(progress, planner).await? {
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
        progress: &JobProgress,
        planner: impl Fn(&View, LeaseId) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        let (mut guess, mut is_logged) = (progress.known.as_ref(), false);
        let (mut unreadable, mut unavailable) = (Policy::BACKGROUND.start(), Policy::UNAVAILABLE.start());
        loop {
            let delay = match self.try_write(progress, guess.take(), &planner).await {
                Ok(done) => {
                    if !done.wrote {
                        self.end_uses(progress).await;
                    }
                    return Ok(done.answer);
                }
                Err(Failure::Refused(rejection)) if rejection.class == Class::Unreadable => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::error!(%rejection, "the job's record is unreadable; writing its outcome once it is repaired");
                        self.end_uses(progress).await;
                    }
                    unreadable.next_delay()
                }
                Err(Failure::Refused(rejection)) => {
                    self.end_uses(progress).await;
                    return Err(rejection);
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to write the job's final record; retrying");
                    unavailable.next_delay()
                }
            };
            tokio::select! {
                () = self.session.lost.cancelled() => return Err(Rejection::fenced("this node lost its registration")),
                () = sleep(delay) => {}
            }
        }
    }

    async fn try_write<T: Send>(
        &self,
        progress: &JobProgress,
        guess: Option<&View>,
        planner: &(impl Fn(&View, LeaseId) -> Result<Plan<T>, Rejection> + Send + Sync),
    ) -> Result<Executed<T>, Failure> {
        let kv = &*self.host.kv;
        let lease = progress.retention.lease(kv).await?;
        let done = carry_out_from(kv, guess, &self.scope(), |view| planner(view, lease)).await;
        if matches!(done, Err(Failure::Store(KvError::Rejected { code: LEASE_NOT_FOUND, .. }))) {
            progress.retention.forget(lease).await;
        }
        Ok(done?.0)
    }

    async fn end_uses(&self, progress: &JobProgress) {
        for package in progress.in_use.iter().chain(&progress.maybe_in_use).collect::<BTreeSet<_>>() {
            self.end_use(package).await;
        }
    }

    /// Deletes the job's use of a package. If that fails, the key expires with the node's lease.
    async fn end_use(&self, package: &PackageRef) {
        let me = &self.session.me;
        let scope = Scope::copy_on(&package.unit, &me.node, Some(&self.id));
        let holder = self.id.as_str();
        let ended = self.host.commit(&self.session, &scope, |view| end_use(view, &package.unit, me, holder));
        if let Err(rejection) = ended.await {
            tracing::debug!(
                package = %package.unit,
                %rejection,
                "failed to end the package use; it expires with the node lease"
            );
        }
    }

    /// Writes the CANCELLING state. It is only informational, so the write does not delay the signal for long.
    pub(crate) async fn write_cancelling(&self) {
        let scope = self.scope();
        let write = self
            .host
            .commit(&self.session, &scope, |view| records::jobs::cancelling(view, &self.id, self.epoch));
        let _ = timeout(CANCELLING_WRITE, write).await;
    }
}
