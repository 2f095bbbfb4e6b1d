//! Takes back the removal of a package that a schedule or a deployment holds, when a create offers the same files.

use package_files::Manifest;
use records::keys::PackageKey;
use records::ownership::Actor;
use records::packages::{cancel_removal, held_by};
use records::record::{Package, PackageState};
use records::{Scope, View};

use crate::copies::modes::FileModes;
use crate::existing::restore::compare_content;
use crate::operation::Operation;
use crate::transfer::error::CreateError;

/// Returns the package's record if its removal waits for a schedule or a deployment.
pub(crate) async fn stuck_removal(operation: &Operation) -> Result<Option<Package>, CreateError> {
    let view = View::load(&*operation.node.kv, Scope::version(&operation.package)).await;
    let view = view.map_err(|error| CreateError::Unknown(error.to_string()))?;
    if held_by(&view, &operation.package)?.is_empty() {
        return Ok(None);
    }
    let found = view.get(&PackageKey::new(&operation.package))?.map(|found| found.value);
    // Without a manifest, the record stands for a damaged one, and no content can be compared with it.
    Ok(found.filter(|found| found.state == PackageState::Removing && found.manifest.is_some()))
}

/// Makes the package READY again. Fails with EXISTS unless it has the `offered` content.
pub(crate) async fn reinstate(
    operation: &Operation,
    found: &Package,
    offered: &Manifest,
    offered_modes: FileModes,
    actor: &Actor,
) -> Result<(), CreateError> {
    compare_content(operation, found, offered, offered_modes).await?;
    let package = &operation.package;
    operation
        .commit(&Scope::version(package), |view| cancel_removal(view, package, &found.op, actor))
        .await?;
    tracing::info!(%package, "cancelled the removal of a package that was created again");
    Ok(())
}
