//! Stops a replica that has been removed from its cluster, or whose peers have formed another cluster.
//!
//! The leader stops replicating to a removed member, which may therefore never receive the entry that removed it.
//! At startup, and whenever reads go unconfirmed, the replica probes its peers. It stops if most of them do not
//! list it, or if its cluster cannot reach a quorum because voters' addresses belong to another cluster. A stray
//! replica therefore never stops a cluster that can work without it.
//!
//! The hosts that a recovery has replaced may still be a majority of the old cluster, so one verified peer is enough to
//! stop them. The replica records that in its directory, and never starts from it again. Five things must hold, and
//! no wrong or old file of that peer causes all of them:
//!
//! | the peer | a peer that lacks only this |
//! |---|---|
//! | has the address of a current member | is a restored copy of the cluster, at an address in a stale `cluster.initial` |
//! | belongs to another cluster | has a wrong CRL, or is ahead in a rotation of certificates |
//! | has revoked this replica's certificate | has a wrong data directory, or was restored by mistake |
//! | has a higher revision | is a host of the old cluster, which was restored with older certificates |
//! | has a quorum | is left over from a recovered cluster, which was then restored from an earlier backup |

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_types::Revision;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::bootstrap::data_dir::DataDir;
use crate::bootstrap::discovery::{Candidate, Client, DiscoveryResponse, PeerView};
use crate::bootstrap::marker::Marker;
use crate::bootstrap::paxos::quorum;
use crate::config::{RaftOptions, Seams};
use crate::error::StartError;
use crate::leader::read_index::ReadQueue;
use crate::seams::workers::blocking;
use crate::state::State;
use crate::transport::peer_error::{PeerError, Rival};
use crate::types::status::{MemberStatus, RaftStatus};

/// Timeout of the probes at startup, which delay it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The same with TLS, whose handshake takes further round trips.
const TLS_PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The longest wait for the disk to record a replacement. The replica serves until then.
const MARKER_TIMEOUT: Duration = Duration::from_secs(2);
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
    pub(crate) rival: watch::Receiver<Option<Rival>>,
}

impl RemovalMonitor {
    /// Runs until the replica stops, or until this task stops it.
    pub(crate) async fn run(self) {
        let reason = tokio::select! {
            biased;
            Some(successor) = self.successor() => record_replacement(&self.options, &self.seams, &successor).await,
            reason = self.until_removed() => reason,
        };
        self.state.mark_failed(reason);
    }

    /// Waits for a rival at a member's address whose cluster is newer than this one.
    async fn successor(&self) -> Option<Rival> {
        let mut rivals = self.rival.clone();
        loop {
            let rival = rivals.borrow_and_update().clone();
            if rival.as_ref().is_some_and(|rival| self.is_replaced_by(rival)) {
                return rival;
            }
            rivals.changed().await.ok()?;
        }
    }

    fn is_replaced_by(&self, rival: &Rival) -> bool {
        let is_member =
            self.status.borrow().members.iter().any(|listed| listed.member.peer_addr == rival.addr);
        is_member && rival.revision > self.state.core.read().revision()
    }

    async fn until_removed(&self) -> String {
        loop {
            if self.reads.read(self.state.applied(), CONFIRM_TIMEOUT).await.is_err()
                && let Some(reason) = self.check().await
            {
                return reason;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Warns if this replica is not at its listed address. The remedy depends on whether the others have a quorum.
    fn warn_if_moved(&self, results: &[(&MemberStatus, ProbeResult)]) {
        let Some((me, _)) = results.iter().find(|(listed, _)| listed.id == self.me.id) else { return };
        if me.member.peer_addr == self.options.peer_addr {
            return;
        }
        let voters = results.iter().filter(|(listed, _)| listed.voter);
        let reachable =
            voters.clone().filter(|(other, result)| other.id != me.id && *result == ProbeResult::Member);
        let remedy = if reachable.count() >= quorum(voters.count()) {
            "unless it is catching up after `member update`, run that command or restart the member at the listed address"
        } else {
            "too few of the others respond at their listed addresses for a quorum, which `member update` needs: start \
             the members at the listed addresses, or see docs/operate/members.md#move-all-replicas-to-new-addresses"
        };
        tracing::warn!(
            listed = me.member.peer_addr,
            advertised = self.options.peer_addr,
            "this member's copy of the membership lists another peer address for it; {remedy}"
        );
    }

    /// Returns the reason to stop, if there is one.
    async fn check(&self) -> Option<String> {
        let RaftStatus { cluster_id, members, .. } = self.status.borrow().clone();
        let client = Client { options: &self.options, seams: &self.seams, me: &self.me };
        let results = members.iter().map(|other| async move {
            match other.id == client.me.id {
                true => ProbeResult::Member,
                false => probe(client, &other.member.peer_addr, cluster_id).await,
            }
        });
        let results: Vec<_> = members.iter().zip(join_all(results).await).collect();
        self.warn_if_moved(&results);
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
    /// It belongs to another cluster, and has revoked the replica's certificate.
    Rival { revision: Revision },
    /// It did not respond, or has no membership.
    Silent,
}

async fn probe(client: Client<'_>, addr: &str, own_cluster: u64) -> ProbeResult {
    let PeerView { response, cluster_id, .. } = match client.probe(addr, own_cluster).await {
        Ok(view) => view,
        Err(error) => {
            return match PeerError::of(&error) {
                Some(&PeerError::Replaced(_, revision)) => ProbeResult::Rival { revision },
                Some(PeerError::Removed(_)) => ProbeResult::Unknown,
                _ => ProbeResult::Silent,
            };
        }
    };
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
///
/// Returns the rival with the highest revision among those at a member's address, for [`check_rival`].
pub(crate) async fn check_directory(
    client: Client<'_>,
    disk: &DataDir,
    announces: bool,
    has_tls: bool,
) -> Result<Option<Rival>, StartError> {
    let Client { options, me, seams } = client;
    let peers: Vec<_> = options.initial.iter().filter(|peer| peer.name != me.member.name).collect();
    let cluster_id = disk.identity.cluster_id;
    let limit = if has_tls { TLS_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
    let addresses = peers.iter().map(|peer| peer.peer_addr.clone()).collect();
    let results = probe_all(client, addresses, cluster_id, limit).await;
    if is_removed(&results) {
        // The list may have only a few members, which all lag. The data directory knows the others.
        let known = disk.peer_addresses(options, seams).await?;
        if is_removed(&probe_all(client, known, cluster_id, limit).await) {
            return Err(StartError::Rejected(removed(options)));
        }
    }
    let namesake =
        results.iter().position(|peer| matches!(peer, ProbeResult::Foreign { lists_name: true, .. }));
    let rivals = peers.iter().zip(&results).filter_map(|(peer, result)| match *result {
        ProbeResult::Rival { revision } => Some(Rival { addr: peer.peer_addr.clone(), revision }),
        _ => None,
    });
    let mut rivals: Vec<Rival> = rivals.collect();
    if !rivals.is_empty() {
        let members = disk.member_addresses(seams).await?;
        rivals.retain(|rival| members.contains(&rival.addr));
    }
    match namesake.filter(|_| announces && !results.contains(&ProbeResult::Member)) {
        None => Ok(rivals.into_iter().max_by_key(|rival| rival.revision)),
        Some(peer) => Err(StartError::Rejected(format!(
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

/// Fails if the cluster of `rival` is newer than this replica's, whose state has `revision`.
pub(crate) async fn check_rival(
    options: &RaftOptions,
    seams: &Seams,
    rival: Option<Rival>,
    revision: Revision,
) -> Result<(), StartError> {
    match rival.filter(|rival| rival.revision > revision) {
        Some(successor) => Err(StartError::Rejected(record_replacement(options, seams, &successor).await)),
        None => Ok(()),
    }
}

/// Fails if the directory is that of a replaced replica. It first probes the peers, so that the status of the recovered
/// cluster keeps naming a host that tries to start.
pub(crate) async fn check_not_replaced(
    options: &RaftOptions,
    seams: &Seams,
    disk: &DataDir,
) -> Result<(), StartError> {
    if !disk.is_replaced {
        return Ok(());
    }
    let client = Client { options, seams, me: &Candidate::new(disk.identity.member_id, options) };
    let peers = options.initial.iter().filter(|peer| peer.name != options.node_name);
    let addresses = peers.map(|peer| peer.peer_addr.clone()).collect();
    probe_all(client, addresses, disk.identity.cluster_id, TLS_PROBE_TIMEOUT).await;
    Err(StartError::Rejected(replaced(options, "as the file `replaced` in its data directory records")))
}

/// Marks the data directory, and returns the error message.
async fn record_replacement(options: &RaftOptions, seams: &Seams, successor: &Rival) -> String {
    let (disk, dir) = (seams.disk.clone(), options.data_dir.clone());
    let marking = blocking(&*seams.workers, move || Marker::REPLACED.create(&*disk, &dir));
    if let Err(error) =
        timeout(MARKER_TIMEOUT, marking).await.unwrap_or_else(|late| Err(late.into())).flatten()
    {
        tracing::error!(%error, "failed to record in the data directory that this replica was replaced");
    }
    replaced(
        options,
        &format!("because {} belongs to a newer cluster that has revoked its certificate", successor.addr),
    )
}

fn replaced(options: &RaftOptions, evidence: &str) -> String {
    format!(
        "{} was replaced in a recovery or a restore, {evidence}. Disable Metastore's units on this host, and wipe it. \
         {} may have writes that the new cluster lacks, which metastored salvage can save",
        options.node_name,
        options.data_dir.display()
    )
}

async fn probe_all(
    client: Client<'_>,
    addresses: Vec<String>,
    cluster_id: u64,
    limit: Duration,
) -> Vec<ProbeResult> {
    let probes = addresses.iter().map(|address| timeout(limit, probe(client, address, cluster_id)));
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
