//! Plans a register operation, which creates a package from files that are already on the nodes. Each target reports on
//! its own directory, and the coordinator compares the reports.
//!
//! ```text
//! T1 reserve (origin register) -> targets hash their directories: N1 FETCHING with the digest, or FAILED
//!   -> all live targets report the same digest: announce -> targets adopt the files: N1 PRESENT with the digest -> T3
//!   -> the digests differ, or a target has no files: T4; targets release the adopted files
//! ```
//! Dead targets are ignored, as in a create operation. READY requires that all live targets agree; a majority does not
//! suffice.

use super::copies::{CopyUpdate, write};
use super::{CopyReport, not_ready, package_of_op};
use crate::keys::CopyKey;
use crate::names::PackageId;
use crate::nodes;
use crate::plan::Plan;
use crate::record::{CopyState, Package, PackageOrigin, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// N1: records the digest of the files that this node found in its directory. Scope: [`crate::Scope::package`].
pub fn inspected(view: &View, report: &CopyReport, digest: &str, bytes: u64) -> Result<Plan<()>, Rejection> {
    registering(view, report)?;
    let update =
        CopyUpdate { bytes_done: bytes, digest: Some(digest), ..CopyUpdate::new(CopyState::Fetching) };
    write(view, report, update)
}

/// N1: records that this node has adopted the files with this digest as its copy. Scope: [`crate::Scope::package`].
pub fn adopted(view: &View, report: &CopyReport, digest: &str, bytes: u64) -> Result<Plan<()>, Rejection> {
    let package = registering(view, report)?;
    if package.manifest.as_deref() != Some(digest) {
        return Err(Rejection::wrong_state(format!(
            "{} was not announced with this content",
            report.package
        )));
    }
    let update =
        CopyUpdate { bytes_done: bytes, digest: Some(digest), ..CopyUpdate::new(CopyState::Present) };
    write(view, report, update)
}

fn registering(view: &View, report: &CopyReport) -> Result<Package, Rejection> {
    let (_, package) = package_of_op(view, &report.package, &report.op)?;
    if package.origin == PackageOrigin::Register && package.state == PackageState::Creating {
        return Ok(package.value);
    }
    Err(not_ready(&report.package, "is not being registered"))
}

/// The reports of the live targets of a register operation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inspections {
    /// The targets that have not reported yet.
    pub waiting: Vec<String>,
    /// The targets that found files, each with their digest.
    pub found: Vec<(String, String)>,
    /// The targets that failed, each with its error.
    pub failed: Vec<(String, String)>,
}

/// Collects the reports of the live targets. Records of an earlier incarnation are ignored.
/// Scope: [`crate::Scope::package`].
pub fn inspections(view: &View, package: &PackageId, op: &str) -> Result<Inspections, Rejection> {
    let (_, found) = package_of_op(view, package, op)?;
    if found.state != PackageState::Creating {
        let reason = found.error.clone().unwrap_or_else(|| "it is being removed".into());
        return Err(Rejection::fenced(format!("{package} is no longer being registered: {reason}")));
    }
    let mut reports = Inspections::default();
    for target in &found.targets {
        let Some(now) = nodes::current(view, target)? else { continue };
        let row = view.get(&CopyKey::new(package, target))?;
        let row = row.filter(|row| row.op == op && row.incarnation == now.incarnation);
        match row.map(|row| row.value) {
            Some(row) if row.state == CopyState::Failed => {
                reports.failed.push((target.clone(), row.error.unwrap_or_default()));
            }
            Some(row) if row.digest.is_some() => {
                reports.found.push((target.clone(), row.digest.unwrap_or_default()));
            }
            _ => reports.waiting.push(target.clone()),
        }
    }
    Ok(reports)
}

/// True if the package is or has been READY under its operation id. Only then may a node delete registered files, which
/// a user put there.
pub const fn was_ready(package: &Package) -> bool {
    match package.state {
        PackageState::Creating => false,
        PackageState::Ready | PackageState::Removing => true,
        PackageState::Purging => !package.aborted,
    }
}
