//! Decides who may read a private package, which holds the local files, the script or the attached JAR of a job.
//!
//! Those are inputs of a run, like its arguments. A job can print its packages, so using one counts as reading it.

use kv_client::TypedKey as _;

use crate::keys::{DeploymentKey, JobKey, PinKey, ScheduleKey, below};
use crate::names::PackageId;
use crate::ownership::{Actor, Owned as _, describe_owner};
use crate::record::{Package, PackageOrigin, Pin, Schedule};
use crate::rejection::Rejection;
use crate::view::View;

/// Fails if the package is private, unless the actor may change it or something that uses it. The owners of the two differ
/// after a team has adopted a job, for example. Scope: the package's pins, and the records that hold them.
pub fn check_readable(
    view: &View,
    package_id: &PackageId,
    package: &Package,
    actor: &Actor,
) -> Result<(), Rejection> {
    if package.origin != PackageOrigin::Private || actor.may_change(package.owned_by()) {
        return Ok(());
    }
    let pins = view.under::<PinKey>(&below(PinKey::PREFIX, package_id)).unwrap_or_default();
    if pins.iter().any(|(key, pin)| may_change_holder(view, key, pin, actor)) {
        return Ok(());
    }
    let owner = package.owned_by().map_or_else(|| "a job without an owner".to_owned(), describe_owner);
    Err(Rejection::wrong_state(format!(
        "package {package_id} is private to {owner}: only users who may change its job can read or use it; \
         send your own copy of the files, or share them with metactl icp create"
    )))
}

/// The pin of a deployment or a schedule has its name in the place of a trigger id. The id tells which of them it is.
fn may_change_holder(view: &View, key: &PinKey, pin: &Pin, actor: &Actor) -> bool {
    let name = &pin.trigger.to_string();
    if let Ok(Some(job)) = view.readable(&JobKey::new(&key.job)) {
        return actor.may_change(job.owned_by());
    }
    if key.job == Schedule::pin_holder(name) {
        let schedule = view.readable(&ScheduleKey::new(name));
        return matches!(schedule, Ok(Some(schedule)) if actor.may_change(schedule.owned_by()));
    }
    let Ok(Some(deployment)) = view.readable(&DeploymentKey::new(name)) else { return false };
    key.job == deployment.pin_holder() && actor.may_change(deployment.owned_by())
}
