//! Reads the progress of a create at a cost that depends on its targets, and not on the size of the cluster.

use std::collections::BTreeSet;

use kv_client::{Snapshot, TypedKey as _};
use records::keys::{CopyKey, NodeKey, PackageKey, below};
use records::{PackageId, Scope, View};

use crate::{client::Client, exit::Failure};

/// The most registrations that are read by key. A dispatcher exports at most 16 keys and prefixes at once.
const MAX_NAMED_NODES: usize = 8;

/// Reads [`Scope::version`] and `extra`, but only the nodes that the package's records name. All others look absent.
pub(super) async fn load_create(
    client: Client<'_>,
    package: &PackageId,
    extra: Scope,
) -> Result<View, Failure> {
    let records = extra.and_version(package).and_references(package);
    let everything = records.clone().and_nodes();
    let first = client.load(records.clone()).await?;
    let nodes = named_nodes(&first, package)?;
    if nodes.len() <= MAX_NAMED_NODES {
        let view =
            client.load(nodes.iter().fold(records, |scope, node| scope.and_key(&NodeKey::new(node)))).await?;
        if named_nodes(&view, package)?.is_subset(&nodes) {
            let found = view.snapshot().iter().cloned();
            return Ok(Snapshot::new(view.revision(), everything.ranges().to_vec(), found).into());
        }
    }
    client.load(everything).await
}

fn named_nodes(view: &View, package: &PackageId) -> Result<BTreeSet<String>, Failure> {
    let holders =
        view.under::<CopyKey>(&below(CopyKey::PREFIX, package))?.into_iter().map(|(key, _)| key.node);
    let found = view.readable(&PackageKey::new(package))?.map(|found| found.value);
    let named = found.into_iter().flat_map(|found| found.targets.into_iter().chain([found.coordinator.node]));
    Ok(holders.chain(named).collect())
}
