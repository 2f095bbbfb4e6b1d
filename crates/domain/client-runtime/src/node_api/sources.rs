//! Selects the nodes from which a package's files can be downloaded.

use std::collections::HashSet;

use kv_client::TypedKey;
use rand::seq::SliceRandom;
use records::keys::{CopyKey, NodeKey, below};
use records::record::{CopyState, NodeRef, Package, PackageState};
use records::{PackageId, Rejection, View, nodes};

/// Returns the addresses of the live nodes other than `not` that hold the package, in random order. The coordinator of
/// a create in progress comes last.
pub fn sources(
    view: &View,
    package: &PackageId,
    found: &Package,
    not: &str,
) -> Result<Vec<String>, Rejection> {
    let address = |node: &str| -> Result<Option<String>, Rejection> {
        Ok(view.readable(&NodeKey { node: node.into() })?.and_then(|node| node.value.node_address))
    };
    let mut addresses = Vec::new();
    for (key, copy) in view.under::<CopyKey>(&below(CopyKey::PREFIX, package))? {
        let holds = matches!(copy.state, CopyState::Present | CopyState::Draining) && copy.op == found.op;
        let writer = NodeRef::new(key.node.clone(), copy.incarnation);
        if holds && key.node != not && nodes::is_alive(view, &writer)? {
            addresses.extend(address(&key.node)?);
        }
    }
    addresses.shuffle(&mut rand::rng());
    if found.state == PackageState::Creating && found.coordinator.node != not {
        let coordinator = address(&found.coordinator.node)?;
        addresses.extend(coordinator.filter(|_| nodes::is_alive(view, &found.coordinator).unwrap_or(false)));
    }
    let mut seen = HashSet::new();
    addresses.retain(|address| seen.insert(address.clone()));
    Ok(addresses)
}
