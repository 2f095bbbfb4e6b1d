//! Takes back the removal of a package that a schedule or a deployment holds, when a create offers the same files.

use package_files::Manifest;
use records::migrations::{self, cancel_removal};
use records::ownership::Actor;
use records::record::Package;
use records::{Scope, View};

use crate::copies::modes::FileModes;
use crate::existing::restore::compare_content;
use crate::operation::Operation;
use crate::transfer::error::CreateError;

/// Returns the package's record if its removal waits for a schedule or a deployment.
pub(crate) async fn stuck_removal(operation: &Operation) -> Result<Option<Package>, CreateError> {
    let view = View::load(&*operation.node.kv, Scope::version(&operation.package)).await;
    let view = view.map_err(|error| CreateError::Unknown(error.to_string()))?;
    Ok(migrations::stuck_removal(&view, &operation.package)?)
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
