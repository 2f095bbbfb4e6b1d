//! Registers and drains nodes, and reports which are alive and which have left.

mod departures;
mod drain;
pub mod failing;
pub mod faults;
pub(crate) mod freeze;
mod register;

use kv_client::Stored;

use crate::keys::NodeKey;
use crate::record::{Node, NodeRef};
use crate::rejection::Rejection;
use crate::view::View;

pub use departures::{
    DEPARTED_RETENTION, MAX_DEPARTED, departed, departures_scope, forget, mark_stopped, settle_departures,
};
pub(crate) use drain::is_batch;
pub use drain::{cancel_drain, cordon, drain, is_cordoned, is_draining, leaves_at, must_leave, only_cordon};
pub use register::{Register, end_registration, is_newcomer, register, say_stopping, update};
pub use register::{register_unless_reserved, report_overload, reserve_name, reserving_lease};

/// True if this incarnation of the node is still registered.
pub fn is_alive(view: &View, node: &NodeRef) -> Result<bool, Rejection> {
    Ok(view.created_at(&NodeKey::new(&node.node))? == Some(node.incarnation))
}

/// Rejects an incarnation that is no longer registered.
pub(crate) fn check_alive(view: &View, node: &NodeRef) -> Result<(), Rejection> {
    if is_alive(view, node)? { Ok(()) } else { Err(expired(node)) }
}

/// Like [`check_alive`], and returns the node's record.
pub(crate) fn registration(view: &View, node: &NodeRef) -> Result<Stored<Node>, Rejection> {
    let found = view.get(&NodeKey::new(&node.node))?;
    found.filter(|found| found.create_revision == node.incarnation).ok_or_else(|| expired(node))
}

fn expired(node: &NodeRef) -> Rejection {
    Rejection::fenced(format!("node {}: its registration has expired or was replaced", node.node))
}

/// Returns the node's current incarnation, or `None` if it is not registered.
pub fn current(view: &View, node: &str) -> Result<Option<NodeRef>, Rejection> {
    let incarnation = view.created_at(&NodeKey { node: node.into() })?;
    Ok(incarnation.map(|incarnation| NodeRef::new(node.into(), incarnation)))
}

/// Returns every registered process.
pub fn live(view: &View) -> Result<Vec<(NodeRef, Stored<Node>)>, Rejection> {
    let all = view.all::<NodeKey>()?;
    let named = |(key, node): (NodeKey, Stored<Node>)| (NodeRef::new(key.node, node.create_revision), node);
    Ok(all.into_iter().map(named).collect())
}

/// Returns every registered node.
pub fn live_nodes(view: &View) -> Result<Vec<(NodeRef, Stored<Node>)>, Rejection> {
    let mut nodes = live(view)?;
    nodes.retain(|(_, node)| node.runs_jobs());
    Ok(nodes)
}

/// True if a node with this name is registered.
pub fn runs_jobs(view: &View, node: &str) -> Result<bool, Rejection> {
    Ok(view.get(&NodeKey { node: node.into() })?.is_some_and(|node| node.runs_jobs()))
}

/// Lists the live nodes in one line, for an error about an unknown node.
pub fn nodes_line(view: &View) -> Result<String, Rejection> {
    let names: Vec<String> = live_nodes(view)?.into_iter().map(|(of, _)| of.node).collect();
    Ok(match names.as_slice() {
        [] => "no node is alive".to_owned(),
        names => format!("live nodes: {}", names.join(", ")),
    })
}

/// True if this incarnation of the node has begun to shut down.
pub fn is_leaving(view: &View, node: &NodeRef) -> Result<bool, Rejection> {
    let found = view.get(&NodeKey::new(&node.node))?;
    Ok(found.is_some_and(|found| found.create_revision == node.incarnation && found.stopping))
}
