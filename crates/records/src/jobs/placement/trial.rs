//! Asks the scheduler's own test whether a job that is not admitted yet would start.

use super::explain::describe;
use super::fleet::Fleet;
use super::gang::Gang;
use super::pass::{Accounts, Pass};
use super::queue::LineKey;
use super::server::Shape;
use crate::keys::{JobKey, QuotaKey};
use crate::names::JobId;
use crate::quotas;
use crate::record::{Caps, Job};
use crate::refusal::Rejection;
use crate::view::View;

/// Returns why `job` would have to wait. With `replaced`, the other live jobs keep their capacity and their share of the
/// quota, and that job and its TaskManagers release theirs. Without it, the cluster counts as idle.
/// Scope: the nodes and the quotas, and with `replaced` the live jobs and their owners.
pub(crate) fn why_unplaceable(
    view: &View,
    (id, job): (&JobId, &Job),
    replaced: Option<&JobId>,
    now_ms: u64,
) -> Result<Option<String>, Rejection> {
    let mut others = if replaced.is_some() { view.all::<JobKey>()? } else { Vec::new() };
    others.retain(|(key, other)| {
        let whole = other.task_manager().map_or_else(|| key.job.clone(), |member| member.application);
        other.placed.is_some() && !other.state.is_terminal() && Some(&whole) != replaced
    });
    let mut fleet = Fleet::of(view, others.iter().map(|(key, other)| (&key.job, &other.value)))?;
    let (user, mut accounts) = (quotas::user_of(job).to_owned(), Accounts::default());
    if let Some((QuotaKey { user: name }, quota)) = quotas::of_user(view, &user) {
        accounts.caps.insert(name, quota.caps);
    }
    let charged = accounts.charged.entry(user.clone()).or_default();
    for (_, other) in others.iter().filter(|(_, other)| quotas::user_of(other) == user) {
        *charged = charged.plus(Caps::charge(other.demand()));
    }
    let line =
        LineKey { shape: Shape::of(job), user, time_limit_ms: None, obstacle: None, gang: Gang::of(job) };
    let cause = Pass::new(&mut fleet, &accounts, now_ms).assign(&line, id, &|| Some(job)).err();
    Ok(cause.map(|cause| describe(&fleet, &line, cause)))
}

/// Returns the lines of Flink that are the default of a node that could run this JobManager. Scope: the nodes.
pub(crate) fn default_flink_lines(view: &View, job: &Job) -> Result<Vec<String>, Rejection> {
    let shape = Shape::of(job);
    let suitable = Fleet::idle(view)?.into_servers().filter(|server| server.suits(&shape));
    Ok(suitable.filter_map(|server| server.flink_line).collect())
}
