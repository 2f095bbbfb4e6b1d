//! Attempts that run on while this node has no lease (`on-lost-store: keep`): its JobMasters end with the lease, and
//! those of the next one go on with what lies here. Until then the attempts are still ended at once if the records say
//! that their epoch is over.

use records::Scope;
use records::jobs::resume;
use records::record::{Job, OnLostStore};

use crate::guard::spec::Cause;
use crate::job::master::{JobMaster, Trace};
use crate::job::stop_reason::Halt;
use crate::state::kept::Running;
use crate::supervisor::pipes::RightToRun;

impl JobMaster {
    /// An attempt that an earlier JobMaster of this process left, if it is still the job's.
    pub(crate) async fn go_on(&self, mut running: Running, trace: &mut Trace) -> Halt {
        running.is_left = true;
        match self.read().await {
            Ok(_) => self.see_to_the_end(running, trace).await,
            Err(halt) => self.leave(running, halt, trace).await.0,
        }
    }

    /// What an earlier JobMaster left is this boot's: its uses and its owner are written anew. Returns only if that is
    /// refused.
    pub(crate) async fn take(&self, job: &Job, attempt: u32, trace: &mut Trace) -> Halt {
        let taken = async {
            self.use_packages(job, attempt, trace).await?;
            let (me, packages) = (&self.tenure.session.me, job.packages().cloned().collect::<Vec<_>>());
            let scope = Scope::start(&self.id, &packages, &me.node).and_nodes();
            let resumed =
                self.host.insist(&self.tenure, &scope, |view| resume(view, &self.id, self.epoch, me));
            match resumed.await {
                Ok(()) => Ok(()),
                Err(refusal) => Err(self.or_cancelled(refusal).await),
            }
        };
        match taken.await {
            Ok(()) => tracing::info!(attempt, "goes on"),
            Err(halt) => return halt,
        }
        std::future::pending().await
    }

    /// Ends a running attempt, or leaves it running if its job is kept and nothing but this node's registration is over.
    pub(crate) async fn leave(
        &self,
        mut running: Running,
        halt: Halt,
        trace: &mut Trace,
    ) -> (Halt, Option<&'static str>) {
        let is_lost = matches!(halt, Halt::Fenced(_)) && self.tenure.lost.is_cancelled();
        if is_lost && right_to_run(&running.job) == RightToRun::Kept {
            tracing::warn!(attempt = running.spec.attempt, "the lease is gone; main() runs on");
            // They went with the lease.
            trace.in_use.clear();
            self.host.kept.leave(self.id.clone(), running);
            return (halt, None);
        }
        match self.stop(&mut running.attempt, &halt).await {
            // It was over before it was told to leave: it does not run again.
            Some(exit) if exit.cause == Cause::Exited && matches!(halt, Halt::Released(_)) => {
                let (halt, end) = self.ended_by_itself(&running, Some(exit));
                (halt, Some(end))
            }
            _ => (halt.with_created(running.is_created), Some("stopped")),
        }
    }
}

/// Until when an attempt of the job may run.
pub fn right_to_run(job: &Job) -> RightToRun {
    match job.spec.on_lost_store {
        OnLostStore::Kill => RightToRun::Leased,
        OnLostStore::Keep => RightToRun::Kept,
    }
}
