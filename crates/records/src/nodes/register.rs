//! Registers a process as `/node/<node>`, attached to its lease, and records drain requests.
//!
//! The key's create revision is the node's incarnation. When the lease expires the key is deleted, which fences every
//! write of that incarnation.

use meta_client::TypedKey as _;
use meta_types::LeaseId;

use super::freeze::refuse_if_frozen;
use super::{registration, servers_line};
use crate::keys::{FrozenKey, NodeDrainKey, NodeKey, NodeSeenKey};
use crate::names::check_node;
use crate::plan::{Plan, Steps, put_kept};
use crate::record::{Node, NodeDrain, NodeRef, NodeSeen};
use crate::refusal::{Class, Rejection};
use crate::view::View;

/// A request to register a process.
#[derive(Debug, Clone)]
pub struct Register {
    /// The node's name.
    pub name: String,
    /// The record to store. Its `boot` must be new for each process start.
    pub node: Node,
    /// The lease to attach the record to.
    pub lease: LeaseId,
}

/// Registers a process and returns its incarnation. Fails with [`Class::NotYet`] while another process holds the name,
/// and with [`Class::Frozen`] in a frozen cluster. Scope: [`crate::Scope::registration`].
pub fn register(view: &View, request: &Register) -> Result<Plan<NodeRef>, Rejection> {
    check_node(&request.name)?;
    refuse_if_frozen(view)?;
    let key = NodeKey::new(&request.name);
    let name = request.name.clone();
    match view.get(&key)? {
        Some(held) if held.boot == request.node.boot => {
            Ok(Plan::already(NodeRef { node: name, incarnation: held.create_revision }))
        }
        Some(_) => Err(Rejection::new(
            Class::NotYet,
            format!(
                "a process named {name} is registered: it is running, or its lease has not expired yet; each process \
                 needs a unique node.name"
            ),
        )),
        None => Ok(Steps::new()
            .absent(&key)
            .empty(FrozenKey::PREFIX)
            .put_leased(&key, &request.node, request.lease)
            .put(&NodeSeenKey::new(&request.name), &NodeSeen::of(&request.node))
            .answer_at(move |incarnation| NodeRef { node: name, incarnation })),
    }
}

/// Replaces a node's own record, keeping its lease and incarnation. Scope: [`crate::Scope::nodes`].
pub fn update(view: &View, me: &NodeRef, node: &Node) -> Result<Plan<()>, Rejection> {
    let key = NodeKey::new(&me.node);
    let held = registration(view, me)?;
    if held.value == *node {
        return Ok(Plan::already(()));
    }
    Ok(put_kept(Steps::new().unchanged(&key, &held), &key, &held, node).answer(()))
}

/// Marks the node as stopping, so that the jobs that it releases are not placed on it again.
/// Scope: [`crate::Scope::nodes`].
pub fn say_stopping(view: &View, me: &NodeRef) -> Result<Plan<()>, Rejection> {
    update(view, me, &Node { stopping: true, ..registration(view, me)?.value })
}

/// Requests that a node take no new jobs and release those that may move. A job whose main() may start only once stays
/// until it ends. Scope: [`crate::Scope::nodes`].
pub fn drain(view: &View, node: &str, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let key = NodeDrainKey { node: node.into() };
    if view.created_at(&key)?.is_some() {
        return Ok(Plan::already(()));
    }
    match view.get(&NodeKey { node: node.into() })? {
        None => {
            let line = servers_line(view)?;
            return Err(Rejection::not_found(format!("there is no live node {node}; {line}")));
        }
        Some(found) if !found.is_server() => {
            let line = servers_line(view)?;
            return Err(Rejection::wrong_state(format!(
                "node {node} runs no jobs: nothing to drain; {line}"
            )));
        }
        Some(_) => {}
    }
    let record = NodeDrain { since_ms: now_ms, ..NodeDrain::default() };
    Ok(Steps::new().absent(&key).put(&key, &record).answer(()))
}

/// Deletes a node's drain request, if there is one. Scope: [`crate::Scope::nodes`].
pub fn cancel_drain(view: &View, node: &str) -> Result<Plan<()>, Rejection> {
    let key = NodeDrainKey { node: node.into() };
    if view.is_damaged(&key)? {
        return Ok(Steps::new().as_in(view, &key).delete(&key).answer(()));
    }
    let Some(held) = view.get(&key)? else { return Ok(Plan::already(())) };
    Ok(Steps::new().unchanged(&key, &held).delete(&key).answer(()))
}
