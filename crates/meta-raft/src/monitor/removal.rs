//! Stops a replica that has been removed from its cluster, or whose peers have formed another cluster.
//!
//! The leader stops replicating to a removed member, which may therefore never receive the entry that removed it.
//! At startup, and whenever reads go unconfirmed, the replica probes its peers. It stops if most of them do not
//! list it, or if its cluster cannot reach a quorum because voters' addresses belong to another cluster. A stray
//! replica therefore never stops a cluster that can work without it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::bootstrap::data_dir::DataDir;
use crate::bootstrap::discovery::{Candidate, Client, DiscoveryResponse, PeerView};
use crate::bootstrap::paxos::quorum;
use crate::config::{RaftOptions, Seams};
use crate::error::StartError;
use crate::leader::read_index::ReadQueue;
use crate::state::State;
use crate::types::status::{MemberStatus, RaftStatus};

/// Timeout of the probes at startup, which delay it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks that reads are still confirmed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A read that takes longer triggers the probes.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that stops this replica once it can no longer be part of its cluster.
pub(crate) struct RemovalMonitor {
    pub(crate) me: Candidate,
    pub(crate) options: RaftOptions,
    pub(crate) seams: Seams,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) state: Arc<State>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl RemovalMonitor {
    /// Runs until the replica stops, or until this task stops it.
    pub(crate) async fn run(self) {
        loop {
            if self.reads.read(self.state.applied(), CONFIRM_TIMEOUT).await.is_err()
                && let Some(reason) = self.check().await
            {
                return self.state.mark_failed(reason);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the reason to stop, if there is one.
    async fn check(&self) -> Option<String> {
        let RaftStatus { cluster_id, members, .. } = self.status.borrow().clone();
        if let Some(listed) = members.iter().find(|listed| listed.id == self.me.id)
            && listed.member.peer_addr != self.options.peer_addr
        {
            tracing::warn!(
                listed = listed.member.peer_addr,
                advertised = self.options.peer_addr,
                "this member's copy of the membership lists another peer address for it; unless it is catching up \
                 after `member update`, run that command or restart the member at the listed address"
            );
        }
        let client = Client { options: &self.options, seams: &self.seams, me: &self.me };
        let results = members.iter().map(|other| async move {
            match other.id == client.me.id {
                true => ProbeResult::Member,
                false => probe(client, &other.member.peer_addr, cluster_id).await,
            }
        });
        let results: Vec<_> = members.iter().zip(join_all(results).await).collect();
        if let Some((peer, other)) = superseded_by(&results) {
            return Some(format!(
                "cluster ID mismatch: {} belongs to cluster {cluster_id:x}, but the member at {} belongs to another \
                 cluster, {other:x}, and this one cannot reach a quorum. The two have different data: keep {} until \
                 you have chosen one. To join the other cluster, start with an empty data directory",
                self.options.node_name,
                peer.member.peer_addr,
                self.options.data_dir.display()
            ));
        }
        let peers = results.iter().filter(|(other, _)| other.id != self.me.id && !other.member.is_vacant());
        let peers: Vec<_> = peers.map(|(_, result)| *result).collect();
        is_removed(&peers).then(|| removed(&self.options))
    }
}

/// What a peer knows about a replica that belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeResult {
    /// It lists the replica.
    Member,
    /// It lists no member of this name, or one with another id.
    Unknown,
    /// It belongs to another cluster.
    Foreign { cluster_id: u64, lists_name: bool },
    /// It did not respond, or has no membership.
    Silent,
}

async fn probe(client: Client<'_>, addr: &str, own_cluster: u64) -> ProbeResult {
    let Ok(view) = client.probe(addr, own_cluster).await else {
        return ProbeResult::Silent;
    };
    let PeerView { response, cluster_id, .. } = view;
    match response {
        DiscoveryResponse::Empty(_) | DiscoveryResponse::Starting => ProbeResult::Silent,
        _ if cluster_id != 0 && cluster_id != own_cluster => {
            ProbeResult::Foreign { cluster_id, lists_name: response == DiscoveryResponse::OtherId }
        }
        DiscoveryResponse::Member { .. } => ProbeResult::Member,
        DiscoveryResponse::Unknown | DiscoveryResponse::OtherId => ProbeResult::Unknown,
    }
}

/// True if the peers have removed this replica. A minority may lag, and not know a new member or still list its predecessor.
fn is_removed(peers: &[ProbeResult]) -> bool {
    let denying = peers.iter().filter(|peer| **peer == ProbeResult::Unknown);
    denying.count() >= quorum(peers.len())
}

/// A voter that belongs to another cluster, with that cluster's id, if the remaining voters are no quorum. Vacant
/// slots do not remain, because a claim needs a quorum.
fn superseded_by<'a>(members: &[(&'a MemberStatus, ProbeResult)]) -> Option<(&'a MemberStatus, u64)> {
    let (mut voters, mut remaining, mut foreign) = (0, 0, None);
    for (voter, result) in members.iter().filter(|(member, _)| member.voter) {
        voters += 1;
        match result {
            ProbeResult::Foreign { cluster_id, .. } => foreign = Some((*voter, *cluster_id)),
            ProbeResult::Silent if voter.member.is_vacant() => {}
            _ => remaining += 1,
        }
    }
    foreign.filter(|_| remaining < quorum(voters))
}

/// Probes the peers of `cluster.initial` once, before a member starts. The list may be stale, so peers of another
/// cluster matter only if they list this name and the replica would announce its address (`announces`): with a
/// directory that was mixed up, it would take over a member of the directory's cluster.
pub(crate) async fn check_directory(
    client: Client<'_>,
    disk: &DataDir,
    announces: bool,
) -> Result<(), StartError> {
    let Client { options, me, .. } = client;
    let peers: Vec<_> = options.initial.iter().filter(|peer| peer.name != me.member.name).collect();
    let cluster_id = disk.identity.cluster_id;
    let results =
        probe_all(client, peers.iter().map(|peer| peer.peer_addr.clone()).collect(), cluster_id).await;
    if is_removed(&results) {
        // The list may have only a few members, which all lag. The data directory knows the others.
        let known = disk.peer_addresses(options, client.seams).await?;
        if is_removed(&probe_all(client, known, cluster_id).await) {
            return Err(StartError::Refused(removed(options)));
        }
    }
    let namesake =
        results.iter().position(|peer| matches!(peer, ProbeResult::Foreign { lists_name: true, .. }));
    match namesake.filter(|_| announces && !results.contains(&ProbeResult::Member)) {
        None => Ok(()),
        Some(peer) => Err(StartError::Refused(format!(
            "{} is the data directory of member {:x} of cluster {cluster_id:x}, but {} lists {} under another id, so \
             the directory belongs to another cluster. Set data-dir to this replica's own directory, or set \
             cluster.initial to the replicas of the directory's cluster",
            options.data_dir.display(),
            me.id,
            peers[peer].name,
            me.member.name
        ))),
    }
}

async fn probe_all(client: Client<'_>, addresses: Vec<String>, cluster_id: u64) -> Vec<ProbeResult> {
    let probes = addresses.iter().map(|address| timeout(PROBE_TIMEOUT, probe(client, address, cluster_id)));
    join_all(probes).await.into_iter().map(|result| result.unwrap_or(ProbeResult::Silent)).collect()
}

/// Returns the error message for a removed member.
fn removed(options: &RaftOptions) -> String {
    format!(
        "{} was removed from the cluster, and its data directory {} can no longer be used. To rejoin, delete the \
         directory, add the member again and start it",
        options.node_name,
        options.data_dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::ProbeResult::{Member, Silent, Unknown};
    use super::*;

    const FOREIGN: ProbeResult = ProbeResult::Foreign { cluster_id: 9, lists_name: true };

    #[test]
    fn one_lagging_or_foreign_peer_does_not_remove_a_member() {
        assert!(is_removed(&[Unknown, Unknown]) && is_removed(&[Unknown, Unknown, Unknown, Silent]));
        for peers in [&[Unknown, Silent][..], &[Unknown, Unknown, Silent, Silent], &[FOREIGN, FOREIGN], &[]] {
            assert!(!is_removed(peers), "{peers:?}");
        }
    }

    #[test]
    fn another_cluster_stops_only_members_that_cannot_reach_a_quorum() {
        let stops = |voters: [(&str, ProbeResult); 3]| {
            let member = |name: &str| crate::Member { name: name.into(), ..Default::default() };
            let listed = voters.map(|(name, _)| MemberStatus { id: 1, member: member(name), voter: true });
            let members: Vec<_> = listed.iter().zip(voters.map(|(_, result)| result)).collect();
            superseded_by(&members).is_some()
        };
        assert!(stops([("a", Member), ("b", FOREIGN), ("c", FOREIGN)]));
        assert!(stops([("a", Member), ("b", FOREIGN), ("", Silent)]));
        assert!(!stops([("a", Member), ("b", Silent), ("c", FOREIGN)]), "b may return");
        assert!(!stops([("a", Member), ("b", Silent), ("", FOREIGN)]));
        assert!(!stops([("a", Member), ("b", Silent), ("", Silent)]));
    }
}
