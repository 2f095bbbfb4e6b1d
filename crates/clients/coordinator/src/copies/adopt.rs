//! Makes files that are already on this node its copy of a registered package.

use std::sync::Arc;

use package_files::{InspectError, Inspection};
use records::PackageId;
use records::packages::was_ready;
use records::record::{Package, PackageOrigin, PackageRef};

use super::CopyError;
use super::modes::FileModes;
use crate::state::PackageNode;

/// Hashes the files in the directory `from`, or else those in the package's own directory.
pub(crate) async fn inspect(
    node: &PackageNode,
    package: &PackageRef,
    from: Option<String>,
    modes: FileModes,
) -> Result<Arc<Inspection>, InspectError> {
    let roots = node.register_from.clone();
    let PackageRef { id, op, .. } = package.clone();
    let found = node.on_disk(move |store| match from {
        None => store.inspect(&id.name, &id.version, &op),
        Some(dir) => store.inspect_elsewhere(&id.name, &id.version, dir.as_ref(), &roots),
    });
    let found = found.await?;
    Ok(Arc::new(if modes == FileModes::Recorded { found.with_modes()? } else { found }))
}

pub(crate) async fn adopt(
    node: &PackageNode,
    package: &PackageRef,
    found: &Arc<Inspection>,
) -> Result<(), InspectError> {
    let (PackageRef { id, op, .. }, found) = (package.clone(), found.clone());
    node.on_disk(move |store| store.adopt(&id.name, &id.version, &op, &found)).await
}

/// Adopts the files in the package's directory on a target that was offline during the registration, if they match the
/// manifest. Files that differ are neither replaced nor deleted. Returns `None` if the package must be fetched instead:
/// there are no files, or this node was not a target of an in-place registration.
pub(crate) async fn adopt_late(
    node: &PackageNode,
    package_id: &PackageId,
    found: &Package,
) -> Result<Option<u64>, CopyError> {
    let concerned = found.origin == PackageOrigin::Register
        && found.from.is_none()
        && found.targets.contains(&node.name)
        && was_ready(found);
    if !concerned {
        return Ok(None);
    }
    let package = PackageRef::new(package_id.clone(), found.op.clone());
    let here = match inspect(node, &package, None, FileModes::of(found)).await {
        Ok(here) => here,
        Err(InspectError::Missing(_)) => return Ok(None),
        Err(error) => return Err(occupied(package_id, &error.to_string())),
    };
    if found.manifest != Some(here.digest().to_string()) {
        return Err(occupied(package_id, "they differ from the registered files"));
    }
    adopt(node, &package, &here).await.map_err(|e| occupied(package_id, &e.to_string()))?;
    Ok(Some(here.manifest.total_bytes()))
}

fn occupied(package: &PackageId, reason: &str) -> CopyError {
    let reason = format!(
        "the directory of {package} holds files that the node will not replace: {reason}; move them away"
    );
    CopyError { code: "OCCUPIED", why: reason }
}
