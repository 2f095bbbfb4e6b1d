//! Records an operator's requests to cordon or drain a node, and says what they mean for its jobs.

use super::nodes_line;
use crate::keys::{NodeDrainKey, NodeKey, NodeSeenKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, JobKind, NodeDrain, Role};
use crate::rejection::Rejection;
use crate::time::{Deadline, Now};
use crate::view::View;

/// Requests that a node take no new jobs and release those that may move. A job whose main() may start only once stays
/// until it ends. With `within_ms`, batch jobs stay until they end, or for that long. Scope: [`crate::Scope::nodes`].
pub fn drain(
    view: &View,
    node: &str,
    now: impl Into<Now>,
    within_ms: Option<u64>,
) -> Result<Plan<()>, Rejection> {
    let now = now.into();
    let mut record = NodeDrain { since_ms: now.date_ms, ..NodeDrain::default() };
    if let Some(duration_ms) = within_ms {
        let deadline = now.after(duration_ms);
        record.deadline_ms = Some(deadline.date_ms);
        record.steady_deadline_ms = deadline.steady_ms;
    }
    close(view, node, record)
}

/// Requests that a node take no new jobs, and keep those that it has. A drain stays in effect.
/// Scope: [`crate::Scope::nodes`], or [`super::departures_scope`] to accept a node that has left.
pub fn cordon(view: &View, node: &str, now_ms: u64) -> Result<Plan<()>, Rejection> {
    if view.created_at(&NodeDrainKey { node: node.into() })?.is_some() {
        return Ok(Plan::already(()));
    }
    only_cordon(view, node, now_ms)
}

/// Like [`cordon`], but ends a drain.
pub fn only_cordon(view: &View, node: &str, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let mut record = NodeDrain { since_ms: now_ms, ..NodeDrain::default() };
    record.is_cordon = true;
    close(view, node, record)
}

fn close(view: &View, node: &str, record: NodeDrain) -> Result<Plan<()>, Rejection> {
    let key = NodeDrainKey { node: node.into() };
    let terms = |it: &NodeDrain| (it.is_cordon, it.deadline_ms);
    let exists = view.created_at(&key)?.is_some();
    if exists && terms(&view.readable(&key)?.map(|it| it.value).unwrap_or_default()) == terms(&record) {
        return Ok(Plan::already(()));
    }
    let is_plain = terms(&record) == (false, None);
    match view.get(&NodeKey { node: node.into() })? {
        None if (exists && is_plain) || ran_jobs(view, node)? => {}
        None => {
            let line = nodes_line(view)?;
            return Err(Rejection::not_found(format!("there is no live node {node}; {line}")));
        }
        Some(found) if !found.runs_jobs() => {
            let line = nodes_line(view)?;
            return Err(Rejection::wrong_state(format!(
                "node {node} runs no jobs: nothing to drain; {line}"
            )));
        }
        Some(_) => {}
    }
    Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &record).returning(()))
}

fn ran_jobs(view: &View, node: &str) -> Result<bool, Rejection> {
    let key = NodeSeenKey { node: node.into() };
    Ok(view.knows(&key) && view.readable(&key)?.is_some_and(|seen| seen.roles.contains(&Role::Jobmaster)))
}

/// Deletes a node's cordon or drain request, if there is one. Scope: [`crate::Scope::nodes`].
pub fn cancel_drain(view: &View, node: &str) -> Result<Plan<()>, Rejection> {
    let key = NodeDrainKey { node: node.into() };
    if view.is_damaged(&key)? {
        return Ok(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key).returning(()));
    }
    let Some(held) = view.get(&key)? else { return Ok(Plan::already(())) };
    Ok(TxnBuilder::new().if_unchanged(&key, &held).delete(&key).returning(()))
}

/// True if an operator has closed the node to new jobs, by a cordon or a drain.
pub fn is_draining(view: &View, node: &str) -> Result<bool, Rejection> {
    Ok(view.created_at(&NodeDrainKey { node: node.into() })?.is_some())
}

/// True if the node takes no new jobs, but keeps those that it has.
pub fn is_cordoned(view: &View, node: &str) -> Result<bool, Rejection> {
    Ok(view.readable(&NodeDrainKey { node: node.into() })?.is_some_and(|drain| drain.is_cordon))
}

/// Returns from when a started job must leave the node, or `None` if it may stay. An unreadable request counts as a drain.
pub fn leaves_at(view: &View, node: &str, job: &Job) -> Result<Option<Deadline>, Rejection> {
    if !is_draining(view, node)? {
        return Ok(None);
    }
    let drain = view.readable(&NodeDrainKey { node: node.into() })?.map(|it| it.value).unwrap_or_default();
    Ok((!drain.is_cordon).then(|| match drain.deadline_ms.filter(|_| is_batch(job)) {
        Some(date_ms) => Deadline { date_ms, steady_ms: drain.steady_deadline_ms },
        None => Deadline { date_ms: 0, steady_ms: None },
    }))
}

/// True if a started job must leave the node now.
pub fn must_leave(view: &View, node: &str, job: &Job, now: Now) -> bool {
    let Ok(Some(mut deadline)) = leaves_at(view, node, job) else { return false };
    let drain = view.readable(&NodeDrainKey { node: node.into() }).ok().flatten();
    let length_ms = deadline.date_ms.saturating_sub(drain.map_or(0, |drain| drain.since_ms));
    if deadline.left_ms(now) > length_ms.saturating_add(cluster_clock::TOLERANCE_MS) {
        // A restore from etcd's format has reset steady time.
        deadline.steady_ms = None;
    }
    deadline.has_passed(now)
}

/// True for a job that is expected to end by itself. One on a session cluster is not disturbed when its owner moves.
pub(crate) fn is_batch(job: &Job) -> bool {
    if job.membership.is_some() {
        return false;
    }
    match &job.kind {
        JobKind::Process => true,
        JobKind::Application(_) | JobKind::Check(_) => {
            job.tracking.backend.as_ref().is_some_and(|backend| backend.is_batch)
        }
        JobKind::SessionJob | JobKind::TaskManager(_) | JobKind::Standby(_) => false,
    }
}
