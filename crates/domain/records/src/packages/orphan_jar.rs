//! Removes the package of an uploaded JAR that has no JAR id. Either its dispatcher died before it stored the id, or
//! the id was deleted. That may have been a mistake, so the nodes keep the files until they need the space.

use kv_client::TypedKey;

use super::held::unless_held;
use super::start_removal;
use crate::keys::{JarKey, PackageKey};
use crate::names::PackageId;
use crate::plan::Plan;
use crate::record::{PackageOrigin, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// The name prefix of an uploaded JAR's package. The random part that follows is also the start of the JAR id.
pub const JAR_PACKAGE_PREFIX: &str = "jar-";

/// Starts the removal of a READY package of origin `jar` that has no JAR id. The precondition is that the range of its
/// ids is empty, so a concurrent [`super::add_jar`] either prevents the removal or finds that the package is not READY.
/// Scope: [`crate::Scope::package`] and all JARs.
pub fn sweep_orphan_jar(view: &View, package: &PackageId) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    let Some(mut found) = view.get(&key)? else { return Ok(Plan::already(())) };
    if found.state >= PackageState::Removing {
        return Ok(Plan::already(()));
    }
    let uuid = package.name.strip_prefix(JAR_PACKAGE_PREFIX);
    let (PackageOrigin::Jar, PackageState::Ready, Some(uuid)) = (found.origin, found.state, uuid) else {
        return Err(Rejection::wrong_state(format!("{package} is not an uploaded JAR that is READY")));
    };
    let ids = format!("{}{uuid}_", JarKey::PREFIX);
    if view.count(&ids)? > 0 {
        return Err(Rejection::not_yet(format!("a JAR id still refers to {package}")));
    }
    let Some(txn) = unless_held(view, package)? else {
        return Err(Rejection::not_yet(format!("a schedule or a deployment holds {package}")));
    };
    found.value.keeps_files = true;
    Ok(start_removal(view, txn, &key, &found, "no JAR id refers to it").if_prefix_empty(&ids).returning(()))
}
