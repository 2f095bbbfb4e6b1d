//! Selects the server nodes that have the capabilities a job requires.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::NodeSlots;
use crate::keys::NodeKey;
use crate::record::{Capabilities, Capability, NodeRef};
use crate::view::View;

/// Returns the entries of `slots` whose nodes advertise all of `required`. Scope: the nodes.
pub fn capable_nodes<'a>(
    view: &View,
    slots: &'a BTreeMap<NodeRef, NodeSlots>,
    required: &Capabilities,
) -> Cow<'a, BTreeMap<NodeRef, NodeSlots>> {
    if required.is_empty() {
        return Cow::Borrowed(slots);
    }
    let capable = slots.iter().filter(|(node, _)| is_capable(view, node, required));
    Cow::Owned(capable.map(|(node, slots)| (node.clone(), slots.clone())).collect())
}

/// Returns true if this incarnation of the node advertises all of `required`.
pub(super) fn is_capable(view: &View, node: &NodeRef, required: &Capabilities) -> bool {
    let record = view.get(&NodeKey::new(&node.node)).ok().flatten();
    record.is_some_and(|record| {
        record.create_revision == node.incarnation && record.capabilities().covers(required)
    })
}

/// Explains the wait of a job whose requirements no live node meets.
pub(super) fn no_capable_node(required: &Capabilities) -> String {
    let advice = if required.contains(Capability::FLINK_CLIENT) {
        "under engine flink, JVM options and environment variables need an upgraded node with engine.flink.home"
    } else {
        "upgrade a node"
    };
    format!("waiting for a server node with the capabilities {required}: {advice} (see metactl node list)")
}
