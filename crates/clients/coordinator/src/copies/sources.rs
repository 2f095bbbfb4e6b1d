//! Finds the nodes to fetch a package from, also when no node has an intact copy.

use client_runtime::node_api::sources;
use futures_util::{StreamExt as _, stream};
use package_files::{Digest, Manifest};
use records::keys::CopyKey;
use records::nodes::live_nodes;
use records::record::Package;
use records::{PackageId, Rejection, Scope, View};

use crate::limits::MAX_ASKED_NODES;
use crate::state::PackageNode;

/// Returns the scope of [`find_sources`]: the nodes and the package's copies.
pub(crate) fn sources_scope(package: &PackageId) -> Scope {
    Scope::nodes().and_copies(package)
}

/// Returns the addresses of the package's holders. Without any, returns those of the nodes that have some of its files,
/// for example in another package. Every fetched byte is verified, so any node is a safe source.
///
/// Nodes with a damaged copy are included only if `include_damaged`: retries would download the same bad bytes forever.
pub(crate) async fn find_sources(
    node: &PackageNode,
    view: &View,
    package: &PackageId,
    found: &Package,
    manifest: &Manifest,
    include_damaged: bool,
) -> Result<Vec<String>, Rejection> {
    let holders = sources(view, package, found, &node.name)?;
    if !holders.is_empty() {
        return Ok(holders);
    }
    let mut peers = Vec::new();
    for (peer, record) in live_nodes(view)? {
        let has_copy = view.created_at(&CopyKey::new(package, &peer.node))?.is_some();
        if peer.node != node.name && (include_damaged || !has_copy) {
            peers.extend(record.value.node_address.map(|address| node.fetcher.peers().at(address)));
        }
    }
    let digests: Vec<Digest> = manifest.files().iter().map(|file| file.blake3).collect();
    let requests: Vec<_> = peers.iter().map(|peer| peer.has(&digests)).collect();
    let responses: Vec<_> = stream::iter(requests).buffered(MAX_ASKED_NODES).collect().await;
    let useful = peers.iter().zip(responses).filter(|(_, has)| has.as_ref().is_ok_and(|has| !has.is_empty()));
    Ok(useful.map(|(peer, _)| peer.address().to_owned()).collect())
}
