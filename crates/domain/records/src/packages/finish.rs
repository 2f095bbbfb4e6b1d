//! Completes a removal (T7: REMOVING or PURGING -> absent). Any reconciler may do this, because the preconditions
//! require that no copy, pin or use is left.

use kv_client::TypedKey;

use super::{package_of_op, release_manifest};
use crate::keys::{CopyKey, NameKey, PinKey, UseKey, below, versions};
use crate::names::PackageId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::PackageState;
use crate::rejection::Rejection;
use crate::view::View;

/// Deletes the package's record and its reference to the manifest, and frees the name if this was the last version.
/// Fails with [`crate::Class::NotYet`] while a copy, pin or use exists. Scope: [`crate::Scope::package`] and the
/// manifest.
pub fn finish(view: &View, package: &PackageId, op: &str) -> Result<Plan<()>, Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.state < PackageState::Removing {
        return Err(Rejection::wrong_state(format!("{package} is not being removed")));
    }
    let mut txn = TxnBuilder::new().if_unchanged(&key, &found);
    for (prefix, what) in [(CopyKey::PREFIX, "copies"), (PinKey::PREFIX, "pins"), (UseKey::PREFIX, "uses")] {
        let prefix = below(prefix, package);
        let left = view.count(&prefix)?;
        if left > 0 {
            return Err(Rejection::not_yet(format!("{package} still has {left} {what}")));
        }
        txn = txn.if_prefix_empty(&prefix);
    }
    let txn = txn.delete(&key).notify_all(view, &key, &found).put_tombstone(view, package, &found);
    let txn = release_name(view, txn, package, &key.encode())?;
    let txn = match &found.manifest {
        Some(digest) => release_manifest(view, txn, package, digest)?,
        None => txn,
    };
    Ok(txn.returning(()))
}

/// Frees the name along with its last version. Freeing requires that no other version exists, and keeping requires that
/// the observed version still does, so concurrent removals cannot leak the name.
fn release_name(
    view: &View,
    txn: TxnBuilder,
    package: &PackageId,
    this: &str,
) -> Result<TxnBuilder, Rejection> {
    let prefix = versions(&package.name);
    let name = NameKey::of(&package.name);
    let others: Vec<_> = view.under::<crate::keys::PackageKey>(&prefix)?;
    match others.iter().find(|(key, _)| key.encode() != this) {
        Some((other, found)) => Ok(txn.if_created_at(other, found.create_revision)),
        None => Ok(txn.if_prefix_empty_except(&prefix, this).delete(&name)),
    }
}
