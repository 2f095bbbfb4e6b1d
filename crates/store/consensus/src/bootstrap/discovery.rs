//! Implements the requests with which replicas find out what their peers know about them and the cluster.
//!
//! A connection carries one request and one response.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use kv_types::limits::FEATURE_LEVEL;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use super::acceptor::Acceptor;
use super::paxos::{self, Formation};
use crate::config::{RaftOptions, Seams};
use crate::seams::net::MemberCertificate;
use crate::transport::certificate::{reject, require_name};
use crate::transport::frame::{self, Outgoing};
use crate::transport::link::{self, Stream, ask};
use crate::transport::message::{Hello, MAGIC, PROTOCOL_OF_FORMATION, Purpose};
use crate::types::member::{MAX_MEMBERS, Member};
use crate::types::member_record::MemberV1;

/// Timeout of a vote, which includes a write to the acceptor's disk.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica's description of itself in discovery requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    pub(crate) member: MemberV1,
    /// Names and addresses of its `cluster.initial`, sorted.
    pub(crate) initial: Vec<(String, String)>,
}

impl Candidate {
    /// Describes this replica with the given id.
    pub(crate) fn new(id: u64, options: &RaftOptions) -> Self {
        let member = MemberV1 {
            name: options.node_name.clone(),
            peer_addr: options.peer_addr.clone(),
            client_addr: options.client_addr.clone(),
        };
        let mut initial: Vec<_> =
            options.initial.iter().map(|m| (m.name.clone(), m.peer_addr.clone())).collect();
        initial.sort();
        Self { id, member, initial }
    }

    /// True if both have the same initial members. An unnamed entry, whose name is its address, matches any name.
    pub(crate) fn has_same_initial(&self, other: &Self) -> bool {
        let lists_all = |one: &Self, other: &Self| {
            one.initial.iter().all(|(name, addr)| {
                let mut at_addr = other.initial.iter().filter(|(_, listed)| listed == addr);
                at_addr.any(|(listed, _)| listed == name || listed == addr || name == addr)
            })
        };
        self.initial.len() == other.initial.len() && lists_all(self, other) && lists_all(other, self)
    }

    /// True if the certificate names an initial member, or is valid for the host of an unnamed one.
    fn lists(&self, certificate: &dyn MemberCertificate) -> bool {
        self.initial
            .iter()
            .any(|(name, addr)| name == certificate.name() || (name == addr && certificate.covers(addr)))
    }
}

/// What a peer knows about the cluster and about the replica that asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DiscoveryResponse {
    /// The peer has no cluster yet.
    Empty(Candidate),
    /// The peer is a member, and lists the caller under the caller's id.
    Member {
        /// The cluster's id.
        cluster_id: u64,
    },
    /// The peer is a member, and lists the caller's name under another id.
    OtherId,
    /// The peer is a member, and does not list the caller, or lists it only as the claimant of a slot.
    Unknown,
    /// The peer has a cluster, but has not loaded its membership yet.
    Starting,
}

/// A request of [`PROTOCOL_OF_FORMATION`].
#[derive(Debug, Serialize, Deserialize)]
enum FormationRequest {
    /// The response is a [`PeerView`].
    Probe { caller: Candidate, cluster_id: u64, level: u32 },
    /// The response is a [`paxos::Reply`], or `None` if the receiver is not the acceptor `to`.
    Vote { to: u64, request: paxos::Request },
}

/// The response to a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerView {
    pub(crate) response: DiscoveryResponse,
    /// The peer's cluster; 0 if it has none, or may still give it up.
    pub(crate) cluster_id: u64,
    /// True if the peer votes on formations.
    pub(crate) by_majority: bool,
    /// The feature level of its binary.
    pub(crate) level: u32,
}

#[cfg(test)]
impl From<DiscoveryResponse> for PeerView {
    fn from(response: DiscoveryResponse) -> Self {
        Self { response, cluster_id: 0, by_majority: false, level: 0 }
    }
}

/// The state from which this replica responds to discovery requests.
pub(crate) struct Discovery {
    pub(crate) me: Candidate,
    pub(crate) acceptor: Acceptor,
    cluster: RwLock<Known>,
    /// Notified when `cluster` changes.
    changed: watch::Sender<()>,
    /// Feature levels that peers reported before the cluster was formed, by member id.
    levels: Mutex<BTreeMap<u64, u32>>,
    /// The other cluster that was logged last.
    reported: Mutex<u64>,
}

/// What this replica knows of its cluster.
#[derive(Default)]
struct Known {
    /// 0 while it has none.
    cluster_id: u64,
    /// Empty until the membership has been read.
    members: BTreeMap<u64, Member>,
    /// True while this replica may still give up its restored cluster. Probes then get no cluster id.
    is_candidate: bool,
}

impl Known {
    fn response(&self, me: &Candidate, caller: &Candidate) -> DiscoveryResponse {
        if self.cluster_id == 0 {
            return DiscoveryResponse::Empty(me.clone());
        }
        if self.members.is_empty() {
            return DiscoveryResponse::Starting;
        }
        let name = &caller.member.name;
        // The slot is still vacant here if this replica has not yet received the claim.
        if self.members.get(&caller.id).is_some_and(|member| member.name == *name || member.is_vacant()) {
            return DiscoveryResponse::Member { cluster_id: self.cluster_id };
        }
        match self.members.values().find(|member| member.name == *name) {
            // It crashed before it persisted its slot. It claims again and gets the same one.
            Some(member) if member.claim == caller.id => DiscoveryResponse::Unknown,
            Some(_) => DiscoveryResponse::OtherId,
            None => DiscoveryResponse::Unknown,
        }
    }
}

impl Discovery {
    pub(crate) fn new(id: u64, options: &RaftOptions, acceptor: Acceptor) -> Self {
        let (cluster, changed, levels, reported) = Default::default();
        Self { me: Candidate::new(id, options), acceptor, cluster, changed, levels, reported }
    }

    /// Records that this replica belongs to a cluster, whose members it has not read yet.
    pub(crate) fn set_starting(&self, cluster_id: u64) {
        self.set_cluster(cluster_id, BTreeMap::new());
    }

    /// Records that this replica has a restored state, and has not decided whether it founds the cluster.
    pub(crate) fn set_candidate(&self, cluster_id: u64) {
        *self.cluster.write() = Known { cluster_id, members: BTreeMap::new(), is_candidate: true };
    }

    /// Records the current members and notifies subscribers.
    pub(crate) fn set_cluster(&self, cluster_id: u64, members: BTreeMap<u64, Member>) {
        *self.cluster.write() = Known { cluster_id, members, is_candidate: false };
        self.changed.send_replace(());
    }

    /// Subscribes to membership changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The name of member `id`; `None` for an unknown id or a vacant slot.
    pub(crate) fn member_name(&self, id: u64) -> Option<String> {
        let known = self.cluster.read();
        known.members.get(&id).filter(|member| !member.is_vacant()).map(|member| member.name.clone())
    }

    /// The peer addresses in the membership and in `cluster.initial`.
    pub(crate) fn peer_addresses(&self) -> Vec<String> {
        let known = self.cluster.read();
        let listed = known.members.values().map(|member| member.peer_addr.clone());
        listed.chain(self.me.initial.iter().map(|(_, addr)| addr.clone())).collect()
    }

    /// The addresses of the peers that may confirm a member to replica `me`. `cluster.initial` may name removed members,
    /// so it counts only until the membership lists `me`.
    pub(crate) fn witnesses(&self, me: u64) -> BTreeSet<String> {
        let known = self.cluster.read();
        let others = known.members.iter().filter(|(id, _)| **id != me);
        let initial = self.me.initial.iter().filter(|_| !known.members.contains_key(&me));
        let initial = initial.map(|(_, addr)| addr.clone());
        others.map(|(_, member)| member.peer_addr.clone()).chain(initial).collect()
    }

    /// The peer addresses of the members other than `me`, without vacant slots. `None` until the membership is read.
    pub(crate) fn other_members(&self, me: u64) -> Option<Vec<String>> {
        let known = self.cluster.read();
        let others = known.members.iter().filter(|(id, member)| **id != me && !member.is_vacant());
        (!known.members.is_empty()).then(|| others.map(|(_, member)| member.peer_addr.clone()).collect())
    }

    /// The feature level that a member reported before the cluster was formed.
    pub(crate) fn founder_level(&self, id: u64) -> Option<u32> {
        self.levels.lock().get(&id).copied()
    }

    /// Remembers the feature levels of a formation's founders.
    pub(crate) fn record_levels(&self, formation: &Formation) {
        formation.founders.iter().for_each(|(id, founder)| self.record_level(*id, founder.level));
    }

    /// Remembers the feature level of a peer that has no cluster yet.
    pub(crate) fn record_level(&self, id: u64, level: u32) {
        let mut levels = self.levels.lock();
        // Bounded, because a peer reports a new id each time that its directory is wiped.
        if levels.len() < 4 * MAX_MEMBERS {
            levels.insert(id, level);
        }
    }

    async fn view(&self, caller: &Candidate) -> PeerView {
        let by_majority = self.acceptor.state().await.by_majority;
        let known = self.cluster.read();
        let response = known.response(&self.me, caller);
        let cluster_id = if known.is_candidate { 0 } else { known.cluster_id };
        PeerView { response, cluster_id, by_majority, level: FEATURE_LEVEL }
    }

    /// Logs once that the replica at a member's address belongs to another cluster.
    fn report_other_cluster(&self, caller: &Candidate, cluster_id: u64) {
        let known = self.cluster.read();
        let addr = &caller.member.peer_addr;
        if cluster_id != known.cluster_id
            && known.members.values().any(|member| member.peer_addr == *addr)
            && std::mem::replace(&mut *self.reported.lock(), cluster_id) != cluster_id
        {
            tracing::error!(
                peer = caller.member.name,
                addr,
                "cluster ID mismatch: this member belongs to cluster {:x}, the peer to cluster {cluster_id:x}",
                known.cluster_id
            );
        }
    }
}

/// Responds to a request. A caller with a `certificate` may ask only about itself, and
/// propose a formation only if `cluster.initial` names it.
pub(crate) async fn respond(
    stream: &mut Stream,
    discovery: &Discovery,
    certificate: Option<&dyn MemberCertificate>,
) -> io::Result<()> {
    let Some(frame) = frame::read_short(stream).await? else { return Ok(()) };
    let response = match frame.head::<FormationRequest>()? {
        FormationRequest::Probe { caller, cluster_id, level } => {
            require_name(certificate, &caller.member.name)?;
            match cluster_id {
                0 => discovery.record_level(caller.id, level),
                _ => discovery.report_other_cluster(&caller, cluster_id),
            }
            Outgoing::new(&discovery.view(&caller).await, vec![])?
        }
        FormationRequest::Vote { to, request } => {
            if let Some(certificate) = certificate
                && !discovery.me.lists(certificate)
            {
                return Err(reject(certificate, "cluster.initial does not name the proposer of a formation"));
            }
            let is_acceptor = to == discovery.me.id && discovery.cluster.read().cluster_id == 0;
            let reply = match is_acceptor {
                true => discovery.acceptor.vote(request).await.map_err(io::Error::other)?,
                false => None,
            };
            Outgoing::new(&reply, vec![])?
        }
    };
    frame::write(stream, &response).await?;
    stream.flush().await
}

/// Sends discovery requests in this replica's name.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) options: &'a RaftOptions,
    pub(crate) seams: &'a Seams,
    pub(crate) me: &'a Candidate,
}

impl Client<'_> {
    /// Asks a peer what it knows about this replica, whose cluster is `cluster_id` (0 for none).
    pub(crate) async fn probe(&self, addr: &str, cluster_id: u64) -> io::Result<PeerView> {
        let request = FormationRequest::Probe { caller: self.me.clone(), cluster_id, level: FEATURE_LEVEL };
        let timeout = 2 * self.options.timing.connect;
        // A peer reads nothing but the hello of a revoked certificate.
        self.call(Hello { cluster_id, ..self.hello() }, addr, &request, timeout).await
    }

    /// Sends a request to the acceptor `to`. Returns `None` if it did not vote.
    pub(crate) async fn vote(&self, to: u64, addr: &str, request: paxos::Request) -> Option<paxos::Reply> {
        let request = FormationRequest::Vote { to, request };
        self.call(self.hello(), addr, &request, VOTE_TIMEOUT).await.unwrap_or(None)
    }

    /// Returns the hello of a discovery connection.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            magic: MAGIC,
            protocol: PROTOCOL_OF_FORMATION,
            purpose: Purpose::Discovery,
            cluster_id: 0,
            cluster_name: self.options.cluster_name.clone(),
            from: self.me.id,
            to: 0,
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        hello: Hello,
        addr: &str,
        request: &impl Serialize,
        timeout: Duration,
    ) -> io::Result<T> {
        let exchange = async {
            let (net, connect) = (self.seams.net.as_ref(), self.options.timing.connect);
            let mut stream = link::open(net, &hello, addr, connect).await?;
            ask(&mut stream, request).await?.head::<T>()
        };
        tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A member of the initial cluster `names`.
    pub(crate) fn candidate(id: u64, name: &str, names: &[&str]) -> Candidate {
        let member =
            MemberV1 { name: name.into(), peer_addr: format!("{name}:1"), client_addr: String::new() };
        let initial = names.iter().map(|name| ((*name).to_owned(), format!("{name}:1"))).collect();
        Candidate { id, member, initial }
    }

    #[test]
    fn a_certificate_must_cover_the_host_of_an_unnamed_member() {
        let mut me = candidate(1, "a", &["a"]);
        me.initial.extend([("b:1".into(), "b:1".into()), ("named".into(), "c:1".into())]);
        let lists = |name| me.lists(&crate::seams::net::Named(name));
        assert_eq!(["a", "b", "c", "d"].map(lists), [true, true, false, false]);
    }

    #[test]
    fn a_member_identifies_the_asker_by_id_and_name() {
        let response =
            |known: &Known, id, name| known.response(&candidate(2, "b", &[]), &candidate(id, name, &[]));
        let mut known = Known::default();
        assert!(matches!(response(&known, 1, "a"), DiscoveryResponse::Empty(_)));
        known.cluster_id = 9;
        assert_eq!(response(&known, 1, "a"), DiscoveryResponse::Starting);
        let member = |name: &str, claim| Member { claim, ..candidate(0, name, &[]).member.into() };
        known.members =
            [(1, member("a", 0)), (2, member("b", 0)), (3, member("d", 8)), (4, member("", 0))].into();
        assert_eq!(response(&known, 1, "a"), DiscoveryResponse::Member { cluster_id: 9 });
        assert_eq!(response(&known, 4, "e"), DiscoveryResponse::Member { cluster_id: 9 });
        assert_eq!(response(&known, 7, "a"), DiscoveryResponse::OtherId);
        assert_eq!(response(&known, 7, "c"), DiscoveryResponse::Unknown);
        assert_eq!(response(&known, 8, "d"), DiscoveryResponse::Unknown, "its claim is not persisted yet");
        assert_eq!(response(&known, 9, "d"), DiscoveryResponse::OtherId);
    }
}
