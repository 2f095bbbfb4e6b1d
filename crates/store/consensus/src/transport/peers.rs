//! Keeps the connections to all peers. They are created on first use and replaced when an address changes.
//!
//! Callers ask for a peer's connections at each use and keep no address of their own. While an address change is
//! uncommitted, the member may listen on either address, so a failure switches to the other one.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::link::{self, Link, Stream};
use super::message::{Hello, MAGIC, Purpose};
use super::meter::PeerMeter;
use super::peer_error::Rival;
use crate::seams::net::Net;
use crate::types::Membership;
use crate::types::metrics::PeerReport;
use crate::types::status::RaftStatus;

/// The ids and cluster name with which this replica identifies itself to peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalIdentity {
    pub(crate) cluster_id: u64,
    pub(crate) cluster_name: String,
    pub(crate) member_id: u64,
}

impl LocalIdentity {
    /// Returns the hello for a connection to member `to`.
    pub(crate) fn hello(&self, purpose: Purpose, to: u64) -> Hello {
        Hello {
            magic: MAGIC,
            protocol: purpose.protocols()[0],
            purpose,
            cluster_id: self.cluster_id,
            cluster_name: self.cluster_name.clone(),
            from: self.member_id,
            to,
        }
    }
}

/// The connections to one peer, one for each kind of traffic that must not wait for another.
pub(crate) struct PeerLinks {
    pub(crate) addr: String,
    failed: AtomicBool,
    /// Carries log entries.
    pub(crate) appends: Arc<Link>,
    /// Carries heartbeats and read confirmations.
    pub(crate) heartbeats: Arc<Link>,
    /// Carries votes, leadership transfers, forwarded batches and read index requests.
    pub(crate) control: Arc<Link>,
    /// Carries only the probes that measure the round-trip time, and the comparisons of clocks.
    pub(crate) probes: Arc<Link>,
}

impl PeerLinks {
    /// Opens the connections that Raft uses, unless they are open. Gives up at the first failure.
    pub(crate) async fn open(&self) {
        for link in [&self.control, &self.heartbeats, &self.appends] {
            if !link.open().await {
                return;
            }
        }
    }

    /// Records that a call to this address failed.
    pub(crate) fn mark_failed(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }
}

/// How to reach a member.
pub(crate) enum Route {
    /// The member is this replica.
    Local,
    /// The member is reached over these connections.
    Remote(Arc<PeerLinks>),
}

/// The connection pool for all peers.
pub(crate) struct Peers {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) me: LocalIdentity,
    pub(crate) connect_timeout: Duration,
    /// The rival that a connection has found last.
    pub(crate) rival: watch::Sender<Option<Rival>>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Each member's address in the newest membership, then its committed address if that differs.
    addresses: HashMap<u64, Vec<String>>,
    links: HashMap<u64, Arc<PeerLinks>>,
    /// The meters of members, and of other peers while they are connected: a replica that joins receives data from
    /// the leader before it knows the membership.
    meters: BTreeMap<u64, Arc<PeerMeter>>,
}

impl Known {
    fn meter(&mut self, id: u64) -> Arc<PeerMeter> {
        let Self { addresses, meters, .. } = self;
        meters.retain(|id, meter| addresses.contains_key(id) || Arc::strong_count(meter) > 1);
        meters.entry(id).or_default().clone()
    }
}

impl Peers {
    pub(crate) fn new(net: Arc<dyn Net>, me: LocalIdentity, connect_timeout: Duration) -> Self {
        Self { net, me, connect_timeout, rival: watch::Sender::default(), known: Mutex::default() }
    }

    /// Updates the members' addresses, and drops the connections to removed members.
    pub(crate) fn set_members(&self, newest: &Membership, committed: &Membership) {
        let addresses = newest.nodes().map(|(id, member)| {
            let before = committed.get_node(id).filter(|before| before.peer_addr != member.peer_addr);
            (*id, [member].into_iter().chain(before).map(|member| member.peer_addr.clone()).collect())
        });
        let mut known = self.known.lock();
        known.addresses = addresses.collect();
        known.links.retain(|id, _| newest.get_node(id).is_some());
    }

    /// Returns the connections to member `id`. `fallback` is its address until [`Self::set_members`] has listed it.
    pub(crate) fn links(&self, id: u64, fallback: &str) -> Arc<PeerLinks> {
        let mut known = self.known.lock();
        let open = known.links.get(&id);
        let addr = match (known.addresses.get(&id).map(Vec::as_slice), open) {
            (Some([newest, committed]), Some(open)) => {
                let uses_newest = open.addr == *newest;
                if uses_newest != open.failed.load(Ordering::Relaxed) { newest } else { committed }
            }
            (Some([newest, ..]), _) => newest,
            _ => fallback,
        };
        if let Some(open) = open.filter(|open| open.addr == addr) {
            return open.clone();
        }
        let addr = addr.to_owned();
        let meter = known.meter(id);
        let link = || {
            let hello = self.me.hello(Purpose::Calls, id);
            let (net, rival) = (self.net.clone(), self.rival.clone());
            Arc::new(Link::new(net, hello, addr.clone(), self.connect_timeout, meter.clone(), rival))
        };
        let made = Arc::new(PeerLinks {
            failed: AtomicBool::new(false),
            appends: link(),
            heartbeats: link(),
            control: link(),
            probes: link(),
            addr,
        });
        known.links.insert(id, made.clone());
        made
    }

    /// Opens a connection outside the pool, and counts its bytes as traffic with the receiver of `hello`.
    pub(crate) async fn open(&self, hello: &Hello, addr: &str) -> io::Result<Stream> {
        let timeout = self.connect_timeout * link::MAX_CONNECT_FACTOR;
        let mut stream = link::open(self.net.as_ref(), hello, addr, timeout).await?;
        self.count_traffic(&mut stream, hello.to);
        Ok(stream)
    }

    /// Counts the further bytes of `stream` as traffic with member `id`.
    pub(crate) fn count_traffic(&self, stream: &mut Stream, id: u64) {
        stream.get_mut().attach(self.known.lock().meter(id));
    }

    /// Reports the traffic with each other member, in the order of their ids.
    pub(crate) fn reports(&self) -> Vec<PeerReport> {
        let mut known = self.known.lock();
        let mut ids: Vec<_> = known.addresses.keys().copied().filter(|id| *id != self.me.member_id).collect();
        ids.sort_unstable();
        ids.into_iter().map(|id| known.meter(id).report(id)).collect()
    }

    /// Returns how to reach member `id`, or `None` if there is no such member.
    pub(crate) fn route(&self, id: Option<u64>, status: &RaftStatus) -> Option<Route> {
        let found = status.member(id?)?;
        let there = || Route::Remote(self.links(found.id, &found.member.peer_addr));
        Some(if found.id == status.member_id { Route::Local } else { there() })
    }

    /// Closes every connection.
    pub(crate) fn close(&self) {
        self.known.lock().links.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seams::net::TcpNet;
    use crate::types::member::Member;

    fn membership(members: &[(u64, &str)]) -> Membership {
        let nodes =
            members.iter().map(|(id, addr)| (*id, Member { peer_addr: (*addr).into(), ..Member::default() }));
        let nodes: std::collections::BTreeMap<_, _> = nodes.collect();
        Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap()
    }

    #[test]
    fn connections_follow_the_membership() {
        let me = LocalIdentity { cluster_id: 1, cluster_name: "test".into(), member_id: 1 };
        let peers = Peers::new(Arc::new(TcpNet), me, Duration::from_secs(1));
        let (before, after) = (membership(&[(1, "me"), (2, "old")]), membership(&[(1, "me"), (2, "new")]));
        let links = || peers.links(2, "old");
        assert_eq!(links().addr, "old");

        peers.set_members(&after, &before);
        for expected in ["old", "new", "old"] {
            assert_eq!(links().addr, expected, "uncommitted: each failure switches the address");
            links().mark_failed();
        }

        peers.set_members(&after, &after);
        links().mark_failed();
        assert_eq!(links().addr, "new");

        let open = Arc::downgrade(&links());
        peers.set_members(&membership(&[(1, "me")]), &after);
        assert!(open.upgrade().is_none(), "a removed member's connections are closed");

        assert_eq!(peers.reports(), []);
        peers.links(3, "other");
        assert!(peers.known.lock().meters.keys().eq(&[3]), "a removed member's meter is freed");
    }
}
