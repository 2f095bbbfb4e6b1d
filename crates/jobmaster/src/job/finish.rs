//! Writes a JobMaster's final record once the attempt has no live processes: the job's outcome, or its release.

use std::time::Duration;

use cluster_member::now_ms;
use meta_types::LeaseId;
use records::jobs::{AfterFailure, Ending, MainFailed, ended, main_failed, release, release_unstarted};
use records::packages::end_use;
use records::record::{Exit, JobState, PackageRef};
use records::{Class, Plan, Refusal, Scope, View};
use retry_policy::Policy;
use tokio::time::{sleep, timeout};

use crate::config::limits::{CANCELLING_WRITE, LAST_WRITES, RELEASE_PAUSE};
use crate::engine::failure;
use crate::job::master::{JobMaster, JobProgress};
use crate::job::stop_reason::StopReason;

impl JobMaster {
    /// Ends the uses and writes the end. A stopping process does not wait for ever for the store: the next owner finds
    /// out. True if it was written, so that this epoch is over for certain.
    pub(crate) async fn settle(&self, halt: StopReason, progress: JobProgress) -> bool {
        let writes = async {
            for package in &progress.in_use {
                self.end_use(package).await;
            }
            let is_ours = !matches!(halt, StopReason::Fenced(_));
            match self.write_end(halt, &progress).await {
                Ok(()) => is_ours,
                Err(refusal) => {
                    tracing::info!(%refusal, "the end was not ours to write");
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
                tracing::warn!("the end was not written in time; the next owner finds out");
                false
            }
        }
    }

    async fn write_end(&self, halt: StopReason, progress: &JobProgress) -> Result<(), Refusal> {
        let (id, epoch) = (&self.id, self.epoch);
        match halt {
            StopReason::Fenced(why) => {
                tracing::warn!(why, "no longer the owner: nothing to write");
                Ok(())
            }
            StopReason::Released(why) if progress.main_started => {
                self.write_last(|view| release(view, id, epoch, &why)).await
            }
            StopReason::Released(why) => {
                // A node that stops is no reason to wait: the next one may do.
                let pauses = progress.cannot_start && !self.stop.is_cancelled();
                let pause_ms = pauses.then_some(RELEASE_PAUSE.as_millis() as u64);
                self.write_last(|view| release_unstarted(view, id, epoch, &why, pause_ms)).await
            }
            StopReason::Cancelled(why) => self.end(JobState::Canceled, failure("CANCELED", why), false).await,
            StopReason::Over { state, exit, created } => self.end(state, exit, created).await,
            StopReason::MainFailed { exit, created, ran } => self.main_failed(exit, created, ran).await,
        }
    }

    async fn end(&self, state: JobState, exit: Exit, created: bool) -> Result<(), Refusal> {
        let retention = self.retention().await;
        let ending = Ending { state, exit, created, retention, now_ms: now_ms() };
        let written = self.write_last(|view| ended(view, &self.id, self.epoch, &ending)).await;
        if written.is_err() {
            self.give_up_retention(retention).await;
        }
        let state = written?;
        tracing::info!(state = state.as_str(), "the job is over");
        Ok(())
    }

    /// The job starts again or is over, as its strategy says.
    async fn main_failed(&self, exit: Exit, created: bool, ran: Duration) -> Result<(), Refusal> {
        let retention = self.retention().await;
        let ending = Ending { state: JobState::Failed, exit, created, retention, now_ms: now_ms() };
        let ran_ms = u64::try_from(ran.as_millis()).unwrap_or(u64::MAX);
        let params = MainFailed { ending, ran_ms, dice: rand::random() };
        let written = self.write_last(|view| main_failed(view, &self.id, self.epoch, &params)).await;
        match &written {
            Ok(AfterFailure::Over(state)) => tracing::info!(state = state.as_str(), "the job is over"),
            Ok(AfterFailure::Restarts { pause_ms }) => {
                tracing::info!(pause_ms, "main() failed; it starts again after a pause");
                self.give_up_retention(retention).await;
            }
            Err(_) => self.give_up_retention(retention).await,
        }
        written.map(drop)
    }

    /// Insists. If the record cannot be read it is waited for: without its end the job would be started again once
    /// somebody has mended it.
    async fn write_last<T: Send>(
        &self,
        planner: impl Fn(&View) -> Result<Plan<T>, Refusal> + Send + Sync,
    ) -> Result<T, Refusal> {
        let mut is_named = false;
        let mut backoff = Policy::BACKGROUND.start();
        loop {
            let refusal = match self.host.commit(&self.session, &self.scope(), &planner).await {
                Err(refusal) if refusal.class == Class::Unreadable => refusal,
                done => return done,
            };
            if !std::mem::replace(&mut is_named, true) {
                tracing::error!(%refusal, "the job's end is written when its record can be read");
            }
            tokio::select! {
                () = self.session.lost.cancelled() => return Err(refusal),
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }

    async fn retention(&self) -> LeaseId {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match self.host.kv.lease_grant(0, self.host.options.job_retention).await {
                Ok(granted) => return granted.id,
                Err(error) => tracing::warn!(%error, "no lease for the record; trying again"),
            }
            if self.session.lost.is_cancelled() {
                return 0;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// No record hangs on it.
    async fn give_up_retention(&self, lease: LeaseId) {
        if lease != 0 {
            // If this fails it runs out by itself.
            let _ = self.host.kv.lease_revoke(lease).await;
        }
    }

    /// If it cannot be written the key ends with the lease.
    async fn end_use(&self, package: &PackageRef) {
        let (scope, me) = (Scope::package(&package.unit), &self.session.me);
        let holder = self.id.as_str();
        let ended = self.host.commit(&self.session, &scope, |view| end_use(view, &package.unit, me, holder));
        if let Err(refusal) = ended.await {
            tracing::debug!(package = %package.unit, %refusal, "the use is over anyhow");
        }
    }

    /// CANCELLING is for people to see: the kill does not wait long for it.
    pub(crate) async fn say_cancelling(&self) {
        let scope = self.scope();
        let write = self
            .host
            .commit(&self.session, &scope, |view| records::jobs::cancelling(view, &self.id, self.epoch));
        let _ = timeout(CANCELLING_WRITE, write).await;
    }
}
