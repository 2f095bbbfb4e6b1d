//! Finds the deployments, schedules and runs that refer to a secret which their owner may not use.

use std::collections::BTreeMap;

use super::OwnerRights;
use crate::keys::{DeploymentKey, JobKey, ScheduleKey, SecretGrantKey};
use crate::record::Secret;
use crate::rejection::Rejection;
use crate::secrets::check_use;
use crate::view::View;

/// Returns what cannot start its next job or attempt, such as `deployment billing`, by the owner who lacks the right.
/// Scope: a dispatcher's watch cache.
pub fn denied_a_secret(
    view: &View,
    name: &str,
    secret: &Secret,
) -> Result<BTreeMap<String, Vec<String>>, Rejection> {
    let mut denied: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut note = |owner: Option<&str>, object: String| {
        if let Some(owner) = owner.filter(|_| check_use(name, secret, owner).is_err()) {
            denied.entry(owner.to_owned()).or_default().push(object);
        }
    };
    let uses_it = |rights: &OwnerRights<'_>| rights.secret_names().contains(name);
    for (key, record) in view.all::<DeploymentKey>()? {
        if let Some(rights) = OwnerRights::of_deployment(&record).filter(uses_it) {
            note(rights.owner(), format!("deployment {}", key.name));
        }
    }
    for (key, record) in view.all::<ScheduleKey>()? {
        let rights = OwnerRights::of_schedule(&record);
        if uses_it(&rights) {
            note(rights.owner(), format!("schedule {}", key.name));
        }
    }
    for (key, grant) in view.all::<SecretGrantKey>()? {
        let key = JobKey::new(&key.job);
        if grant.names.contains(name)
            && view.knows(&key)
            && let Some(job) = view.readable(&key)?.filter(|job| job.membership.is_none())
        {
            note(grant.restricted_to.as_deref(), format!("run {}", job.trigger));
        }
    }
    Ok(denied)
}
