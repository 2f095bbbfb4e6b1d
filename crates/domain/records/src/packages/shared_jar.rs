//! Finds the package that an attached JAR can share with the earlier runs of its owner.
//!
//! Packages of equal content are all listed in one manifest, which each of them rewrites. With a package for each run, a
//! backfill of one JAR would write the square of its runs.

use kv_client::TypedKey as _;

use super::orphan_jar::JAR_PACKAGE_PREFIX;
use super::replicate::lacking_holders;
use crate::keys::{CopyKey, ManifestKey, PackageKey, PinKey, below};
use crate::names::PackageId;
use crate::nodes;
use crate::ownership::{Actor, Owned as _};
use crate::record::{CopyState, NodeRef, Package, PackageOrigin, PackageRef, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// What the records say of a package's copies. They outlive a host that has vanished, and know nothing of new damage.
#[derive(Debug, Clone, Default)]
pub struct RecordedCopies {
    /// The live nodes whose copy is PRESENT. The package's targets come first, because they span hosts and zones.
    pub holders: Vec<String>,
    /// The nodes that have failed to store the package.
    failed: Vec<String>,
}

impl RecordedCopies {
    /// Reads the copies of the package whose record is `found`. Scope: the copies and the nodes.
    pub fn of(view: &View, package: &PackageId, found: &Package) -> Result<Self, Rejection> {
        let mut copies = Self::default();
        for (key, copy) in view.under::<CopyKey>(&below(CopyKey::PREFIX, package))? {
            let writer = NodeRef::new(key.node.clone(), copy.incarnation);
            match copy.state {
                CopyState::Present if nodes::is_alive(view, &writer)? => copies.holders.push(key.node),
                CopyState::Failed => copies.failed.push(key.node),
                _ => {}
            }
        }
        copies.holders.sort_by_key(|node| !found.targets.contains(node));
        Ok(copies)
    }

    /// True if the copies on the nodes `intact` are as many, and as far apart, as those of a new package that needs `needed`.
    pub fn suffice(
        &self,
        view: &View,
        package: &PackageId,
        needed: u32,
        intact: &[String],
    ) -> Result<bool, Rejection> {
        let intact = Vec::from_iter(intact.iter().map(String::as_str));
        let failed = Vec::from_iter(self.failed.iter().map(String::as_str));
        Ok(!intact.is_empty() && lacking_holders(view, package, needed, &intact, &failed)?.is_empty())
    }
}

/// Returns a private package of the actor that has this manifest, and as many recorded copies as a new one would need. The
/// caller must have the nodes confirm them.
///
/// It must be pinned: a package without a pin may be at the end of its grace period, or be removed by the submission that
/// has created it. Scope: [`crate::Scope::packages`] and the manifest.
pub fn shared_jar(
    view: &View,
    digest: &str,
    actor: &Actor,
    copies: u32,
) -> Result<Option<PackageRef>, Rejection> {
    let Some(manifest) = view.readable(&ManifestKey { digest: digest.into() })? else { return Ok(None) };
    for package in manifest.holders.iter().rev().filter_map(|holder| holder.parse::<PackageId>().ok()) {
        if !package.name.starts_with(JAR_PACKAGE_PREFIX) || !view.has_any(&below(PinKey::PREFIX, &package))? {
            continue;
        }
        let found = view.readable(&PackageKey::new(&package))?.filter(|found| {
            found.state == PackageState::Ready
                && found.origin == PackageOrigin::Private
                && found.manifest.as_deref() == Some(digest)
                && found.owned_by() == actor.owner()
        });
        let Some(found) = found else { continue };
        let recorded = RecordedCopies::of(view, &package, &found)?;
        if recorded.suffice(view, &package, copies, &recorded.holders)? {
            return Ok(Some(PackageRef::new(package, found.value.op)));
        }
    }
    Ok(None)
}
