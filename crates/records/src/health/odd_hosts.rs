//! Names the hosts that are alive and wrong, each with the cause and the remedy.
//!
//! `cluster status`, `node list`, `doctor`, the console and the alert `MetastoreOddHost` all show this one list.

use super::reasons::bounded;
use super::settings::of_settings;
use super::{Observed, Reason, ReasonKind};
use crate::keys::NodeKey;
use crate::refusal::Rejection;
use crate::view::View;

/// Returns a reason for each fault that a process reports, and for each setting that differs. Scope: the nodes.
pub fn odd_hosts(observed: &Observed, view: &View) -> Result<Vec<Reason>, Rejection> {
    let live = view.all::<NodeKey>()?;
    let faults = live.iter().flat_map(|(NodeKey { node: name }, node)| {
        let role = if node.is_dispatcher() { "dispatcher" } else { "node" };
        node.faults().into_values().map(move |text| (name.clone(), format!("{role} {name} {text}")))
    });
    let mut reasons = bounded(ReasonKind::HostFault, faults, "faults: see metactl node list");
    reasons.extend(of_settings(observed, view)?);
    Ok(reasons)
}
