//! Keeps a running attempt's owner key current, and hands the attempt from one session or process to the next.

use job_guard::spec::Cause;
use records::Scope;
use records::fencing::{MAX_TTL_MS, set_fence};
use records::jobs::resume;
use records::keys::NodeKey;
use records::record::{Fence, Job, OnLostStore, Witness};
use tokio::time::sleep;

use crate::config::limits::{ALIVE_AFTER, RENEWAL_POLL};
use crate::job::master::{JobMaster, JobProgress};
use crate::job::stop_reason::StopReason;
use crate::state::kept::RunningAttempt;
use crate::supervisor::pipes::{PermitHandle, RightToRun};

impl JobMaster {
    /// Resumes an attempt that an earlier JobMaster has left, or stops it if its epoch has ended.
    pub(crate) async fn resume_attempt(
        &self,
        mut running: RunningAttempt,
        progress: &mut JobProgress,
    ) -> StopReason {
        (running.is_left, progress.main_started) = (true, true);
        if let Some(secrets) = running.attempt.secrets() {
            self.secrets.get_or_init(|| secrets.clone());
        }
        running.job = match self.read().await {
            Ok(job) => job,
            Err(halt) => return self.leave(running, halt, progress).await.0,
        };
        if running.job.is_application() {
            return Box::pin(self.resume_application(running, progress)).await;
        }
        self.supervise_attempt(running, progress).await
    }

    /// Gives the owner key the fence with the current witnesses, whenever they change. For an attempt that an earlier
    /// JobMaster has left, it first rewrites the package uses. Returns only if a write is rejected.
    pub(crate) async fn maintain_owner(
        &self,
        job: &Job,
        (attempt, permit): (u32, PermitHandle),
        is_left: bool,
        progress: &mut JobProgress,
    ) -> StopReason {
        let (me, packages) = (&self.session.me, job.packages().cloned().collect::<Vec<_>>());
        let scope = Scope::start(&self.id, &packages, &me.node).and_key(&NodeKey::new(&me.node));
        let maintained = async {
            if is_left {
                self.use_packages(job, attempt, progress).await?;
            } else {
                // A short job costs no further write.
                sleep(ALIVE_AFTER).await;
            }
            if right_to_run(job) == RightToRun::Kept {
                if is_left {
                    self.commit(&scope, |view| resume(view, &self.id, self.epoch, me)).await?;
                    tracing::info!(attempt, "resumed the kept attempt");
                }
                return std::future::pending().await;
            }
            let mut witnesses = self.host.witnesses.current.subscribe();
            loop {
                let fence = self.fence(witnesses.borrow_and_update().clone());
                if !permit.has_only(&fence) {
                    while !permit.propose(&fence) {
                        sleep(RENEWAL_POLL * 5).await;
                    }
                    self.commit(&scope, |view| set_fence(view, &self.id, self.epoch, me, &fence)).await?;
                    permit.confirm(&fence);
                    tracing::debug!(attempt, witnesses = fence.witnesses.len(), "set the attempt's fence");
                }
                // The host, which has the sender, outlives its JobMasters.
                let _ = witnesses.changed().await;
            }
        };
        let Err::<std::convert::Infallible, _>(halt) = maintained.await;
        halt
    }

    fn fence(&self, witnesses: Vec<Witness>) -> Fence {
        let (mut fence, outage) = (self.host.pipes.leased_fence(), self.host.options.host.outage_timeout);
        if !witnesses.is_empty() && !outage.is_zero() && fence.ttl_ms <= MAX_TTL_MS {
            (fence.witnesses, fence.outage_ms) = (witnesses, outage.as_millis() as u64);
        }
        fence
    }

    /// Leaves the attempt running for another JobMaster, if this one stops only because the process restarts or has lost
    /// its lease. Otherwise returns it.
    pub(crate) fn hand_over(
        &self,
        running: RunningAttempt,
        halt: &StopReason,
        progress: &mut JobProgress,
    ) -> Option<RunningAttempt> {
        let is_lost = matches!(halt, StopReason::Fenced(_)) && self.session.lost.is_cancelled();
        let outlives_lease =
            right_to_run(&running.job) == RightToRun::Kept || running.attempt.permit().has_witnesses();
        let is_restart = matches!(halt, StopReason::Released(_) | StopReason::Fenced(_))
            && self.host.shutdown.is_restart()
            && running.attempt.is_reattachable();
        if !(is_restart || (is_lost && outlives_lease)) {
            return Some(running);
        }
        let cause = if is_restart { "the process is restarting" } else { "lost the node lease" };
        tracing::info!(attempt = running.spec.attempt, "{cause}; keeping main() running");
        progress.is_handed_over = true;
        self.host.kept.leave(self.id.clone(), running);
        None
    }

    /// Stops a running attempt, unless it is handed over.
    pub(crate) async fn leave(
        &self,
        running: RunningAttempt,
        halt: StopReason,
        progress: &mut JobProgress,
    ) -> (StopReason, Option<&'static str>) {
        let Some(mut running) = self.hand_over(running, &halt, progress) else { return (halt, None) };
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
