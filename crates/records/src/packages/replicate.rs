//! Chooses replacement nodes for a package that has fewer copies than its policy requires: for targets that fail while
//! it is CREATING, and for nodes that are permanently lost once it is READY.

use meta_client::TypedKey;

use super::publish::{creating, required};
use crate::keys::{CopyKey, below};
use crate::names::UnitId;
use crate::nodes;
use crate::plan::{Plan, Steps};
use crate::rank::rank;
use crate::record::{CopyState, Policy, Unit, UnitState};
use crate::refusal::Rejection;
use crate::view::View;

/// Returns the additional nodes that should fetch the package, one for each missing copy. Every node computes the same
/// result independently.
///
/// A copy record counts until it is deleted after its node's grace period, so a restart causes no replication. A node
/// whose copy failed is skipped. A package without any copy is LOST, and has no source to fetch from.
/// Scope: [`crate::Scope::package`].
pub fn substitutes(view: &View, unit: &UnitId, found: &Unit) -> Result<Vec<String>, Rejection> {
    if found.state != UnitState::Ready {
        return Ok(Vec::new());
    }
    let mut rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, unit))?;
    rows.retain(|(_, copy)| copy.op == found.op);
    let copies = rows.iter().filter(|(_, copy)| counts(copy.state)).count();
    let lacking = required(found.policy, found.targets.len()).saturating_sub(copies);
    if copies == 0 || lacking == 0 {
        return Ok(Vec::new());
    }
    let mut others = ranked_nodes(view, &found.op)?;
    others.retain(|node| !rows.iter().any(|(key, _)| key.node == *node));
    others.truncate(lacking);
    Ok(others)
}

/// Adds a target to a create operation in which one has failed. Returns false if the policy requires specific nodes, or
/// if no other node is left. Scope: [`crate::Scope::package`].
pub fn stand_in(view: &View, unit: &UnitId, op: &str, epoch: u64) -> Result<Plan<bool>, Rejection> {
    let (key, found) = creating(view, unit, op, epoch)?;
    if !matches!(found.policy, Policy::Copies(_)) {
        return Ok(Plan::already(false));
    }
    let Some(next) = ranked_nodes(view, op)?.into_iter().find(|node| !found.targets.contains(node)) else {
        return Ok(Plan::already(false));
    };
    let mut record = found.value.clone();
    record.targets.push(next);
    Ok(Steps::new().unchanged(&key, &found).put(&key, &record).answer(true))
}

/// Returns the live nodes in an order that depends on the operation id, so that packages spread out. Those with a
/// full disk come last.
pub(super) fn ranked_nodes(view: &View, op: &str) -> Result<Vec<String>, Rejection> {
    let mut servers = nodes::live_servers(view)?;
    servers.sort_by_key(|(of, node)| (node.disk_problem().is_some(), rank(op, &of.node)));
    Ok(servers.into_iter().map(|(of, _)| of.node).collect())
}

/// True if the copy exists or is being fetched.
const fn counts(state: CopyState) -> bool {
    match state {
        CopyState::Present | CopyState::Fetching | CopyState::Draining | CopyState::Corrupt => true,
        CopyState::Failed => false,
    }
}
