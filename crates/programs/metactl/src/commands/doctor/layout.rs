//! Finds the hosts of a running cluster's processes, to report which failures it survives.

use ctl_client::{address::host_of, client::quorum::Census, exit::Failure};
use etcd_api::socket_url::SocketUrl;
use installer::setup::{Placement, Survival};
use records::{View, fencing::witnesses, nodes::live};

/// Returns `None` if no job can run, or if a process advertises no host.
pub(crate) fn survival(census: &Census, view: &View) -> Result<Option<Survival>, Failure> {
    Ok(placement(census, view)?.and_then(|placement| placement.survival()))
}

/// Counts only the processes that are up. Returns `None` if a process advertises no host.
pub(crate) fn placement(census: &Census, view: &View) -> Result<Option<Placement>, Failure> {
    let registered = live(view)?;
    let nodes = || registered.iter().map(|(_, node)| &node.value);
    let placement = || {
        let mut placement = Placement::default();
        for ((member, _), replica) in census.members.iter().zip(census.replicas(true)) {
            placement.voters += usize::from(!member.is_learner);
            if !member.is_learner && replica.error.is_none() {
                let mut urls = member.client_ur_ls.iter().chain(&member.peer_ur_ls);
                placement.replicas.push(host_of(urls.find(|url| SocketUrl::of(url).is_none())?)?);
            }
        }
        for node in nodes() {
            if node.is_dispatcher() {
                placement.dispatchers.insert(host_of(node.rest_address.as_ref()?)?);
            }
            if node.runs_jobs() {
                placement.nodes.insert(host_of(node.node_address.as_ref()?)?);
            }
        }
        // A cluster without dispatchers has none.
        let witnesses = witnesses(nodes()).unwrap_or_default();
        placement.witnesses = witnesses.iter().map(|it| host_of(&it.url)).collect::<Option<_>>()?;
        Some(placement)
    };
    Ok(placement())
}
