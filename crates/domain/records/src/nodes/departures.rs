//! Remembers the processes that have left the cluster, and tells a clean stop from a loss.

use std::cmp::Reverse;
use std::time::Duration;

use kv_client::Stored;
use kv_types::LeaseId;

use crate::keys::{NodeDrainKey, NodeKey, NodeSeenKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{NodeRef, NodeSeen};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// How long a departed node is remembered.
pub const DEPARTED_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// How many departed nodes are remembered. Stopped nodes are forgotten before lost ones, and older before newer.
pub const MAX_DEPARTED: usize = 200;

/// Selects the live nodes, the drain requests and the remembered nodes.
pub fn departures_scope() -> Scope {
    Scope::nodes().and_all::<NodeSeenKey>()
}

/// Returns the nodes that were registered once and are not now, by name. Scope: [`departures_scope`].
///
/// 1. [`super::register()`] writes a [`NodeSeen`] record without a lease, in the same transaction as the registration.
/// 2. A process that shuts down calls [`mark_stopped`] before it revokes its lease. A node without that mark is *lost*:
///    it crashed, or it cannot reach the store.
/// 3. A dispatcher calls [`settle_departures`], after which the record expires.
pub fn departed(view: &View) -> Result<Vec<(String, Stored<NodeSeen>)>, Rejection> {
    let mut departed = Vec::new();
    for (key, seen) in view.all::<NodeSeenKey>()? {
        if view.created_at(&NodeKey::new(&key.node))?.is_none() {
            departed.push((key.node, seen));
        }
    }
    Ok(departed)
}

/// Records that this incarnation is shutting down cleanly. Scope: the node's [`NodeKey`] and [`NodeSeenKey`].
pub fn mark_stopped(view: &View, me: &NodeRef, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let key = NodeSeenKey::new(&me.node);
    let is_alive = super::is_alive(view, me)?;
    let Some(seen) = view.get(&key)?.filter(|seen| is_alive && !seen.stopped) else {
        return Ok(Plan::already(()));
    };
    let stopped = NodeSeen { stopped: true, left_at_ms: Some(now_ms), ..seen.value.clone() };
    let txn =
        TxnBuilder::new().if_created_at(&NodeKey::new(&me.node), me.incarnation).if_unchanged(&key, &seen);
    Ok(txn.put(&key, &stopped).returning(()))
}

/// Dates the new departures and attaches them to `retention`, a lease of [`DEPARTED_RETENTION`]. Deletes those beyond
/// [`MAX_DEPARTED`]. Returns true if more remains than fits into one transaction. Scope: [`departures_scope`].
pub fn settle_departures(view: &View, retention: LeaseId, now_ms: u64) -> Result<Plan<bool>, Rejection> {
    let mut changes = Vec::new();
    let mut departed = departed(view)?;
    departed.sort_by_key(|(_, seen)| (seen.stopped, Reverse(seen.left_at_ms.unwrap_or(now_ms))));
    for (rank, (node, seen)) in departed.iter().enumerate() {
        let key = NodeSeenKey::new(node);
        let txn = TxnBuilder::new().if_absent(&NodeKey::new(node)).if_unchanged(&key, seen);
        if rank >= MAX_DEPARTED {
            changes.push(txn.delete(&key));
        } else if seen.lease == 0 {
            let dated = NodeSeen { left_at_ms: seen.left_at_ms.or(Some(now_ms)), ..seen.value.clone() };
            changes.push(txn.put_leased(&key, &dated, retention));
        }
    }
    let mut batch = TxnBuilder::new();
    for change in changes {
        if !batch.is_empty() && !batch.has_room_for(&change) {
            return Ok(batch.returning(true));
        }
        batch = batch.and(change);
    }
    Ok(batch.returning(false))
}

/// Deletes the record of a departed node, and its drain or cordon. Returns false if there is neither.
/// Scope: [`departures_scope`].
pub fn forget(view: &View, node: &str) -> Result<Plan<bool>, Rejection> {
    let (registration, key) = (NodeKey { node: node.into() }, NodeSeenKey { node: node.into() });
    if view.created_at(&registration)?.is_some() {
        return Err(Rejection::wrong_state(format!(
            "node {node} is registered: stop it, or wait until its lease expires"
        )));
    }
    let drain = NodeDrainKey { node: node.into() };
    if view.created_at(&key)?.is_none() && view.created_at(&drain)?.is_none() {
        return Ok(Plan::already(false));
    }
    Ok(TxnBuilder::new()
        .if_absent(&registration)
        .if_unchanged_since(view, &key)
        .delete(&key)
        .delete(&drain)
        .returning(true))
}
