//! Records what a process has found wrong with itself. The report is in its registration, so it ends with the process.

use super::{registration, update};
use crate::plan::Plan;
use crate::record::{Fault, NodeRef};
use crate::rejection::Rejection;
use crate::view::View;

/// Sets or clears one fault: see [`crate::record::Node::set_fault`]. Scope: the node.
pub fn report(view: &View, me: &NodeRef, fault: &Fault, text: Option<&str>) -> Result<Plan<()>, Rejection> {
    let mut node = registration(view, me)?.value;
    node.set_fault(fault, text);
    update(view, me, &node)
}
