//! Resolves a user's `NAME`, `NAME:VERSION` or `NAME:latest` to a package and its operation id.

use semver::Version;

use super::{existing, not_ready};
use crate::audience::Audience;
use crate::keys::{UnitKey, versions};
use crate::names::{LATEST, UnitId, check_name};
use crate::plan::TxnBuilder;
use crate::record::{PackageRef, UnitState};
use crate::refusal::{Class, Rejection};
use crate::view::View;

/// Returns the READY package that `text` names. Without a version, or with `latest`, it is the newest SemVer release
/// that is READY. A job can read its packages, so those that the audience cannot read do not count. Scope: the versions of
/// the name.
pub fn resolve_for(view: &View, text: &str, audience: &Audience) -> Result<PackageRef, Rejection> {
    let view = &audience.restrict(view.clone(), &View::default());
    let (name, version) = text.split_once(':').unwrap_or((text, LATEST));
    check_name(name)?;
    if version != LATEST {
        return ready_package(view, &UnitId::new(name, version)?);
    }
    let mut releases: Vec<(Version, PackageRef)> = Vec::new();
    for (key, unit) in view.under::<UnitKey>(&versions(name))? {
        let Ok(version) = Version::parse(&key.unit.version) else { continue };
        if version.pre.is_empty() && unit.state == UnitState::Ready {
            releases.push((version, PackageRef { unit: key.unit, op: unit.op.clone() }));
        }
    }
    let newest = releases.into_iter().max_by(|a, b| a.0.cmp(&b.0));
    newest.map(|(_, package)| package).ok_or_else(|| {
        Rejection::not_found(format!("package {name} has no release that is READY: specify a version"))
    })
}

/// Returns a reference to the package, or fails unless it is READY. Scope: the package's key.
pub fn ready_package(view: &View, unit: &UnitId) -> Result<PackageRef, Rejection> {
    let found = existing(view, unit)?;
    if found.state != UnitState::Ready {
        return Err(not_ready(unit, &format!("is {}", found.state.as_str())));
    }
    Ok(PackageRef { unit: unit.clone(), op: found.value.op })
}

/// Checks that the package is READY with the expected operation id, and adds the precondition that it is unchanged.
pub(crate) fn guard_ready(
    view: &View,
    txn: TxnBuilder,
    package: &PackageRef,
) -> Result<TxnBuilder, Rejection> {
    let key = UnitKey::new(&package.unit);
    let ready = ready_package(view, &package.unit)?;
    if ready.op != package.op {
        return Err(Rejection::new(
            Class::UnitNotReady,
            format!("package {} was replaced while the run was admitted: try again", package.unit),
        ));
    }
    let found = view.get(&key)?;
    Ok(txn.if_unchanged(&key, found.as_ref()))
}
