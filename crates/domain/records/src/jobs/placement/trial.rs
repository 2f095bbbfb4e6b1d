//! Asks the scheduler's own test whether a job that is not admitted yet would start. Like the scheduler, it counts
//! the capacity and the quota of standby JobManagers as free.

use kv_client::Stored;

use super::explain::{describe, involves_capabilities};
use super::fleet::Fleet;
use super::gang::Gang;
use super::node::Shape;
use super::pass::{Accounts, Pass};
use super::queue::LineKey;
use crate::jobs::task_manager::{MAX_TASK_MANAGERS, new_task_manager};
use crate::keys::{JobKey, JobOwnerKey, QuotaKey};
use crate::names::JobId;
use crate::quotas;
use crate::record::{Caps, Job, TaskManager, WaitReason};
use crate::rejection::Rejection;
use crate::view::View;

/// Why a job would have to wait.
pub(crate) struct Unplaceable {
    /// The wait reason that it would get.
    pub reason: WaitReason,
    /// True if a part of the cause is that nodes lack its capabilities, such as its line of Flink.
    pub involves_capabilities: bool,
}

/// Returns why `job` would have to wait. With `replaced`, the other live jobs keep their capacity and their share of the
/// quota, and that job and its TaskManagers release theirs. Without it, the cluster counts as idle.
/// Scope: the nodes and the quotas, and with `replaced` the live jobs and their owners.
pub(crate) fn why_unplaceable(
    view: &View,
    (id, job): (&JobId, &Job),
    replaced: Option<&JobId>,
    now_ms: u64,
) -> Result<Option<Unplaceable>, Rejection> {
    let count = job.application().map_or(0, |application| job.wanted_task_managers(application));
    if count > MAX_TASK_MANAGERS {
        let text =
            format!("the application needs {count} TaskManagers, and the limit is {MAX_TASK_MANAGERS}");
        return Ok(Some(Unplaceable { reason: WaitReason::other(text), involves_capabilities: false }));
    }
    let mut others = if replaced.is_some() { owned_jobs(view)? } else { Vec::new() };
    others.retain(|(key, other)| {
        let whole = other.task_manager().map_or_else(|| key.job.clone(), |member| member.application.clone());
        Some(&whole) != replaced
    });
    let (mut fleet, accounts, line) = beside(view, &others, job)?;
    let cause = Pass::new(&mut fleet, &accounts, now_ms).assign(&line, id, &|| Some(job)).err();
    Ok(cause.map(|cause| Unplaceable {
        reason: describe(&fleet, &line, cause),
        involves_capabilities: involves_capabilities(&fleet, &line, cause),
    }))
}

/// Returns how many of `wanted` TaskManagers a running application can have, with those that are placed, and why it cannot
/// have more. Scope: the nodes, the quotas, and the live jobs with their owners.
pub(crate) fn task_manager_capacity(
    view: &View,
    (id, job): (&JobId, &Job),
    wanted: u64,
    now_ms: u64,
) -> Result<(u64, Option<WaitReason>), Rejection> {
    let (application, placed) = (job.application().cloned().unwrap_or_default(), owned_jobs(view)?);
    let is_own = |other: &Job| {
        other
            .task_manager()
            .is_some_and(|it| it.application == *id && application.task_managers.contains(&it.number))
    };
    let own = placed.iter().filter(|(_, other)| is_own(other)).count() as u64;
    let (_, member) = new_task_manager((id, job), &application, application.last_number + 1, now_ms)?;
    let (mut fleet, accounts, line) = beside(view, &placed, &member)?;
    let mut pass = Pass::new(&mut fleet, &accounts, now_ms);
    for (count, number) in (own..wanted).zip(application.last_number + 1..) {
        if let Err(cause) = pass.assign(&line, &TaskManager::job_id(id, number), &|| Some(&member)) {
            return Ok((count, Some(describe(&fleet, &line, cause))));
        }
    }
    Ok((wanted, None))
}

/// Returns the jobs that hold capacity, without parsing those that wait, which may be very many. It lacks a job between its
/// placement and its claim, as any slightly older view would.
pub(crate) fn owned_jobs(view: &View) -> Result<Vec<(JobKey, Stored<Job>)>, Rejection> {
    let mut jobs = Vec::new();
    for JobOwnerKey { job } in view.keys()? {
        let key = JobKey { job };
        let found = if view.knows(&key) { view.readable(&key)? } else { None };
        jobs.extend(found.filter(|job| !job.state.is_terminal()).map(|job| (key, job)));
    }
    Ok(jobs)
}

/// Returns the scheduler's state if only `others` held capacity, and the line in which `job` would wait.
fn beside(
    view: &View,
    others: &[(JobKey, Stored<Job>)],
    job: &Job,
) -> Result<(Fleet, Accounts, LineKey), Rejection> {
    let fleet = Fleet::of(view, others.iter().map(|(key, other)| (&key.job, &other.value)))?;
    let (user, mut accounts) = (quotas::user_of(job).to_owned(), Accounts::default());
    if let Some((QuotaKey { user: name }, quota)) = quotas::of_user(view, &user) {
        accounts.caps.insert(name, *quota.caps);
    }
    for (_, other) in others {
        let charged = accounts.sum_for(other);
        *charged = charged.plus(Caps::charge(other.demand()));
    }
    let line = LineKey {
        shape: Shape::of(job),
        user,
        time_limit_ms: None,
        obstacle: None,
        gang: Gang::of(job),
        partner: None,
    };
    Ok((fleet, accounts, line))
}

/// Returns the lines of Flink that are the default of a node that could run this JobManager. Scope: the nodes.
pub(crate) fn default_flink_lines(view: &View, job: &Job) -> Result<Vec<String>, Rejection> {
    let shape = Shape::of(job);
    let suitable = Fleet::idle(view)?.into_nodes().filter(|node| node.suits(&shape));
    Ok(suitable.filter_map(|node| node.flink_line).collect())
}
