//! Registers a process as `/node/<node>`, attached to its lease.
//!
//! The key's create revision is the node's incarnation. When the lease expires the key is deleted, which fences every
//! write of that incarnation.
//!
//! A node that restarts has no registration for a moment. Another process with its name could register then, and strand its
//! jobs. So the node first reserves the name for its work directory, for as long as a lease lives.

use kv_client::TypedKey as _;
use kv_types::LeaseId;

use super::freeze::reject_if_frozen;
use super::registration;
use crate::keys::{FrozenKey, NodeKey, NodeSeenKey, RunOwnerKey};
use crate::names::check_node;
use crate::plan::{Plan, TxnBuilder, put_kept};
use crate::record::{Node, NodeRef, NodeSeen};
use crate::rejection::{Class, Rejection};
use crate::version::too_old;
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
    reject_if_frozen(view)?;
    let key = NodeKey::new(&request.name);
    let name = request.name.clone();
    let held = view.get(&key)?;
    if let Some(own) = held.as_ref().filter(|held| held.boot == request.node.boot) {
        return Ok(Plan::already(NodeRef::new(name, own.create_revision)));
    }
    match held {
        Some(_) => Err(Rejection::new(
            Class::NotYet,
            format!(
                "a process named {name} is registered: it is running, or its lease has not expired yet; each process \
                 needs a unique node.name"
            ),
        )),
        None => Ok(TxnBuilder::new()
            .if_absent(&key)
            .if_prefix_empty(FrozenKey::PREFIX)
            .put_leased(&key, &request.node, request.lease)
            .put(&NodeSeenKey::new(&request.name), &NodeSeen::of(&request.node))
            .returning_with_revision(move |incarnation| NodeRef::new(name, incarnation))),
    }
}

/// True if the name has not been registered with this version before. Only a newcomer waits for a process that is too old.
/// Otherwise one stray host could keep an upgraded cluster from restarting. Scope: the name's [`NodeSeenKey`].
pub fn is_newcomer(view: &View, request: &Register) -> Result<bool, Rejection> {
    let seen = view.readable(&NodeSeenKey::new(&request.name))?;
    Ok(seen.is_none_or(|seen| seen.version != request.node.version))
}

/// A record without a lease is ignored: it belongs to no process, and would never expire.
fn reject_if_any_too_old(view: &View) -> Result<(), Rejection> {
    let mut leased = view.all::<NodeKey>()?.into_iter().filter(|(_, node)| node.lease != 0);
    match leased.find_map(|(key, node)| too_old(node.noun(), &key.node, &node.version)) {
        Some(problem) => Err(Rejection::not_yet(format!(
            "{problem}; if that process has stopped, this one registers once its lease has expired"
        ))),
        None => Ok(()),
    }
}

/// Like [`register`], but also fails with [`Class::NotYet`] while the name is reserved for another work directory, or while
/// a process is [too old](crate::version) for a newcomer. `ended` is a lease that the caller has seen to have ended.
/// Scope: [`crate::Scope::registration`] and the name's [`NodeSeenKey`].
pub fn register_unless_reserved(
    view: &View,
    request: &Register,
    ended: Option<LeaseId>,
) -> Result<Plan<NodeRef>, Rejection> {
    if is_newcomer(view, request)? {
        reject_if_any_too_old(view)?;
    }
    let (plan, name) = (register(view, request)?, &request.name);
    if plan.is_empty() {
        return Ok(plan);
    }
    if reserving_lease(view, request)?.is_some_and(|lease| Some(lease) != ended) {
        return Err(Rejection::not_yet(format!(
            "the name {name} is reserved for a restarting node with another work-dir, until its lease expires; each \
             process needs a unique node.name"
        )));
    }
    TxnBuilder::new().if_unchanged_since(view, &NodeSeenKey::new(name)).returning(()).then(view, |_| Ok(plan))
}

/// Returns the lease that reserves the requested name for another work directory. It may have ended.
pub fn reserving_lease(view: &View, request: &Register) -> Result<Option<LeaseId>, Rejection> {
    let reservation =
        view.readable(&NodeSeenKey::new(&request.name))?.and_then(|seen| seen.value.reservation);
    Ok(reservation.filter(|it| request.node.work_dir.as_ref() != Some(&it.work_dir)).map(|it| it.lease))
}

/// Reserves the name of a registered node for its work directory while `lease` lives, or until the next registration.
/// Scope: the node's [`NodeKey`] and [`NodeSeenKey`].
pub fn reserve_name(view: &View, me: &NodeRef, lease: LeaseId) -> Result<Plan<()>, Rejection> {
    let key = NodeSeenKey::new(&me.node);
    let work_dir = registration(view, me).ok().and_then(|held| held.value.work_dir);
    let (Some(work_dir), Some(seen)) = (work_dir, view.readable(&key)?) else { return Ok(Plan::already(())) };
    if seen.reservation.as_ref().is_some_and(|it| it.lease == lease) {
        return Ok(Plan::already(()));
    }
    let txn =
        TxnBuilder::new().if_created_at(&NodeKey::new(&me.node), me.incarnation).if_unchanged(&key, &seen);
    Ok(txn.put(&key, &seen.reserved(work_dir, lease)).returning(()))
}

/// Replaces a node's own record, keeping its lease and incarnation. Scope: [`crate::Scope::nodes`].
pub fn update(view: &View, me: &NodeRef, node: &Node) -> Result<Plan<()>, Rejection> {
    let key = NodeKey::new(&me.node);
    let held = registration(view, me)?;
    if held.value == *node {
        return Ok(Plan::already(()));
    }
    Ok(put_kept(TxnBuilder::new().if_unchanged(&key, &held), &key, &held, node).returning(()))
}

/// Marks the node as stopping, so that the jobs that it releases are not placed on it again.
/// Scope: [`crate::Scope::nodes`].
pub fn say_stopping(view: &View, me: &NodeRef) -> Result<Plan<()>, Rejection> {
    update(view, me, &Node { stopping: true, ..registration(view, me)?.value })
}

/// Records which kinds of requests a dispatcher is rejecting, or that it is no longer overloaded. Scope: the node.
pub fn report_overload(view: &View, me: &NodeRef, work: Option<&str>) -> Result<Plan<()>, Rejection> {
    let mut node = registration(view, me)?.value;
    node.rejected_work = work.map(str::to_owned);
    update(view, me, &node)
}

/// Ends the registration of a process that has left attempts running, without revoking the lease that they depend on.
/// The runs that it drives lose their owner too. Returns true if more remains than fits into one transaction.
/// Scope: the node and, for a dispatcher, the owners of runs.
pub fn end_registration(view: &View, me: &NodeRef) -> Result<Plan<bool>, Rejection> {
    let Ok(held) = registration(view, me) else { return Ok(Plan::already(false)) };
    let key = NodeKey::new(&me.node);
    let mut txn = TxnBuilder::new().if_created_at(&key, me.incarnation);
    let runs = if held.is_dispatcher() { view.all::<RunOwnerKey>()? } else { Vec::new() };
    for (run, owner) in runs.into_iter().filter(|(_, owner)| owner.lease == held.lease) {
        let release = TxnBuilder::new().if_unchanged(&run, &owner).delete(&run);
        if !txn.has_room_for(&release.clone().delete(&key)) {
            return Ok(txn.returning(true));
        }
        txn = txn.and(release);
    }
    Ok(txn.delete(&key).returning(false))
}
