//! Finds the nodes to fetch a package from, also when no node has an intact copy.

use client_runtime::node_api::sources;
use futures_util::{StreamExt as _, stream};
use package_files::{Digest, Manifest};
use records::keys::CopyKey;
use records::nodes::live_servers;
use records::record::Unit;
use records::{Rejection, Scope, UnitId, View};

use crate::config::limits::MAX_ASKED_NODES;
use crate::state::Host;

/// Returns the scope of [`find_sources`]: the nodes and the package's copies.
pub(crate) fn sources_scope(unit: &UnitId) -> Scope {
    Scope::nodes().and_copies(unit)
}

/// Returns the addresses of the package's holders. Without any, returns those of the nodes that have some of its files,
/// for example in another package. Every fetched byte is verified, so any node is a safe source.
///
/// Nodes with a damaged copy are included only if `include_damaged`: retries would download the same bad bytes forever.
pub(crate) async fn find_sources(
    host: &Host,
    view: &View,
    unit: &UnitId,
    found: &Unit,
    manifest: &Manifest,
    include_damaged: bool,
) -> Result<Vec<String>, Rejection> {
    let holders = sources(view, unit, found, &host.options.name)?;
    if !holders.is_empty() {
        return Ok(holders);
    }
    let mut peers = Vec::new();
    for (server, node) in live_servers(view)? {
        let has_copy = view.created_at(&CopyKey::new(unit, &server.node))?.is_some();
        if server.node != host.options.name && (include_damaged || !has_copy) {
            peers.extend(node.value.node_address.map(|address| host.fetcher.peers().at(address)));
        }
    }
    let digests: Vec<Digest> = manifest.files().iter().map(|file| file.blake3).collect();
    let requests: Vec<_> = peers.iter().map(|peer| peer.has(&digests)).collect();
    let responses: Vec<_> = stream::iter(requests).buffered(MAX_ASKED_NODES).collect().await;
    let useful = peers.iter().zip(responses).filter(|(_, has)| has.as_ref().is_ok_and(|has| !has.is_empty()));
    Ok(useful.map(|(peer, _)| peer.address().to_owned()).collect())
}
