//! Checks that a job is consistent with its owner, attempts and packages (I6, I10 to I12, I15 to I18).

use std::collections::BTreeMap;

use super::Findings;
use crate::jobs::is_kept;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeKey, PackageKey, PinKey, UseKey};
use crate::nodes;
use crate::record::{Attempt, Job, JobKind, NodeRef, OnLostStore, PackageRef, PackageState, Resources};
use crate::rejection::Rejection;
use crate::view::View;

fn has_consistent_exit(job: &Job) -> bool {
    let has_ended = job.state.is_terminal();
    has_ended == job.exit.is_some() && has_ended == job.ended_at_ms.is_some()
}

fn has_consistent_attempts(job: &Job) -> bool {
    let follows = |pair: &[Attempt]| pair[0].number + 1 == pair[1].number && pair[0].epoch < pair[1].epoch;
    job.attempts.windows(2).all(follows) && job.attempts.last().map_or(0, |last| last.number) == job.attempt
}

fn has_started_too_often(job: &Job) -> bool {
    !job.spec.may_move() && job.main_starts() > 1
}

fn has_restarted_too_often(job: &Job) -> bool {
    job.spec.restart.budget().is_some_and(|budget| job.failures > budget)
}

/// True if the job has ended and, unless it has an owner key, violates none of this module's invariants.
pub(super) fn has_ended_soundly(job: &Job) -> bool {
    job.state.is_terminal()
        && job.pause_ms.is_none()
        && has_consistent_exit(job)
        && has_consistent_attempts(job)
        && !has_started_too_often(job)
        && !has_restarted_too_often(job)
}

/// True if the package was removed by force or has been replaced.
fn is_removed_or_replaced(view: &View, package: &PackageRef) -> Result<bool, Rejection> {
    let package_record = view.get(&PackageKey::new(&package.id))?;
    Ok(package_record.is_none_or(|package_record| {
        package_record.op != package.op || package_record.state == PackageState::Purging
    }))
}

/// I6: an active job has pinned each of its packages, except those removed by force.
pub(super) fn pinned(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, job) in view.all::<JobKey>()? {
        if job.state.is_terminal() {
            continue;
        }
        for package in job.packages() {
            let pin = or_skip!(view.get(&PinKey::new(&package.id, &key.job)));
            if pin.is_none_or(|pin| pin.op != package.op) && !or_skip!(is_removed_or_replaced(view, package))
            {
                found.note(&key, format!("has not pinned {}", package.id));
            }
        }
    }
    Ok(())
}

/// I10: an owner key belongs to an active job. Without a lease, it has an attempt of its epoch, which is kept or has a
/// fence. A lease is that of its node's registration, unless that has ended.
pub(super) fn owners(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, owner) in view.all::<JobOwnerKey>()? {
        let job = or_skip!(view.get(&JobKey::new(&key.job))).filter(|job| !job.state.is_terminal());
        let Some(job) = job else {
            found.note(&key, "its job has ended or does not exist");
            continue;
        };
        let is_same_epoch = job.attempts.last().is_some_and(|last| last.epoch == owner.create_revision);
        let may_lack_lease = !is_kept(&owner) || job.spec.on_lost_store == OnLostStore::Keep;
        if owner.lease == 0 && !(is_same_epoch && may_lack_lease) {
            found.note(&key, "has no lease, but its job has no kept attempt in this epoch");
        }
        let node = or_skip!(view.get(&NodeKey::new(&owner.node)));
        let lease = owner.fence.as_ref().map_or(owner.lease, |fence| fence.lease);
        let is_consistent = match node.filter(|node| node.create_revision == owner.incarnation) {
            Some(node) => node.lease == lease,
            // Only a process on the same work directory can reattach to the attempt.
            None => owner.work_dir.is_some(),
        };
        if !is_kept(&owner) && !is_consistent {
            found.note(&key, format!("the registration of its node {} has expired", owner.node));
        }
    }
    Ok(())
}

/// I11: a job has an exit if and only if it has ended.
pub(super) fn exits(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, job) in view.all::<JobKey>()? {
        if !has_consistent_exit(&job) {
            found.note(
                &key,
                format!(
                    "state {} is inconsistent with exit {:?} or the end time",
                    job.state.as_str(),
                    job.exit
                ),
            );
        }
    }
    Ok(())
}

/// I12: a cancel request belongs to an active job.
pub(super) fn cancels(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, _) in view.all::<JobCancelKey>()? {
        if or_skip!(view.get(&JobKey::new(&key.job))).is_none_or(|job| job.state.is_terminal()) {
            found.note(&key, "its job has ended or does not exist");
        }
    }
    Ok(())
}

/// I15: the jobs that a node owns take no more slots, memory and CPUs than it has.
pub(super) fn slots(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    let mut owned: BTreeMap<String, Resources> = BTreeMap::new();
    for (key, owner) in view.all::<JobOwnerKey>()? {
        let node_ref = NodeRef::new(owner.node.clone(), owner.incarnation);
        // A job of an earlier incarnation counts only once the current one has resumed it.
        let counts = nodes::is_alive(view, &node_ref)?;
        if let Some(job) = or_skip!(view.get(&JobKey::new(&key.job))).filter(|_| counts) {
            // A JobManager takes over the capacity of its standby, which then leaves the node.
            if let JobKind::Standby(standby) = &job.kind
                && or_skip!(view.get(&JobOwnerKey::new(&standby.application)))
                    .is_some_and(|leader| leader.node == owner.node)
            {
                continue;
            }
            let taken = owned.entry(owner.node.clone()).or_default();
            *taken = taken.plus(job.demand());
        }
    }
    for (name, taken) in owned {
        let key = NodeKey::new(&name);
        let capacity = or_skip!(view.get(&key)).map(|node| node.capacity()).unwrap_or_default();
        if !taken.fits_in(capacity) {
            found.note(&key, format!("its jobs take {taken}, but it has {capacity}"));
        }
    }
    Ok(())
}

/// I16: attempt numbers are consecutive and their epochs increase. Under strategy `none`, main() starts at most once.
pub(super) fn attempts(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, job) in view.all::<JobKey>()? {
        if !has_consistent_attempts(&job) {
            found.note(
                &key,
                format!(
                    "attempt {} is inconsistent with the attempt history {:?}",
                    job.attempt, job.attempts
                ),
            );
        }
        if has_started_too_often(&job) {
            let starts = job.main_starts();
            found.note(&key, format!("started {starts} times, but may start only once"));
        }
        if let (Some(owner), Some(last)) =
            (or_skip!(view.get(&JobOwnerKey::new(&key.job))), job.attempts.last())
            && last.epoch > owner.create_revision
        {
            found.note(&key, "an attempt has a newer epoch than the owner");
        }
    }
    Ok(())
}

/// I17: a started attempt on a live node holds a use of each package there, except those removed by force.
pub(super) fn uses(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, owner) in view.all::<JobOwnerKey>()? {
        let Some(job) = or_skip!(view.get(&JobKey::new(&key.job))) else { continue };
        let node_ref = NodeRef::new(owner.node.clone(), owner.incarnation);
        let runs_here = |last: &Attempt| last.epoch == owner.create_revision && !last.not_started;
        let is_started = job.attempts.last().is_some_and(runs_here);
        if !is_started || !nodes::is_alive(view, &node_ref)? {
            continue;
        }
        for package in job.packages() {
            let held = or_skip!(view.get(&UseKey::new(&package.id, &owner.node, &key.job.to_string())));
            if held.is_none_or(|held| held.op != package.op)
                && !or_skip!(is_removed_or_replaced(view, package))
            {
                found.note(&key, format!("runs on {} without a use record", package.id));
            }
        }
    }
    Ok(())
}

/// I18: restarts stay within the strategy's limit, and a job in a restart delay is neither owned nor placed.
pub(super) fn restarts(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, job) in view.all::<JobKey>()? {
        if has_restarted_too_often(&job) {
            let strategy = job.spec.restart.as_str();
            found.note(&key, format!("{} restarts exceed the limit of strategy {strategy}", job.failures));
        }
        let is_owned = or_skip!(view.get(&JobOwnerKey::new(&key.job))).is_some();
        if job.pause_ms.is_some() && (is_owned || job.placed.is_some() || job.state.is_terminal()) {
            found.note(
                &key,
                format!("has a restart delay, but is owned, placed or ended (state {})", job.state.as_str()),
            );
        }
    }
    Ok(())
}
