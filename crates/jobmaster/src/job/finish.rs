//! Writes a JobMaster's final record once the attempt has no live processes: the job's outcome, or its release.

use std::time::Duration;

use cluster_member::now_ms;
use meta_types::LeaseId;
use records::history::with_output;
use records::jobs::{AfterFailure, Ending, MainFailed, ended, main_failed, release_at, release_unstarted_at};
use records::packages::end_use;
use records::record::{Exit, JobState, PackageRef};
use records::{Class, Plan, Rejection, Scope, View};
use retry_policy::Policy;
use tokio::time::{sleep, timeout};

use crate::config::limits::{CANCELLING_WRITE, LAST_WRITES, RELEASE_PAUSE};
use crate::engine::failure;
use crate::job::master::{JobMaster, JobProgress};
use crate::job::output_tail;
use crate::job::stop_reason::StopReason;

impl JobMaster {
    /// Ends the package uses and writes the final record. A stopping process gives up after `LAST_WRITES`, and leaves
    /// the job to its next owner. Returns true if the record was written, which means that this epoch has ended.
    pub(crate) async fn settle(&self, halt: StopReason, progress: JobProgress) -> bool {
        let writes = async {
            for package in &progress.in_use {
                self.end_use(package).await;
            }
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
                Ok(())
            }
            StopReason::Released(reason) if progress.main_started => {
                self.write_last(|view| release_at(view, id, epoch, &reason, now_ms())).await
            }
            StopReason::Released(reason) => {
                // If this node is stopping, the next node may well be able to start the job, so there is no delay.
                let pauses = progress.cannot_start && !self.stop.is_cancelled();
                let pause_ms = pauses.then_some(RELEASE_PAUSE.as_millis() as u64);
                self.write_last(|view| release_unstarted_at(view, id, epoch, &reason, pause_ms, now_ms()))
                    .await
            }
            StopReason::Cancelled(reason) => {
                self.end(JobState::Canceled, failure("CANCELED", reason), false).await
            }
            StopReason::Over { state, exit, created } => self.end(state, exit, created).await,
            StopReason::MainFailed { exit, created, ran } => self.main_failed(exit, created, ran).await,
        }
    }

    async fn end(&self, state: JobState, exit: Exit, created: bool) -> Result<(), Rejection> {
        let retention = self.retention().await;
        let ending = Ending { state, exit, created, retention, now_ms: now_ms() };
        let (id, epoch) = (&self.id, self.epoch);
        let output =
            if state == JobState::Failed { output_tail::read(&self.host, id, epoch).await } else { None };
        let planner = |view: &View| {
            let plan = ended(view, id, epoch, &ending)?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        let written = self.write_last(planner).await;
        if written.is_err() {
            self.revoke_retention(retention).await;
        }
        let state = written?;
        tracing::info!(state = state.as_str(), "job ended");
        Ok(())
    }

    /// Records a failure of main(). The job's restart strategy decides whether it restarts or fails.
    async fn main_failed(&self, exit: Exit, created: bool, ran: Duration) -> Result<(), Rejection> {
        let retention = self.retention().await;
        let ending = Ending { state: JobState::Failed, exit, created, retention, now_ms: now_ms() };
        let ran_ms = u64::try_from(ran.as_millis()).unwrap_or(u64::MAX);
        let params = MainFailed { ending, ran_ms, dice: rand::random() };
        let (id, epoch) = (&self.id, self.epoch);
        let output = output_tail::read(&self.host, id, epoch).await;
        let planner = |view: &View| {
            let plan = main_failed(view, id, epoch, &params)?;
            Ok(with_output(view, id, epoch, plan, output.as_ref(), retention))
        };
        let written = self.write_last(planner).await;
        match &written {
            Ok(AfterFailure::Over(state)) => tracing::info!(state = state.as_str(), "job ended"),
            Ok(AfterFailure::Restarts { pause_ms }) => {
                tracing::info!(pause_ms, "main() failed; restarting the job after a delay");
                if output.is_none() {
                    self.revoke_retention(retention).await;
                }
            }
            Err(_) => self.revoke_retention(retention).await,
        }
        written.map(drop)
    }

    /// Retries until the write is committed or rejected. It also waits for an unreadable record to be repaired: without
    /// its final record, the job would then start again.
    async fn write_last<T: Send>(
        &self,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        let mut is_logged = false;
        let mut backoff = Policy::BACKGROUND.start();
        loop {
            let rejection = match self.host.commit(&self.session, &self.scope(), &planner).await {
                Err(rejection) if rejection.class == Class::Unreadable => rejection,
                done => return done,
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::error!(%rejection, "the job's record is unreadable; writing its outcome once it is repaired");
            }
            tokio::select! {
                () = self.session.lost.cancelled() => return Err(rejection),
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }

    async fn retention(&self) -> LeaseId {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match self.host.kv.lease_grant(0, self.host.options.job_retention).await {
                Ok(granted) => return granted.id,
                Err(error) => tracing::warn!(%error, "failed to grant the job's retention lease; retrying"),
            }
            if self.session.lost.is_cancelled() {
                return 0;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Revokes a retention lease that no record is attached to.
    async fn revoke_retention(&self, lease: LeaseId) {
        if lease != 0 {
            // If this fails, the lease expires by itself.
            let _ = self.host.kv.lease_revoke(lease).await;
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
