//! Checks that a deployment is consistent with its generations and jobs (I20).

use super::Findings;
use crate::keys::{DeploymentKey, JobKey};
use crate::rejection::Rejection;
use crate::view::View;

/// I20: a deployment has the generations that it names, and its only active job is its current one, besides held ones.
pub(super) fn jobs(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    let deployments = view.all::<DeploymentKey>()?;
    for (key, record) in &deployments {
        let named = [Some(record.desired), record.stable, record.current.as_ref().map(|it| it.generation)];
        if let Some(number) = named.into_iter().flatten().find(|number| record.generation(*number).is_none())
        {
            found.note(key, format!("its generation {number} is missing"));
        }
    }
    for (key, job) in view.all::<JobKey>()? {
        let Some(member) =
            job.membership.as_ref().filter(|_| !job.state.is_terminal() && !job.kind.holds_job_back())
        else {
            continue;
        };
        let deployment = or_skip!(view.get(&DeploymentKey::new(&member.deployment)));
        if deployment.is_none_or(|deployment| deployment.job() != Some(&key.job)) {
            found.note(&key, format!("is active, but is not the job of deployment {}", member.deployment));
        }
    }
    Ok(())
}
