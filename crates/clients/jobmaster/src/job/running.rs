//! Keeps a running attempt's owner key current, and then stops the attempt or hands it to the next session or process.

use std::time::Duration;

use job_guard::control::Order;
use job_guard::spec::{Cause, ExitRecord};
use records::Scope;
use records::fencing::{MAX_TTL_MS, set_fence};
use records::jobs::resume;
use records::keys::NodeKey;
use records::record::{Fence, Job, OnLostStore, Witness};
use tokio::time::{sleep, timeout};

use crate::config::limits::{ALIVE_AFTER, RENEWAL_POLL};
use crate::engine::process::lost_its_container;
use crate::job::owner::Owner;
use crate::job::package_uses::PackageUses;
use crate::job::stop_reason::StopReason;
use crate::state::kept::RunningAttempt;
use crate::supervisor::attempt::Attempt;
use crate::supervisor::pipes::{PermitHandle, RightToRun};

/// Gives the owner key the fence with the current witnesses, whenever they change. For an attempt that an earlier
/// JobMaster has left, it first rewrites the package uses. Returns only if a write is rejected.
pub(super) async fn maintain_owner(
    owner: &Owner,
    job: &Job,
    (attempt, permit): (u32, PermitHandle),
    is_left: bool,
    uses: &mut PackageUses<'_>,
) -> StopReason {
    let (me, packages) = (&owner.session.me, job.packages().cloned().collect::<Vec<_>>());
    let scope = Scope::start(&owner.id, &packages, &me.node).and_key(&NodeKey::new(&me.node));
    let maintained = async {
        if is_left {
            uses.begin(job, attempt).await?;
        } else {
            // A short job costs no further write.
            sleep(ALIVE_AFTER).await;
        }
        if right_to_run(job) == RightToRun::Kept {
            if is_left {
                owner.commit(&scope, |view| resume(view, &owner.id, owner.epoch, me)).await?;
                tracing::info!(attempt, "resumed the kept attempt");
            }
            return std::future::pending().await;
        }
        let mut witnesses = owner.node.witnesses.current.subscribe();
        loop {
            let fence = fence(owner, witnesses.borrow_and_update().clone());
            if !permit.has_only(&fence) {
                while !permit.propose(&fence) {
                    sleep(RENEWAL_POLL * 5).await;
                }
                owner.commit(&scope, |view| set_fence(view, &owner.id, owner.epoch, me, &fence)).await?;
                permit.confirm(&fence);
                tracing::debug!(attempt, witnesses = fence.witnesses.len(), "set the attempt's fence");
            }
            // The node, which has the sender, outlives its JobMasters.
            let _ = witnesses.changed().await;
        }
    };
    let Err::<!, _>(halt) = maintained.await;
    halt
}

fn fence(owner: &Owner, witnesses: Vec<Witness>) -> Fence {
    let mut fence = owner.node.pipes.leased_fence();
    let outage = owner.node.options.config.outage_timeout;
    if !witnesses.is_empty() && !outage.is_zero() && fence.ttl_ms <= MAX_TTL_MS {
        (fence.witnesses, fence.outage_ms) = (witnesses, outage.as_millis() as u64);
    }
    fence
}

/// Leaves the attempt running for another JobMaster, if this one stops only because the process restarts or has lost
/// its lease. Otherwise returns it.
pub(super) fn hand_over(owner: &Owner, running: RunningAttempt, halt: &StopReason) -> Option<RunningAttempt> {
    let is_lost = matches!(halt, StopReason::Fenced(_)) && owner.session.lost.is_cancelled();
    let outlives_lease =
        right_to_run(&running.job) == RightToRun::Kept || running.attempt.permit().has_witnesses();
    let is_restart = matches!(halt, StopReason::Released(_) | StopReason::Fenced(_))
        && owner.node.shutdown.is_restart()
        && running.attempt.is_reattachable();
    if !(is_restart || (is_lost && outlives_lease)) {
        return Some(running);
    }
    let cause = if is_restart { "the process is restarting" } else { "lost the node lease" };
    tracing::info!(attempt = running.spec.attempt, "{cause}; keeping main() running");
    owner.node.kept.leave(owner.id.clone(), running);
    None
}

/// Stops a running attempt, and returns when it has no live processes.
pub(super) async fn stop_attempt(
    owner: &Owner,
    attempt: &mut Attempt,
    halt: &StopReason,
) -> Option<ExitRecord> {
    let options = &owner.node.options.config;
    let grace = match halt {
        StopReason::Fenced(_) => Duration::ZERO,
        StopReason::Released(_) => options.stop_timeout,
        StopReason::Cancelled(_) | StopReason::Over { .. } | StopReason::MainFailed { .. } => {
            options.cancel_grace
        }
    };
    if let StopReason::Cancelled(_) = halt {
        owner.write_cancelling().await;
    }
    if !grace.is_zero() {
        attempt.tell(Order::Terminate);
        if let Ok(exit) = timeout(grace, attempt.exited()).await {
            return exit;
        }
        tracing::info!(?grace, "the job did not exit within the grace period; killing it");
    }
    attempt.tell(Order::Kill);
    attempt.exited().await
}

/// True unless the guard has ended the attempt. An order to stop it may have come from an earlier process of the node.
pub(super) fn is_programs_own(exit: &ExitRecord) -> bool {
    !lost_its_container(Some(exit)) && exit.cause != Cause::Cancelled
}

/// Returns whether the job's attempts are bound to the node's lease.
pub(crate) fn right_to_run(job: &Job) -> RightToRun {
    match job.spec.on_lost_store {
        OnLostStore::Kill => RightToRun::Leased,
        OnLostStore::Keep => RightToRun::Kept,
    }
}
