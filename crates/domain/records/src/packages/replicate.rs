//! Chooses further nodes for a package that has too few copies: for targets that fail while it is CREATING, and for
//! nodes that are drained or permanently lost once it is READY.

use kv_client::{Stored, TypedKey};
use kv_types::Revision;

use super::existing;
use super::notices::{MAX_ADDRESSED, nodes_with_copies};
use super::publish::{Progress, creating, progress, target_states};
use super::spread::{Goal, Sites};
use crate::keys::{CopyKey, PackageKey, below};
use crate::names::PackageId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Copy, CopyState, Package, PackageState, Policy};
use crate::rejection::Rejection;
use crate::view::View;

/// The incarnation in a copy record that a dispatcher has written for the node.
pub const ASSIGNED: Revision = 0;

impl Sites {
    /// Returns the additional nodes that should fetch the package. Every process computes the same result.
    ///
    /// A copy record counts until it is deleted after its node's grace period, so a restart causes no replication. A node
    /// whose copy failed is skipped. A copy on a drained node counts only if no other node can take one.
    /// A package without a live, intact copy has no source to fetch from.
    /// Scope: [`crate::Scope::package`].
    pub fn substitutes(
        &self,
        view: &View,
        package: &PackageId,
        found: &Package,
    ) -> Result<Vec<String>, Rejection> {
        if found.state != PackageState::Ready {
            return Ok(Vec::new());
        }
        let mut rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, package))?;
        rows.retain(|(_, copy)| copy.op == found.op);
        if !rows.iter().any(|(key, copy)| copy.state == CopyState::Present && self.is_alive(&key.node)) {
            return Ok(Vec::new());
        }
        // An unreadable record is no copy, and its node cannot be assigned one.
        let with_row = nodes_with_copies(view, package);
        let has_row = |node: &str| with_row.contains(node);
        // A target fetches the package by itself, and may not have reported yet.
        let starting = found.targets.iter().filter(|node| self.is_alive(node) && !has_row(node));
        let holding = rows.iter().filter(|(_, copy)| counts(copy.state)).map(|(key, _)| &key.node);
        let mut holders: Vec<&str> = holding.chain(starting).map(String::as_str).collect();
        let goal = Goal::needed(found).kept(found);
        let staying: Vec<&str> = holders.iter().copied().filter(|node| !self.is_drained(node)).collect();
        let may_stay = |node: &str| !has_row(node) && !self.is_drained(node);
        let mut added: Vec<&str> = self.additions(found, goal, &staying, may_stay).collect();
        holders.extend(&added);
        added.extend(self.additions(found, goal, &holders, |node| !has_row(node)));
        Ok(added.into_iter().map(Into::into).collect())
    }
}

/// Makes substitute nodes fetch a READY package, by recording their copies as FETCHING. With `has_new_source`, the nodes
/// that have failed to fetch it try again at once. Scope: [`crate::Scope::package`].
pub fn assign_copies(view: &View, package: &PackageId, has_new_source: bool) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    let found = view.get(&key)?.filter(|found| found.state == PackageState::Ready);
    let Some(found) = found else { return Ok(Plan::already(())) };
    let (sites, copies) = (Sites::of(view)?, below(CopyKey::PREFIX, package));
    let mut nodes = sites.substitutes(view, package, &found)?;
    if has_new_source {
        let may_succeed = |(key, copy): &(CopyKey, Stored<Copy>)| {
            copy.state == CopyState::Failed && !copy.disk_full && sites.is_alive(&key.node)
        };
        nodes.extend(view.under(&copies)?.into_iter().filter(may_succeed).map(|(key, _)| key.node));
    }
    let record = Copy {
        op: found.op.clone(),
        state: CopyState::Fetching,
        incarnation: ASSIGNED,
        bytes_done: 0,
        digest: None,
        uses: 0,
        error: None,
        disk_full: false,
        extra: Default::default(),
    };
    let mut txn =
        TxnBuilder::new().if_unchanged(&key, &found).if_none_created_since(&copies, view.revision());
    for node in nodes.iter().take(MAX_ADDRESSED) {
        let row = CopyKey::new(package, node);
        txn = txn.if_unchanged_since(view, &row).put(&row, &record).notify(node, package, &found.op);
    }
    Ok(txn.returning(()))
}

/// Returns the nodes that must join `holders` before a further submission may rely on a package, which then needs `copies`.
/// Those that have `failed` are skipped. Scope: the package's key and the nodes.
pub fn lacking_holders(
    view: &View,
    package: &PackageId,
    copies: u32,
    holders: &[&str],
    failed: &[&str],
) -> Result<Vec<String>, Rejection> {
    let (sites, found) = (Sites::of(view)?, existing(view, package)?);
    let goal = Goal { copies: copies as usize, spreads: true };
    let holders: Vec<&str> = holders.iter().copied().filter(|node| sites.is_alive(node)).collect();
    Ok(sites.additions(&found, goal, &holders, |node| !failed.contains(&node)).map(Into::into).collect())
}

/// Adds a target to a create operation in which one has failed or was lost. Returns false if the operation must be
/// aborted: the policy requires specific nodes, or no other node is left. Scope: [`crate::Scope::package`].
pub fn stand_in(view: &View, package: &PackageId, op: &str, epoch: u64) -> Result<Plan<bool>, Rejection> {
    let (key, found) = creating(view, package, op, epoch)?;
    if !matches!(found.policy, Policy::Copies(_)) {
        return Ok(Plan::already(false));
    }
    let (sites, states) = (Sites::of(view)?, target_states(view, package, &found)?);
    let is_new = |node: &str| !found.targets.iter().any(|target| target == node);
    let Some(next) = sites.additions(&found, Goal::needed(&found), &states.usable(), is_new).next() else {
        // The caller may have seen the failure in an older view.
        let continues = matches!(progress(view, package, op)?, Progress::Waiting { .. } | Progress::Enough);
        return Ok(Plan::already(continues));
    };
    let mut record = found.value.clone();
    record.targets.push(next.to_owned());
    Ok(TxnBuilder::new().if_unchanged(&key, &found).put_package(view, &key, &record).returning(true))
}

/// True if the copy exists or is being fetched.
const fn counts(state: CopyState) -> bool {
    match state {
        CopyState::Present | CopyState::Fetching | CopyState::Draining | CopyState::Corrupt => true,
        CopyState::Failed => false,
    }
}
