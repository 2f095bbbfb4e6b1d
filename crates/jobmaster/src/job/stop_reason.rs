//! Determines from the records when and why a JobMaster must stop supervising its job.

use std::time::Duration;

use meta_types::Revision;
use records::keys::{JobCancelKey, JobKey, JobOwnerKey, UnitKey};
use records::nodes::is_draining;
use records::record::{Exit, Job, JobState, PackageRef, UnitState};
use records::{Class, JobId, Refusal, View};
use retry_policy::Policy;
use tokio::time::sleep;

use crate::engine::failure;
use crate::job::master::JobMaster;

/// Why a job is not supervised any further.
#[derive(Debug)]
pub enum StopReason {
    /// The right to write is gone: another owner, or none, decides.
    Fenced(String),
    /// Somebody wants it gone.
    Cancelled(String),
    /// It is over.
    Over {
        /// How.
        state: JobState,
        /// In detail.
        exit: Exit,
        /// Whether main() had made it a job.
        created: bool,
    },
    /// main() failed; its strategy says whether it starts again.
    MainFailed {
        /// In detail.
        exit: Exit,
        /// Whether main() had made it a job.
        created: bool,
        /// How long the attempt ran.
        ran: Duration,
    },
    /// It goes on elsewhere.
    Released(String),
}

impl StopReason {
    /// The job failed.
    pub fn failed(exit: Exit, created: bool) -> Self {
        Self::Over { state: JobState::Failed, exit, created }
    }
}

impl StopReason {
    /// The same, of a job that main() had made one by then.
    pub fn with_created(self, is_created: bool) -> Self {
        match self {
            Self::Over { state, exit, created } => Self::Over { state, exit, created: created || is_created },
            other => other,
        }
    }
}

impl From<Refusal> for StopReason {
    fn from(refusal: Refusal) -> Self {
        match refusal.class {
            Class::Fenced | Class::NotFound => Self::Fenced(refusal.text),
            Class::UnitNotReady => Self::failed(failure("UNIT_NOT_READY", refusal.text), false),
            // A wish to cancel (told by the record, see `or_cancelled`), a second start that the strategy forbids, a
            // record of a newer version: without an owner, others decide.
            _ => Self::Released(refusal.text),
        }
    }
}

/// Why the records say that this owner is to stop, if they do. `may_move`: main() was not started yet, or may start
/// again.
fn look(view: &View, id: &JobId, epoch: Revision, job: &Job, may_move: bool) -> Option<StopReason> {
    // A view from before the claim says nothing about it.
    if view.revision() < epoch {
        return None;
    }
    let owner = view.get(&JobOwnerKey::new(id)).ok()?;
    let Some(owner) = owner.filter(|owner| owner.create_revision == epoch) else {
        return Some(StopReason::Fenced(format!("epoch {} is over", epoch)));
    };
    if let Some(intent) = view.get(&JobCancelKey::new(id)).ok()? {
        return Some(StopReason::Cancelled(intent.value.reason));
    }
    let forced = |package: &&PackageRef| match view.get(&UnitKey::new(&package.unit)) {
        Ok(Some(unit)) => unit.op != package.op || unit.state == UnitState::Purging,
        Ok(None) => true,
        Err(_) => false,
    };
    if let Some(package) = job.packages().find(forced) {
        let text = format!("package {} was removed by force", package.unit);
        return Some(StopReason::failed(failure("PACKAGE_REMOVED", text), false));
    }
    let is_drained = may_move && is_draining(view, &owner.node).unwrap_or(false);
    is_drained.then(|| StopReason::Released(format!("node {} is being drained", owner.node)))
}

impl JobMaster {
    /// The job, if this is its owner. The watch cache that led here may be behind: a job that is over, or has moved, is not
    /// started again. One that cannot be read is waited for: nobody else may take it, nor end it.
    pub(crate) async fn read(&self) -> Result<Job, StopReason> {
        let mut is_named = false;
        let mut backoff = Policy::BACKGROUND.start();
        loop {
            match self.read_once().await {
                Ok(Ok(job)) => {
                    tracing::Span::current().record("trigger", job.trigger.as_str());
                    return Ok(job);
                }
                Ok(Err(refusal)) if !std::mem::replace(&mut is_named, true) => {
                    tracing::error!(%refusal, "waiting until its record can be read");
                }
                Ok(Err(_)) => {}
                Err(halt) => return Err(halt),
            }
            tokio::select! {
                () = self.session.lost.cancelled() => return Err(StopReason::Fenced("registration lost".into())),
                () = self.stop.cancelled() => return Err(StopReason::Fenced("its record cannot be read".into())),
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// The refusal says why it cannot be read.
    async fn read_once(&self) -> Result<Result<Job, Refusal>, StopReason> {
        let mut backoff = Policy::UNAVAILABLE.start();
        let view = loop {
            match View::load(&*self.host.kv, self.scope()).await {
                Ok(view) => break view,
                Err(_) if self.session.lost.is_cancelled() => {
                    return Err(StopReason::Fenced("registration lost".into()));
                }
                Err(_) => sleep(backoff.next_delay()).await,
            }
        };
        if view.created_at(&JobOwnerKey::new(&self.id))? != Some(self.epoch) {
            return Err(StopReason::Fenced(format!("epoch {} is over", self.epoch)));
        }
        match view.get(&JobKey::new(&self.id)) {
            Ok(Some(job)) => Ok(Ok(job.value)),
            Ok(None) => Err(StopReason::Fenced("the record is gone".into())),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Returns when the job is not to run here any more, and why.
    pub(crate) async fn unwanted(&self, job: &Job, main_started: bool) -> StopReason {
        let mut views = self.host.views.clone();
        let lost = &self.session.lost;
        let may_move = !main_started || job.spec.may_move();
        loop {
            let view = views.borrow_and_update().clone();
            if let Some(halt) = look(&view, &self.id, self.epoch, job, may_move) {
                return halt;
            }
            tokio::select! {
                biased;
                // First: with the lease the node lets go of all its jobs, and that is no wish to stop them.
                () = lost.cancelled() => return StopReason::Fenced("the registration of this node is gone".into()),
                () = self.stop.cancelled() => {
                    return StopReason::Released(format!("node {} is stopping", self.host.options.name));
                }
                changed = views.changed() => if changed.is_err() {
                    return StopReason::Released(format!("node {} is stopping", self.host.options.name));
                }
            }
        }
    }
}
