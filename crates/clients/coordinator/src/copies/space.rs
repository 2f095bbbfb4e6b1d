//! Keeps new packages from pushing the logs of ended jobs off the disk.

use std::sync::atomic::Ordering;

use package_files::{Manifest, StoreError};
use records::record::PackageOrigin;

use crate::state::PackageNode;

/// A package of at most this size needs only `icp.min-free`, so that a node whose disk other data has filled stays usable.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

/// Fails if a new package of this size would take the space that the node keeps free by deleting logs. The files of a run are
/// exempt like its job, because they are removed after it.
pub(crate) async fn check_reserve(
    node: &PackageNode,
    origin: PackageOrigin,
    bytes: u64,
) -> Result<(), StoreError> {
    if origin == PackageOrigin::Private || bytes <= NEGLIGIBLE_BYTES {
        return Ok(());
    }
    let reserve = node.upload_reserve_bytes.load(Ordering::Relaxed);
    node.on_disk(move |store| store.check_space_above(bytes, reserve)).await
}

/// Returns how much of the package of `op` this node does not have yet.
pub(crate) async fn lacking_bytes(node: &PackageNode, op: &str, manifest: &Manifest) -> u64 {
    let (op, manifest) = (op.to_owned(), manifest.clone());
    node.on_disk(move |store| store.lacking_bytes(&op, &manifest)).await
}
