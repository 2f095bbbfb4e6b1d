//! Hands a running attempt from one session to the next, for jobs with `on-lost-store: keep`.

use records::Scope;
use records::jobs::resume;
use records::keys::NodeKey;
use records::record::{Job, OnLostStore};

use crate::guard::spec::Cause;
use crate::job::master::{JobMaster, JobProgress};
use crate::job::stop_reason::StopReason;
use crate::state::kept::RunningAttempt;
use crate::supervisor::pipes::RightToRun;

impl JobMaster {
    /// Resumes an attempt that an earlier JobMaster of this process kept, or stops it if its epoch has ended.
    pub(crate) async fn resume_attempt(
        &self,
        mut running: RunningAttempt,
        progress: &mut JobProgress,
    ) -> StopReason {
        running.is_left = true;
        match self.read().await {
            Ok(_) => self.supervise_attempt(running, progress).await,
            Err(halt) => self.leave(running, halt, progress).await.0,
        }
    }

    /// Takes over an earlier JobMaster's attempt by rewriting its package uses and its owner. Returns only if that
    /// write is rejected.
    pub(crate) async fn take(&self, job: &Job, attempt: u32, progress: &mut JobProgress) -> StopReason {
        let taken = async {
            self.use_packages(job, attempt, progress).await?;
            let (me, packages) = (&self.session.me, job.packages().cloned().collect::<Vec<_>>());
            let scope = Scope::start(&self.id, &packages, &me.node).and_key(&NodeKey::new(&me.node));
            self.commit(&scope, |view| resume(view, &self.id, self.epoch, me)).await
        };
        match taken.await {
            Ok(()) => tracing::info!(attempt, "resumed the kept attempt"),
            Err(halt) => return halt,
        }
        std::future::pending().await
    }

    /// Stops a running attempt. If the job has `on-lost-store: keep` and only the lease was lost, keeps it running
    /// instead.
    pub(crate) async fn leave(
        &self,
        mut running: RunningAttempt,
        halt: StopReason,
        progress: &mut JobProgress,
    ) -> (StopReason, Option<&'static str>) {
        let is_lost = matches!(halt, StopReason::Fenced(_)) && self.session.lost.is_cancelled();
        if is_lost && right_to_run(&running.job) == RightToRun::Kept {
            tracing::warn!(
                attempt = running.spec.attempt,
                "lost the node lease; keeping main() running (on-lost-store: keep)"
            );
            // The use keys expired with the lease.
            progress.in_use.clear();
            progress.maybe_in_use.clear();
            self.host.kept.leave(self.id.clone(), running);
            return (halt, None);
        }
        let exit = self.stop(&mut running.attempt, &halt).await;
        progress.usage = running.attempt.usage;
        match exit {
            // It exited before it was signalled, so record that outcome instead of running it again.
            Some(exit) if exit.cause == Cause::Exited && matches!(halt, StopReason::Released(_)) => {
                let (halt, end) = self.ended_by_itself(&running, Some(exit));
                (halt, Some(end))
            }
            _ => (halt.with_created(running.is_created), Some("stopped")),
        }
    }
}

/// Returns whether the job's attempts are bound to the node's lease.
pub fn right_to_run(job: &Job) -> RightToRun {
    match job.spec.on_lost_store {
        OnLostStore::Kill => RightToRun::Leased,
        OnLostStore::Keep => RightToRun::Kept,
    }
}
