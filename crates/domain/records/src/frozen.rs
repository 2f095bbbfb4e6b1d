//! Checks and lifts the freeze of a cluster that was restored from a snapshot.
//!
//! The restored run and job records are as old as the snapshot. Until an operator has reviewed them and unfreezes the
//! cluster, no process can register, so nothing is placed, adopted or garbage collected.
//!
//! The restored rights are as old. So a frozen cluster accepts no token of the snapshot and no login, and serves only
//! admins and the scrapes of metrics.

use kv_client::{Stored, TypedKey as _};

use crate::jobs::{self, Cancel, CancelResponse, Ending, terminate};
use crate::keys::{FrozenKey, JobKey, JobOwnerKey};
pub use crate::nodes::freeze::reject_if_frozen;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{ExitClass, Frozen, Job, JobState, Token};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Returns the freeze marker, if there is a readable one. Scope: every [`FrozenKey`].
pub fn frozen(view: &View) -> Result<Option<(FrozenKey, Stored<Frozen>)>, Rejection> {
    Ok(view.all::<FrozenKey>()?.into_iter().next())
}

/// True if the cluster is frozen, and the token is older than the restore. Scope: every [`FrozenKey`].
pub fn is_restored(view: &View, token: &Stored<Token>) -> bool {
    view.snapshot().scan(FrozenKey::PREFIX.as_bytes()).any(|marker| token.mod_revision < marker.mod_revision)
}

/// The error for a token that [`is_restored`].
pub fn restored_token() -> Rejection {
    Rejection::new(
        Class::Frozen,
        "the cluster was restored and is frozen, and accepts no token from before the restore: an admin with a client \
         certificate runs metactl cluster unfreeze, with --keep-tokens or --revoke-tokens",
    )
}

/// Deletes the freeze markers, so that processes can register. Scope: every [`FrozenKey`].
pub fn unfreeze(view: &View) -> Result<Plan<()>, Rejection> {
    let markers = view.all::<FrozenKey>()?;
    if markers.is_empty() {
        // Either there is no marker, or only the newer binary that wrote it can read and delete it.
        return reject_if_frozen(view).map(|()| Plan::already(()));
    }
    let gone =
        |txn: TxnBuilder, (key, read): &(FrozenKey, Stored<Frozen>)| txn.if_unchanged(key, read).delete(key);
    Ok(markers.iter().fold(TxnBuilder::new(), gone).returning(()))
}

/// True for a restored job that must fail instead of being resumed. It may start only once, and the snapshot cannot show
/// whether it has since.
pub fn may_have_started(job: &Job) -> bool {
    !job.state.is_terminal() && !job.spec.may_move() && job.may_start()
}

/// True for the application of a deployment. Its JobManager would recover the job from the snapshot's checkpoint, so the
/// job ends, and the deployment starts another.
pub fn is_replaced(job: &Job) -> bool {
    job.is_application() && job.membership.is_some()
}

/// Ends a job that was active when the snapshot was taken, because its outcome is unknown. A job that a node may still
/// be running (`on-lost-store: keep`) is cancelled by force. Any other job becomes FAILED, and its run fails too if the
/// job was not yet created. Scope: the job and the nodes.
pub fn give_up(view: &View, request: &Cancel) -> Result<Plan<JobState>, Rejection> {
    let key = JobKey::new(&request.job);
    let Some(found) = view.get(&key)? else {
        return Err(Rejection::not_found(format!("Job {} not found", request.job)));
    };
    if found.state.is_terminal() {
        return Ok(Plan::already(found.state));
    }
    let owner = JobOwnerKey::new(&request.job);
    if view.get(&owner)?.is_some() {
        let state = found.state;
        let canceled = move |outcome| match outcome {
            CancelResponse::Canceled => JobState::Canceled,
            CancelResponse::Asked => state,
        };
        return Ok(jobs::cancel_by_force(view, request)?.map(canceled));
    }
    let end = Ending::failed(ExitClass::Restored, request.reason.clone(), request.retention, request.now_ms);
    Ok(terminate(TxnBuilder::new().if_absent(&owner), &request.job, &found, end).returning(JobState::Failed))
}
