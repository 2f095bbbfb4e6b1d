//! Names the hosts that are alive and wrong, each with the cause and the remedy.
//!
//! `cluster status`, `node list`, `doctor`, the console and the alert `MetastoreOddHost` all show this one list.

use super::reasons::bounded;
use super::settings::of_settings;
use super::{Observed, Reason, ReasonKind};
use crate::keys::NodeKey;
use crate::record::Fault;
use crate::rejection::Rejection;
use crate::version::too_old;
use crate::view::View;

/// Returns a reason for each process that is too old, each fault that a process reports, and each setting that differs.
/// Scope: the nodes.
pub fn odd_hosts(observed: &Observed, view: &View) -> Result<Vec<Reason>, Rejection> {
    let live = view.all::<NodeKey>()?;
    // A cluster that only stores packages, or lets its JobManagers run main(), needs no Java.
    let has_java = live.iter().any(|(_, node)| node.java.is_some());
    let faults = live.iter().flat_map(|(NodeKey { node: name }, node)| {
        let role = node.noun();
        let faults = node.faults.iter().filter(move |(fault, _)| has_java || *fault != Fault::JAVA.as_str());
        faults.map(move |(_, text)| (name.clone(), format!("{role} {name} {text}")))
    });
    let replicas = observed.replicas.iter().map(|replica| ("replica", &replica.name, &replica.version));
    let nodes = live.iter().map(|(key, node)| (node.noun(), &key.node, &node.version));
    let old = replicas
        .chain(nodes)
        .filter_map(|(role, name, version)| Some((name.clone(), too_old(role, name, version)?)));
    let mut reasons = bounded(ReasonKind::HostFault, old, "processes are too old");
    reasons.extend(bounded(ReasonKind::HostFault, faults, "faults: see metactl node list -o json"));
    reasons.extend(of_settings(observed, view)?);
    Ok(reasons)
}
