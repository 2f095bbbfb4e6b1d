//! Finds the copies that a drain waits for, so that a drained node can leave for good (P4).

use std::collections::BTreeMap;

use kv_client::{Stored, TypedKey as _};

use super::spread::{Goal, Sites};
use crate::keys::{CopyKey, NodeDrainKey, NodeSeenKey, PackageKey, PinKey, below};
use crate::names::PackageId;
use crate::record::{Copy, CopyState, Package, PackageOrigin, PackageState, Role};
use crate::rejection::Rejection;
use crate::view::View;

/// The packages that depend on one drained node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NeededCopies {
    /// The packages that other nodes have yet to fetch. The drain is finished when there is none.
    pub awaited: Vec<PackageId>,
    /// The packages that stay on the node, because every node is drained.
    pub stranded: Vec<PackageId>,
}

/// Returns the packages that depend on each live, drained node. A node without any has no entry.
/// Scope: [`crate::Scope::packages`], and the remembered nodes if those that are down are to count.
pub fn needed_copies_by_node(view: &View) -> Result<BTreeMap<String, NeededCopies>, Rejection> {
    let (sites, mut needed) = (Sites::of(view)?, BTreeMap::<_, NeededCopies>::new());
    let has_no_taker = sites.are_all_drained() && !may_get_node_back(view)?;
    for (key, own) in view.selected::<CopyKey>(CopyKey::PREFIX, &|key| sites.is_drained(&key.node))? {
        let found = view.readable(&PackageKey::new(&key.package))?;
        let Some(found) = found.filter(|found| found.op == own.op && is_intact(&own)) else { continue };
        if !is_wanted(view, &key.package, &found)? {
            continue;
        }
        if has_no_taker {
            needed.entry(key.node).or_default().stranded.push(key.package);
            continue;
        }
        let mut rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, &key.package))?;
        rows.retain(|(_, copy)| copy.op == found.op);
        let stays = |node: &str| sites.is_alive(node) && !sites.is_drained(node);
        let staying = rows.iter().filter(|(key, copy)| is_intact(copy) && stays(&key.node));
        let staying: Vec<&str> = staying.map(|(key, _)| key.node.as_str()).collect();
        let has_failed =
            |node: &str| rows.iter().any(|(key, copy)| key.node == node && copy.state == CopyState::Failed);
        let goal = Goal::needed(&found).kept(&found);
        let can_gain_a_copy =
            sites.additions(&found, goal, &staying, |node| stays(node) && !has_failed(node)).next().is_some();
        // While submissions arrive, some new package always lacks a copy, and the drain would never finish.
        let is_settled =
            found.state == PackageState::Ready && Some(found.create_revision) < sites.drained_at(&key.node);
        if staying.is_empty() || (is_settled && can_gain_a_copy) {
            needed.entry(key.node).or_default().awaited.push(key.package);
        }
    }
    Ok(needed)
}

/// True if a node that runs jobs is down, and has been neither drained nor forgotten.
fn may_get_node_back(view: &View) -> Result<bool, Rejection> {
    if !view.snapshot().covers_prefix(NodeSeenKey::PREFIX.as_bytes()) {
        return Ok(false);
    }
    for (node, seen) in crate::nodes::departed(view)? {
        if seen.roles.contains(&Role::Jobmaster) && view.created_at(&NodeDrainKey { node })?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_intact(copy: &Copy) -> bool {
    matches!(copy.state, CopyState::Present | CopyState::Draining)
}

/// True if a job may still start on the package.
fn is_wanted(view: &View, package: &PackageId, found: &Stored<Package>) -> Result<bool, Rejection> {
    Ok(match found.state {
        PackageState::Ready if found.origin != PackageOrigin::Private => true,
        PackageState::Ready | PackageState::Removing => view.has_any(&below(PinKey::PREFIX, package))?,
        PackageState::Creating | PackageState::Purging => false,
    })
}
