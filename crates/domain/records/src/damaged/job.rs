//! Makes a job cancellable whose record, owner key or cancel request is damaged.

use kv_client::TypedKey;

use super::{UNKNOWN, discard_in};
use crate::jobs::{Cancel, is_kept};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeKey, PinKey, RunKey};
use crate::names::{JobId, PackageId};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Attempt, Engine, Job, JobOwner, JobSpec, JobState, NodeRef, OnLostStore, PackageRef, Placed,
    RestartStrategy, RunResult,
};
use crate::rejection::{Class, Rejection};
use crate::view::{Scope, View};

/// True if [`salvage_job`] has work to do. Scope: the job ([`Scope::and_job`]).
pub fn is_job_damaged(view: &View, job: &JobId) -> Result<bool, Rejection> {
    Ok(view.is_damaged(&JobKey::new(job))?
        || view.is_damaged(&JobOwnerKey::new(job))?
        || view.is_damaged(&JobCancelKey::new(job))?)
}

/// The scope of [`salvage_job`]. It holds every run and pin, so check [`is_job_damaged`] first.
pub fn job_scope(job: &JobId) -> Scope {
    Scope::nodes().and_job(job).and_all::<RunKey>().and_all::<PinKey>()
}

/// Replaces the damaged records of a job that is to be cancelled. Scope: [`job_scope`].
pub fn salvage_job(view: &View, cancel: &Cancel) -> Result<Plan<()>, Rejection> {
    let id = &cancel.job;
    let (key, owner_key, cancel_key) = (JobKey::new(id), JobOwnerKey::new(id), JobCancelKey::new(id));
    let txn = TxnBuilder::new()
        .if_unchanged_since(view, &key)
        .if_unchanged_since(view, &owner_key)
        .if_unchanged_since(view, &cancel_key);
    let intent = cancel.intent(false);
    if view.is_damaged(&key)? {
        // Written together: the cancel request keeps every node from starting the placeholder.
        let txn = txn.put_job(id, None, &placeholder(view, cancel)?);
        return Ok(txn.put(&cancel_key, &intent).returning(()));
    }
    let Some(job) = view.get(&key)?.filter(|job| !job.state.is_terminal()) else {
        return Ok(discard_in(view, discard_in(view, txn, &owner_key)?, &cancel_key)?.returning(()));
    };
    let txn = txn.when(view.is_damaged(&cancel_key)?, |txn| txn.put(&cancel_key, &intent));
    let txn = if view.is_damaged(&owner_key)? { restore_owner(view, txn, &owner_key, &job)? } else { txn };
    let has_repaired = !txn.is_empty();
    Ok(txn.when(has_repaired, |txn| txn.wake_node(id, &job)).returning(()))
}

/// Rewrites the owner key from the job's record. A put keeps the create revision, which is the epoch.
fn restore_owner(
    view: &View,
    txn: TxnBuilder,
    key: &JobOwnerKey,
    job: &Job,
) -> Result<TxnBuilder, Rejection> {
    let epoch = view.created_at(key)?;
    let started = job.attempts.last().filter(|attempt| Some(attempt.epoch) == epoch);
    let placed = job.placed.as_ref().map(|at| NodeRef::new(at.node.clone(), at.incarnation));
    let Some(NodeRef { node, mut incarnation, .. }) = started.map(|attempt| attempt.owner.clone()).or(placed)
    else {
        // A job without a placement cannot have been claimed.
        return Ok(txn.delete(key));
    };
    let node_key = NodeKey::new(&node);
    let registration = view.get(&node_key)?;
    let lease = match &registration {
        _ if started.is_some() && job.spec.on_lost_store == OnLostStore::Keep => 0,
        Some(registration) if registration.create_revision == incarnation => registration.lease,
        // A later process may have reattached to the attempt.
        Some(registration) if started.is_some() => {
            incarnation = registration.create_revision;
            registration.lease
        }
        None if started.is_some() => {
            let text = format!(
                "the owner key of job {} is damaged, and node {node}, which may still be running the job, is not \
                 registered: start the node, or make sure that its jobs are gone and run metactl del {}; then cancel \
                 again",
                key.job,
                key.encode()
            );
            return Err(Rejection::new(Class::Unreadable, text));
        }
        // The key would have expired with that incarnation's lease.
        _ => return Ok(txn.if_not_created_at(&node_key, incarnation).delete(key)),
    };
    let work_dir = registration.and_then(|registration| registration.value.work_dir);
    let owner = JobOwner::new(node, incarnation, work_dir, job);
    Ok(txn.if_unchanged_since(view, &node_key).put_leased(key, &owner, lease))
}

/// A CANCELLING job that lists the pinned packages, so that its end releases their pins and uses.
fn placeholder(view: &View, cancel: &Cancel) -> Result<Job, Rejection> {
    let id = &cancel.job;
    let owner_key = JobOwnerKey::new(id);
    if view.is_damaged(&owner_key)? {
        let text = format!(
            "the record and the owner key of job {id} are both damaged: stop the node that runs it, delete the owner \
             key with metactl del {}, and cancel again",
            owner_key.encode()
        );
        return Err(Rejection::new(Class::Unreadable, text));
    }
    let owner = view.get(&owner_key)?;
    let run = view.all::<RunKey>()?.into_iter().find(|(_, run)| run.job == *id);
    let mut trigger = run.as_ref().map(|(key, _)| key.trigger.clone());
    let mut packages = Vec::new();
    for key in view.keys::<PinKey>()?.into_iter().filter(|key| key.job == *id) {
        let pin = view.readable(&key)?;
        trigger = trigger.or_else(|| pin.as_ref().map(|pin| pin.trigger.clone()));
        packages.push(PackageRef::new(key.package, pin.map_or_else(|| UNKNOWN.into(), |pin| pin.value.op)));
    }
    let run = run.map(|(_, run)| run.value);
    let program = match (packages.pop(), &run) {
        (Some(package), _) => package,
        (None, Some(run)) => run.program.clone(),
        (None, None) => PackageRef::new(PackageId::new(UNKNOWN, "0")?, UNKNOWN.into()),
    };
    let slots = owner.as_ref().map_or(1, |owner| owner.slots);
    let spec = JobSpec {
        // Only a job on a Flink cluster takes no slots.
        engine: if slots == 0 { Engine::Flink } else { Engine::Process },
        name: UNKNOWN.into(),
        program,
        jar_file: String::new(),
        class_path: packages,
        entry_class: None,
        args: Vec::new(),
        parallelism: slots.max(1),
        savepoint_path: None,
        restore_mode: None,
        allow_non_restored_state: false,
        configuration: Default::default(),
        restart: RestartStrategy::None,
        on_lost_store: if owner.as_ref().is_some_and(is_kept) {
            OnLostStore::Keep
        } else {
            OnLostStore::Kill
        },
        extra: Default::default(),
    };
    // An owned job stays placed on its owner, which watches only the jobs that are placed on it.
    let placed = owner.as_ref().map(|owner| Placed {
        node: owner.node.clone(),
        incarnation: owner.incarnation,
        at_ms: cancel.now_ms,
        extra: Default::default(),
    });
    let attempt = owner.map(|owner| Attempt {
        number: 1,
        owner: NodeRef::new(owner.node.clone(), owner.incarnation),
        epoch: owner.create_revision,
        ..Attempt::default()
    });
    let created = run.as_ref().filter(|run| matches!(run.result, Some(RunResult::Jobid(_))));
    let trigger = trigger.map_or_else(|| UNKNOWN.parse(), Ok)?;
    Ok(Job {
        state: JobState::Cancelling,
        attempt: u32::from(attempt.is_some()),
        attempts: attempt.into_iter().collect(),
        placed,
        created_at_ms: created.and_then(|run| run.completed_at_ms),
        ..Job::new(spec, trigger, run.map_or(cancel.now_ms, |run| run.accepted_at_ms))
    })
}
