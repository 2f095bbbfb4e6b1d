//! Cancels a removal that a release up to 0.6.0 started although a schedule or a deployment holds the package.
//!
//! Such a removal waits for as long as the holder exists. A user has requested it, so no [`super::Step`] cancels it. It is
//! cancelled when a user creates the package again with the same files.

use crate::keys::PackageKey;
use crate::names::PackageId;
use crate::ownership::Actor;
use crate::packages::{any_holder_pin, package_of_op};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Package, PackageState};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Returns the package's record if its removal waits for a schedule or a deployment. Scope: [`crate::Scope::version`].
pub fn stuck_removal(view: &View, package: &PackageId) -> Result<Option<Package>, Rejection> {
    if any_holder_pin(view, package)?.is_none() {
        return Ok(None);
    }

    let found = view.get(&PackageKey::new(package))?.map(|found| found.value);
    // Without a manifest, the record stands for a damaged one, and no content can be compared with it.
    Ok(found.filter(|found| found.state == PackageState::Removing && found.manifest.is_some()))
}

/// T8: returns a REMOVING package that a schedule or a deployment holds to READY. The caller has compared the content.
///
/// No node can have begun to delete its copy: that requires that no pin is left, and a REMOVING package never gets a first
/// pin again. Scope: [`crate::Scope::version`].
pub fn cancel_removal(
    view: &View,
    package: &PackageId,
    op: &str,
    actor: &Actor,
) -> Result<Plan<()>, Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.state == PackageState::Ready {
        return Ok(Plan::already(()));
    }
    actor.check(view, &key)?;

    let (PackageState::Removing, Some((pin_key, pin))) = (found.state, any_holder_pin(view, package)?) else {
        return Err(Rejection::new(Class::Removing, format!("{package} is being removed: try again later")));
    };

    let record = Package { state: PackageState::Ready, error: None, ..found.value.clone() };
    let txn = TxnBuilder::new().if_unchanged(&key, &found).if_unchanged(&pin_key, &pin);
    Ok(txn.put_package(view, &key, &record).returning(()))
}
