//! Finds and adopts orphans: runs in progress that have no owner key in the same view. Because this is a state and not
//! an event, a dispatcher cannot miss it.

use kv_types::{LeaseId, Revision};

use crate::keys::{NodeKey, RunKey, RunOwnerKey};
use crate::names::TriggerId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{NodeRef, Phase, RunOwner};
use crate::rejection::Rejection;
use crate::view::View;

/// Returns the runs in progress that have no owner. Scope: all runs and run owners.
pub fn orphans(view: &View) -> Result<Vec<TriggerId>, Rejection> {
    let mut found = Vec::new();
    for (key, run) in view.all::<RunKey>()? {
        if run.phase != Phase::Completed && view.get(&RunOwnerKey::new(&key.trigger))?.is_none() {
            found.push(key.trigger);
        }
    }
    Ok(found)
}

/// Makes `me` the owner of an orphan, and returns the epoch. Scope: [`crate::Scope::run`] and the nodes.
pub fn adopt(
    view: &View,
    trigger: &TriggerId,
    me: &NodeRef,
    lease: LeaseId,
) -> Result<Plan<Revision>, Rejection> {
    let (run_key, owner_key) = (RunKey::new(trigger), RunOwnerKey::new(trigger));
    let run =
        view.get(&run_key)?.ok_or_else(|| Rejection::not_found(format!("there is no run {trigger}")))?;
    if run.phase == Phase::Completed {
        return Err(Rejection::wrong_state(format!("run {trigger} is completed")));
    }
    match view.get(&owner_key)? {
        Some(owner) if owner.node == me.node && owner.incarnation == me.incarnation => {
            Ok(Plan::already(owner.create_revision))
        }
        Some(owner) => Err(Rejection::fenced(format!("run {trigger} is owned by dispatcher {}", owner.node))),
        None => {
            let record =
                RunOwner { node: me.node.clone(), incarnation: me.incarnation, extra: Default::default() };
            Ok(TxnBuilder::new()
                .if_absent(&owner_key)
                .if_unchanged(&run_key, &run)
                .if_created_at(&NodeKey::new(&me.node), me.incarnation)
                .put_leased(&owner_key, &record, lease)
                .returning_with_revision(|epoch| epoch))
        }
    }
}
