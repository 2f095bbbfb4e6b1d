//! Decides whether a dispatcher that reaches no node should send its clients to another one.

use records::View;
use records::keys::NodeKey;
use records::record::{Fault, Node};

/// Says why the dispatcher `name` is cut off: it reports that it reaches no node, and another dispatcher does not. That one
/// is not cut off, so nodes that no dispatcher reaches never take all of them out of service. Scope: the nodes.
pub(crate) fn cut_off(view: &View, name: &str) -> Option<String> {
    let fault_of = |node: &Node| node.fault(&Fault::NODES_UNREACHABLE);
    let fault = fault_of(&view.readable(&NodeKey { node: name.to_owned() }).ok()??.value)?;
    let has_other =
        view.all::<NodeKey>().ok()?.iter().any(|(_, node)| node.is_dispatcher() && fault_of(node).is_none());
    has_other.then(|| format!("dispatcher {name} {fault}"))
}
