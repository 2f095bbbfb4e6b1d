//! Finds the secrets that a user's deployment or schedule has only because an admin has applied it.
//!
//! Such an object keeps its secrets when that admin loses the role, so that no service stops when someone leaves. But the
//! former admin cannot start it again, and `doctor` names it.

use std::collections::BTreeSet;

use super::check_use;
use crate::keys::{DeploymentKey, ScheduleKey, SecretKey};
use crate::ownership::{Actor, Owned as _};
use crate::record::{Deployment, RunTemplate, Schedule};
use crate::refusal::Rejection;
use crate::view::View;

/// The secrets of a run that a user has applied as an admin.
#[doc(hidden)]
pub struct AdminUse {
    /// The user.
    pub user: String,
    /// The names of the secrets.
    pub names: BTreeSet<String>,
}

impl AdminUse {
    fn new(actor: &Actor, run: &RunTemplate) -> Option<Self> {
        let (user, names) = (actor.name()?.to_owned(), run.options.secret_names(&run.spec.configuration));
        (super::restriction(actor).is_none() && !names.is_empty()).then_some(Self { user, names })
    }

    /// Returns those of a schedule.
    pub fn of_schedule(record: &Schedule) -> Option<Self> {
        Self::new(&record.actor(), &record.run)
    }

    /// Returns those of a deployment's desired generation.
    pub(crate) fn of_deployment(record: &Deployment) -> Option<Self> {
        let desired = record.generation(record.desired)?;
        Self::new(
            &Actor::recorded(desired.user.as_ref(), desired.restricted).for_team(record.team()),
            &desired.run,
        )
    }

    /// Returns each kind and name of an object, with the secrets that its user could not use as a submitter. Scope: the
    /// deployments, the schedules and the secrets.
    pub(crate) fn all(view: &View) -> Result<Vec<(&'static str, String, Self)>, Rejection> {
        let mut all = Vec::new();
        for (key, record) in view.all::<DeploymentKey>()? {
            all.extend(Self::of_deployment(&record).map(|used| ("deployment", key.name, used)));
        }
        for (key, record) in view.all::<ScheduleKey>()? {
            all.extend(Self::of_schedule(&record).map(|used| ("schedule", key.name, used)));
        }
        for (_, _, Self { user, names }) in &mut all {
            names.retain(|name| {
                matches!(view.readable(&SecretKey::new(name)), Ok(Some(secret)) if check_use(name, &secret, Some(user)).is_err())
            });
        }
        Ok(all)
    }
}
