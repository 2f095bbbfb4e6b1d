//! Makes a package removable whose record or copy records are damaged.

use kv_client::TypedKey;

use super::{UNKNOWN, discard_in};
use crate::keys::{CopyKey, PackageKey, PinKey, UseKey, below};
use crate::names::PackageId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{NodeRef, Package, PackageOrigin, PackageState, Policy};
use crate::rejection::Rejection;
use crate::view::View;

/// Starts the safe removal of a package whose record is damaged. Scope: [`crate::Scope::package`].
///
/// Damaged copy records are deleted too, because the removal would wait for them forever.
pub fn salvage_package(view: &View, package: &PackageId) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    let mut txn = TxnBuilder::new().if_unchanged_since(view, &key);
    if view.is_damaged(&key)? {
        txn = txn.put_package(view, &key, &placeholder(view, package)?);
    } else {
        // Rejects a record of a newer version.
        view.get(&key)?;
    }
    let copies = below(CopyKey::PREFIX, package);
    for kv in view.snapshot().scan(copies.as_bytes()) {
        if let Some(copy) = std::str::from_utf8(&kv.key).ok().and_then(CopyKey::decode) {
            txn = discard_in(view, txn, &copy)?;
        }
    }
    Ok(txn.returning(()))
}

/// Keeps the operation id of the pins, uses and copies: with another one, the nodes would stop the package's jobs.
fn placeholder(view: &View, package: &PackageId) -> Result<Package, Rejection> {
    let (pins, uses) = (below(PinKey::PREFIX, package), below(UseKey::PREFIX, package));
    let pinned = view.under::<PinKey>(&pins)?.into_iter().map(|(_, pin)| pin.value.op);
    let used = view.under::<UseKey>(&uses)?.into_iter().map(|(_, used)| used.value.op);
    let copied =
        view.under::<CopyKey>(&below(CopyKey::PREFIX, package))?.into_iter().map(|(_, copy)| copy.value.op);
    let is_held = view.count(&pins)? + view.count(&uses)? > 0;
    Ok(Package {
        op: pinned.chain(used).chain(copied).next().unwrap_or_else(|| UNKNOWN.into()),
        state: if is_held { PackageState::Removing } else { PackageState::Purging },
        origin: PackageOrigin::Icp,
        coordinator: NodeRef::default(),
        epoch: 1,
        manifest: None,
        uploading: false,
        bytes: 0,
        files: 0,
        policy: Policy::All,
        targets: Vec::new(),
        error: Some("removed; its record was damaged".into()),
        // Only a job proves that the package was READY. Otherwise nodes must not delete registered files.
        aborted: !is_held,
        request: None,
        created_at_ms: 0,
        from: None,
        ownership: Default::default(),
        records_modes: false,
        is_reused: false,
        is_for_all_nodes: false,
        keeps_files: false,
        extra: Default::default(),
    })
}
