//! Resolves a user's `NAME`, `NAME:VERSION` or `NAME:latest` to a package and its operation id.

use kv_types::Revision;
use semver::Version;

use super::{existing, not_ready};
use crate::audience::Audience;
use crate::keys::{PackageKey, versions};
use crate::names::{LATEST, PackageId, check_name};
use crate::plan::TxnBuilder;
use crate::record::{PackageRef, PackageState};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Returns the READY package that `text` names. Without a version, or with `latest`, it is the newest SemVer release
/// that is READY. A job can read its packages, so those that the audience cannot read do not count. Scope: the versions of
/// the name.
///
/// `latest` is rejected if a READY version that is not SemVer may be newer than that release.
pub fn resolve_for(view: &View, text: &str, audience: &Audience) -> Result<PackageRef, Rejection> {
    let view = &audience.restrict(view.clone(), &View::default());
    let (name, version) = text.split_once(':').unwrap_or((text, LATEST));
    check_name(name)?;
    if version != LATEST {
        return ready_package(view, &PackageId::new(name, version)?);
    }
    let mut ready = view.under::<PackageKey>(&versions(name))?;
    ready.retain(|(_, package)| package.state == PackageState::Ready);
    let releases = ready.iter().filter_map(|(key, package)| {
        let release = Version::parse(&key.package.version).ok().filter(|version| version.pre.is_empty())?;
        Some((release, key, package))
    });
    let Some((release, key, package)) = releases.max_by(|a, b| a.0.cmp(&b.0)) else {
        return Err(Rejection::not_found(format!(
            "package {name} has no release that is READY: specify a version"
        )));
    };
    for (other, record) in &ready {
        let version = &other.package.version;
        if Version::parse(version).is_err()
            && may_be_newer(version, record.create_revision, &release, package.create_revision)
        {
            return Err(Rejection::wrong_state(format!(
                "{name}:latest is ambiguous: {} may be newer than {}, but is not a semantic version such as 1.2.3; \
                 specify a version, or remove {0}",
                other.package, key.package
            )));
        }
    }
    Ok(PackageRef::new(key.package.clone(), package.op.clone()))
}

/// Compares a version that is not SemVer with a release. It may be newer if it starts with higher numbers, like `1.1`, `v2` or
/// `2.0-final`, or if it is more than numbers and was created later.
fn may_be_newer(version: &str, created: Revision, release: &Version, released: Revision) -> bool {
    let version = version.strip_prefix('v').unwrap_or(version);
    let start = version.split(['-', '+', '_']).next().unwrap_or_default();
    let numbers: Vec<u64> = start.split('.').map_while(|part| part.parse().ok()).collect();
    let is_numeric = version.split('.').all(|part| part.parse::<u64>().is_ok());
    numbers > vec![release.major, release.minor, release.patch] || (!is_numeric && created > released)
}

/// Returns a reference to the package, or fails unless it is READY. Scope: the package's key.
pub fn ready_package(view: &View, package: &PackageId) -> Result<PackageRef, Rejection> {
    let found = existing(view, package)?;
    if found.state != PackageState::Ready {
        return Err(not_ready(package, &format!("is {}", found.state.as_str())));
    }
    Ok(PackageRef::new(package.clone(), found.value.op))
}

/// Checks that the package is READY with the expected operation id, and adds the precondition that it is unchanged.
pub(crate) fn guard_ready(
    view: &View,
    txn: TxnBuilder,
    package: &PackageRef,
) -> Result<TxnBuilder, Rejection> {
    let key = PackageKey::new(&package.id);
    let ready = ready_package(view, &package.id)?;
    if ready.op != package.op {
        return Err(Rejection::new(
            Class::PackageNotReady,
            format!("package {} was replaced while the run was admitted: try again", package.id),
        ));
    }
    let found = view.get(&key)?;
    Ok(txn.if_unchanged(&key, found.as_ref()))
}
