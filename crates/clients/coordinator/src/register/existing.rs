//! Handles a register of a package that is READY already.

use records::record::PackageRef;
use records::{Class, Rejection};

use super::Register;
use crate::copies::adopt::inspect;
use crate::copies::modes::FileModes;
use crate::existing::restore::{Source, load_ready, restore};
use crate::operation::Operation;
use crate::transfer::error::CreateError;

/// Succeeds if the offered files have the stored package's `digest`, and restores its lost copies from them.
pub(super) async fn accept(
    operation: &Operation,
    params: &Register,
    digest: Option<String>,
) -> Result<(), CreateError> {
    let package_id = &params.package;
    let exists = |found: &str| {
        let digest = digest.as_deref().unwrap_or("unknown");
        Rejection::new(
            Class::Exists,
            format!(
                "{package_id} already exists with digest {digest}, not {found}: remove it first or use another version"
            ),
        )
    };
    if let Some(expect) = params.expect.map(|expect| expect.to_string())
        && digest.as_ref() != Some(&expect)
    {
        return Err(exists(&expect).into());
    }
    let Some(from) = params.from.clone() else {
        // The targets adopt equal files that were put back in place.
        restore(operation, Source::OtherCopies).await?;
        return Ok(());
    };
    let (_, stored) = load_ready(operation).await?;
    let (node, op) = (&operation.node, operation.op.clone());
    let package = PackageRef::new(package_id.clone(), op.clone());
    let found = inspect(node, &package, Some(from), FileModes::of(&stored)).await;
    let found = found.map_err(|error| Rejection::bad_request(error.to_string()))?;
    if digest != Some(found.digest().to_string()) {
        return Err(exists(&found.digest().to_string()).into());
    }
    let staged = node.on_disk(move |store| store.stage_copy(&op, &found)).await;
    if let Err(error) = &staged {
        tracing::warn!(package = %package_id, %error, "failed to stage the files for a restore");
    }
    let source = if staged.is_ok() { Source::StagedFiles } else { Source::OtherCopies };
    let restored = restore(operation, source).await;
    if let Err(error) = node.on_disk(move |store| store.discard(&package.op)).await {
        tracing::warn!(package = %package_id, %error, "failed to delete the staged files");
    }
    restored.map(drop)
}
