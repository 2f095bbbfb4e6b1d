//! Plans the writes to an owner key's fence: the owner sets it, and others evict the job.

use std::collections::BTreeSet;

use kv_client::Stored;
use kv_types::Revision;

use crate::jobs::{is_kept, owned};
use crate::keys::{JobKey, JobOwnerKey, NodeKey, UseKey};
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Fence, JobOwner, NodeRef};
use crate::rejection::Rejection;
use crate::view::View;

/// The longest TTL of a fence with witnesses.
pub const MAX_TTL_MS: u64 = 3_600_000;

/// Gives the owner key of a running attempt this fence, and transfers it to `me` if an earlier incarnation on the same
/// work directory has it. That needs a use of each package. It always writes, so that no earlier write can follow it.
/// Scope: [`crate::Scope::start`] and the node.
pub fn set_fence(
    view: &View,
    job: &JobId,
    epoch: Revision,
    me: &NodeRef,
    fence: &Fence,
) -> Result<Plan<()>, Rejection> {
    let mut owned = owned(view, job, epoch)?;
    let node = nodes::registration(view, me)?;
    if owned.owner.node != me.node || owned.owner.work_dir != node.work_dir || node.lease != fence.lease {
        return Err(Rejection::fenced(format!(
            "job {job} runs on node {}; this process has another name, work directory or lease",
            owned.owner.node
        )));
    }
    owned.started()?;
    let read = owned.owner.clone();
    owned.owner.value.incarnation = me.incarnation;
    let txn = match read.incarnation == me.incarnation {
        true => TxnBuilder::new(),
        false => owned.packages_in_use(view, job)?,
    };
    let is_leased = fence.witnesses.is_empty();
    owned.owner.value.fence = (!is_leased).then(|| fence.clone());
    Ok(txn
        .if_unchanged(&owned.owner_key, &read)
        .if_created_at(&NodeKey::new(&me.node), me.incarnation)
        .put_leased(&owned.owner_key, &owned.owner.value, if is_leased { fence.lease } else { 0 })
        .returning(()))
}

/// Ends the epoch of an attempt that is known to be dead, as the expiry of a lease does. Returns false if the owner key
/// is no longer the one that was `read`, or is that of a kept job. Scope: the job ([`crate::Scope::and_job`]).
pub fn evict(view: &View, job: &JobId, read: &Stored<JobOwner>) -> Result<Plan<bool>, Rejection> {
    if is_kept(read) { Ok(Plan::already(false)) } else { end_epoch(view, job, read) }
}

/// Like [`evict`], on an operator's word that the node's host is down, and also for a kept job. Returns false if a
/// process is registered on the job's work directory. Scope: the job and the nodes.
pub fn declare_dead(view: &View, job: &JobId, read: &Stored<JobOwner>) -> Result<Plan<bool>, Rejection> {
    let node = view.get(&NodeKey::new(&read.node))?;
    if read.lease != 0 || node.is_some_and(|node| node.work_dir == read.work_dir) {
        return Ok(Plan::already(false));
    }
    end_epoch(view, job, read)
}

/// Records the wall-clock time at which a job will move that only the outage timeout can evict. It is for display, and
/// the owner's next fence removes it. Scope: the job.
pub fn note_stranded(view: &View, job: &JobId, read: &Stored<JobOwner>, moves_at_ms: u64) -> Plan<()> {
    let key = JobOwnerKey::new(job);
    if crate::mod_revision(view, &key) != read.mod_revision || read.fence.is_none() {
        return Plan::already(());
    }
    let mut owner = read.value.clone();
    owner.fence = read.fence.clone().map(|fence| Fence { moves_at_ms: Some(moves_at_ms), ..fence });
    TxnBuilder::new().if_unchanged(&key, read).put(&key, &owner).returning(())
}

fn end_epoch(view: &View, job: &JobId, read: &Stored<JobOwner>) -> Result<Plan<bool>, Rejection> {
    let key = JobOwnerKey::new(job);
    if crate::mod_revision(view, &key) != read.mod_revision {
        return Ok(Plan::already(false));
    }
    let mut uses = BTreeSet::new();
    if let Some(job_record) = view.readable(&JobKey::new(job))? {
        uses.extend(
            job_record.packages().map(|package| UseKey::new(&package.id, &read.node, &job.to_string())),
        );
    }
    Ok(uses
        .iter()
        .fold(TxnBuilder::new().if_unchanged(&key, read), TxnBuilder::delete)
        .delete(&key)
        .returning(true))
}
