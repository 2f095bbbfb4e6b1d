//! Begins a job's package uses and its attempt in one transaction, on a node that already has the packages.

use kv_types::limits::MAX_TXN_OPS;
use kv_types::{LeaseId, Revision};

use super::owner::{owned, start_attempt};
use crate::keys::{CopyKey, NodeKey, PackageKey, PinKey};
use crate::names::JobId;
use crate::packages::{BeginUse, begin_use};
use crate::plan::Plan;
use crate::record::{NodeRef, PackageRef};
use crate::rejection::Rejection;
use crate::time::Now;
use crate::view::{Scope, View};

impl Scope {
    /// Selects the input of [`start_with_uses`]: the job, the node, and each package with its pin, copy and use.
    pub fn start_with_uses(job: &JobId, packages: &[PackageRef], node: &str) -> Self {
        let name = node.to_owned();
        let scope = Self::start(job, packages, node).and_key(&NodeKey::new(&name));
        packages.iter().fold(scope, |scope, PackageRef { id: package, .. }| {
            scope
                .and_key(&PackageKey::new(package))
                .and_key(&CopyKey::new(package, &name))
                .and_key(&PinKey::new(package, job))
        })
    }
}

/// Combines [`begin_use`] for each package with [`start_attempt`], under the preconditions of both. `lease` is the
/// owner's. Fails with [`crate::Class::NotYet`] if the job needs the separate steps: the owner's incarnation has not
/// reported a copy, or the preconditions do not fit into one transaction. Scope: [`Scope::start_with_uses`].
pub fn start_with_uses(
    view: &View,
    job: &JobId,
    epoch: Revision,
    lease: LeaseId,
    now: impl Into<Now>,
) -> Result<Plan<u32>, Rejection> {
    let now = now.into();
    let owned = owned(view, job, epoch)?;
    if owned.started().is_ok() {
        return start_attempt(view, job, epoch, now);
    }
    let me = NodeRef::new(owned.owner.node.clone(), owned.owner.incarnation);
    let mut uses = Plan::already(());
    for PackageRef { id: package, op, .. } in owned.found.packages() {
        if view.get(&CopyKey::new(package, &me.node))?.is_none_or(|copy| copy.incarnation != me.incarnation) {
            return Err(Rejection::not_yet(format!("node {} has not verified package {package}", me.node)));
        }
        let request = BeginUse {
            package: package.clone(),
            op: op.clone(),
            me: me.clone(),
            lease,
            holder: job.to_string(),
            job: Some(job.clone()),
            epoch: Some(epoch),
            attempt: owned.found.attempt + 1,
            now_ms: now.date_ms,
        };
        uses = uses.then(view, |view| begin_use(view, &request))?;
    }
    let plan = uses.then(view, |view| start_attempt(view, job, epoch, now))?;
    // A replica that confines nodes adds a compare.
    if plan.txn().compare.len() >= MAX_TXN_OPS {
        return Err(Rejection::not_yet(format!(
            "job {job} has too many packages to start in one transaction"
        )));
    }
    Ok(plan)
}
