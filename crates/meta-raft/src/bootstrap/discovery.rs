//! Decides whether a replica with an empty data directory creates a cluster, joins one, or is rejected.
//!
//! On its first start a replica persists a random member id, opens the log, and queries every peer in
//! `cluster.initial`.
//!
//! | replica | response | action |
//! |---|---|---|
//! | first by name | all peers are empty and have the same list | persist a new cluster id, initialize openraft |
//! | any other | the peer is a member, and so is this replica | persist the cluster id, start openraft |
//! | any | a member has this name under another id | fail: remove the member and add it again |
//! | any | the peer is a member, this replica is unknown | claim a slot (`membership::admission`), or wait for one |
//! | on a later start | a member has this name under another id | fail: the directory belongs elsewhere |
//!
//! The cluster is initialized exactly once, across any crash. Only the first replica by name initializes it, and
//! it reports itself as a member only after the membership is in its log. If it crashes after persisting the
//! cluster id but before that, its log is still empty and it retries with the same id, which no peer has seen. If
//! it crashes later, openraft rejects a second initialization. A replica whose directory was wiped generates a
//! new id and is rejected by name. A replica that has an identity but no log does not start (see `recover`).

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use meta_types::limits::FEATURE_LEVEL;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use crate::config::{InitialMember, RaftOptions, Seams, check_initial_members};
use crate::error::StartError;
use crate::membership::admission::{self, AdmissionRequest, AdmissionResponse};
use crate::transport::frame::{self, Outgoing};
use crate::transport::link::{self, Stream, ask};
use crate::transport::message::{Hello, MAGIC, PROTOCOL, Purpose};
use crate::types::member::Member;
use crate::types::member_record::MemberV1;

/// Between two rounds of questions.
const POLL: Duration = Duration::from_millis(100);
/// Rounds between two log lines that say what is missing.
const SAY_EVERY: u32 = 50;

/// What a replica says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    pub(crate) member: MemberV1,
    /// Names and addresses of its `cluster.initial`, sorted.
    pub(crate) initial: Vec<(String, String)>,
}

impl Candidate {
    /// This replica under an id.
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
}

/// What a peer knows about the cluster and about the replica that asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DiscoveryResponse {
    /// It has nothing either.
    Empty(Candidate),
    /// It is a member, and the asker is too, under this id.
    Member {
        /// The cluster's id.
        cluster_id: u64,
    },
    /// It is a member, and knows the asker's name under another id.
    OtherId,
    /// It is a member and does not know the asker, or only as the directory that was given a place.
    Unknown,
    /// It has a cluster, but cannot say yet who belongs to it.
    Starting,
}

/// The state from which this replica responds to discovery requests.
pub(crate) struct Discovery {
    pub(crate) me: Candidate,
    cluster: RwLock<Known>,
}

/// What this replica knows of a cluster.
enum Known {
    /// There is none.
    Nothing,
    /// It belongs to one, whose members it has not read yet. Never to be taken for empty.
    Starting,
    /// Its id and its members.
    Cluster(u64, BTreeMap<u64, Member>),
}

impl Discovery {
    pub(crate) fn new(id: u64, options: &RaftOptions) -> Self {
        Self { me: Candidate::new(id, options), cluster: RwLock::new(Known::Nothing) }
    }

    /// This replica belongs to a cluster.
    pub(crate) fn set_starting(&self) {
        *self.cluster.write() = Known::Starting;
    }

    /// The members changed, or were learned.
    pub(crate) fn set_cluster(&self, cluster_id: u64, members: BTreeMap<u64, Member>) {
        *self.cluster.write() = Known::Cluster(cluster_id, members);
    }

    fn answer(&self, asker: &Candidate) -> DiscoveryResponse {
        let cluster = self.cluster.read();
        let (cluster_id, members) = match &*cluster {
            Known::Nothing => return DiscoveryResponse::Empty(self.me.clone()),
            Known::Starting => return DiscoveryResponse::Starting,
            Known::Cluster(cluster_id, members) => (cluster_id, members),
        };
        let name = &asker.member.name;
        if members.get(&asker.id).is_some_and(|member| member.name == *name) {
            return DiscoveryResponse::Member { cluster_id: *cluster_id };
        }
        match members.values().find(|member| member.name == *name) {
            // It died before it had noted its place: it asks for it again, and gets the same.
            Some(member) if member.claim == asker.id => DiscoveryResponse::Unknown,
            Some(_) => DiscoveryResponse::OtherId,
            None => DiscoveryResponse::Unknown,
        }
    }
}

/// Answers a peer that asks.
pub(crate) async fn answer(stream: &mut Stream, discovery: &Discovery) -> io::Result<()> {
    let Some(frame) = frame::read(stream).await? else { return Ok(()) };
    let asker = frame.head::<Candidate>()?;
    frame::write(stream, &Outgoing::new(&discovery.answer(&asker), vec![])?).await?;
    stream.flush().await
}

/// How an empty replica goes on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It founds the cluster, of these members.
    Found(BTreeMap<u64, Member>),
    /// It is a member of this cluster.
    Join(u64),
    /// It has taken a place in a running cluster.
    Admitted {
        /// Its id from now on.
        id: u64,
        /// The cluster's.
        cluster_id: u64,
    },
}

/// What one round of questions says.
#[derive(Debug, PartialEq, Eq)]
enum Round {
    Decided(Decision),
    /// Nothing yet; what is missing.
    Wait(String),
    Refused(String),
}

/// Asks until it is decided.
pub(crate) async fn decide(
    options: &RaftOptions,
    seams: &Seams,
    discovery: &Discovery,
) -> Result<Decision, StartError> {
    check_initial_members(options)?;
    let me = &discovery.me;
    for round in 0u32.. {
        let peers = options.initial.iter().filter(|peer| peer.name != me.member.name);
        let questions = peers.map(|peer| async move { (peer, question(options, seams, me, peer).await) });
        let answers = futures_util::future::join_all(questions).await;
        let round_says =
            match answers.iter().find(|(_, answer)| matches!(answer, Ok(DiscoveryResponse::Unknown))) {
                Some((peer, _)) => claim_slot(options, seams, me, peer).await,
                None => conclude(me, &answers),
            };
        match round_says {
            Round::Decided(decision) => return Ok(decision),
            Round::Refused(why) => return Err(StartError::Refused(why)),
            Round::Wait(missing) if round % SAY_EVERY == 0 => {
                tracing::info!("forming the cluster: {missing}")
            }
            Round::Wait(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
    unreachable!("the rounds do not end")
}

/// Asks a member of a running cluster for the place that an operator made for this replica.
async fn claim_slot(options: &RaftOptions, seams: &Seams, me: &Candidate, peer: &InitialMember) -> Round {
    let question = AdmissionRequest::Admit { nonce: me.id, says: me.member.clone(), level: FEATURE_LEVEL };
    let (net, connect) = (seams.net.as_ref(), options.timing.connect);
    match admission::question(net, hello(options, me), &peer.peer_addr, connect, &question).await {
        Ok(AdmissionResponse::Member { id, cluster_id }) => {
            Round::Decided(Decision::Admitted { id, cluster_id })
        }
        Ok(AdmissionResponse::Refused(why)) => Round::Refused(why),
        Ok(AdmissionResponse::Wait(why)) => Round::Wait(format!("{}: {why}", peer.name)),
        Ok(other) => Round::Wait(format!("{} answers {other:?}", peer.name)),
        Err(error) => {
            Round::Wait(format!("{} has a cluster and cannot be asked for a place: {error}", peer.name))
        }
    }
}

/// Asks one peer who this replica is to it.
pub(crate) async fn question(
    options: &RaftOptions,
    seams: &Seams,
    me: &Candidate,
    peer: &InitialMember,
) -> io::Result<DiscoveryResponse> {
    let asked = async {
        let timeout = options.timing.connect;
        let mut stream =
            link::open(seams.net.as_ref(), &hello(options, me), &peer.peer_addr, timeout).await?;
        ask(&mut stream, me).await?.head::<DiscoveryResponse>()
    };
    tokio::time::timeout(2 * options.timing.connect, asked)
        .await
        .unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

/// Opens a question about what there is.
fn hello(options: &RaftOptions, me: &Candidate) -> Hello {
    Hello {
        magic: MAGIC,
        protocol: PROTOCOL,
        purpose: Purpose::Discovery,
        cluster_id: 0,
        cluster_name: options.cluster_name.clone(),
        from: me.id,
        to: 0,
    }
}

fn conclude(me: &Candidate, answers: &[(&InitialMember, io::Result<DiscoveryResponse>)]) -> Round {
    let mut members = BTreeMap::from([(me.id, Member::from(me.member.clone()))]);
    let mut missing = Vec::new();
    for (peer, answer) in answers {
        let name = &peer.name;
        match answer {
            Ok(DiscoveryResponse::Member { cluster_id }) => {
                return Round::Decided(Decision::Join(*cluster_id));
            }
            Ok(DiscoveryResponse::OtherId) => {
                return Round::Refused(format!(
                    "{} is a member of the cluster with another id, and this data directory is empty: what it \
                     promised is lost. Remove it from the cluster and re-add it (asked {name})",
                    me.member.name
                ));
            }
            Ok(DiscoveryResponse::Unknown) => missing.push(format!("{name} has a cluster")),
            Ok(DiscoveryResponse::Starting) => missing.push(format!("{name} is starting")),
            Ok(DiscoveryResponse::Empty(peer)) if peer.initial != me.initial => {
                missing.push(format!("{name} has another cluster.initial"));
            }
            Ok(DiscoveryResponse::Empty(peer)) => {
                members.insert(peer.id, peer.member.clone().into());
            }
            Err(error) => missing.push(format!("{name} at {}: {error}", peer.peer_addr)),
        }
    }
    let first = me.initial.first().is_some_and(|(name, _)| *name == me.member.name);
    if !missing.is_empty() {
        Round::Wait(missing.join("; "))
    } else if members.len() != me.initial.len() {
        Round::Refused(
            "two replicas of cluster.initial answer with the same id: copy no data directories".into(),
        )
    } else if first {
        Round::Decided(Decision::Found(members))
    } else {
        Round::Wait(format!("waiting for {} to initialise it", me.initial[0].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(id: u64, name: &str) -> Candidate {
        let member =
            MemberV1 { name: name.into(), peer_addr: format!("{name}:1"), client_addr: String::new() };
        let initial = ["a", "b"].map(|n| (n.to_owned(), format!("{n}:1"))).to_vec();
        Candidate { id, member, initial }
    }

    fn peer(name: &str) -> InitialMember {
        InitialMember { name: name.into(), peer_addr: format!("{name}:1") }
    }

    fn round(me: &Candidate, from: &str, answer: DiscoveryResponse) -> Round {
        conclude(me, &[(&peer(from), Ok(answer))])
    }

    #[test]
    fn only_the_first_by_name_founds_and_only_when_all_are_empty() {
        let (a, b) = (candidate(1, "a"), candidate(2, "b"));
        let Round::Decided(Decision::Found(members)) = round(&a, "b", DiscoveryResponse::Empty(b.clone()))
        else {
            panic!()
        };
        assert_eq!(members.keys().copied().collect::<Vec<_>>(), [1, 2]);
        assert!(matches!(round(&b, "a", DiscoveryResponse::Empty(a.clone())), Round::Wait(_)));
        let silent = [(&peer("b"), Err(io::ErrorKind::TimedOut.into()))];
        assert!(matches!(conclude(&a, &silent), Round::Wait(_)));
        let other_list = Candidate { initial: vec![], ..b };
        assert!(matches!(round(&a, "b", DiscoveryResponse::Empty(other_list)), Round::Wait(_)));
        assert!(matches!(round(&a, "b", DiscoveryResponse::Empty(candidate(1, "b"))), Round::Refused(_)));
    }

    #[test]
    fn a_running_cluster_decides_what_an_empty_directory_is() {
        let a = candidate(1, "a");
        assert_eq!(
            round(&a, "b", DiscoveryResponse::Member { cluster_id: 9 }),
            Round::Decided(Decision::Join(9))
        );
        assert!(matches!(round(&a, "b", DiscoveryResponse::Unknown), Round::Wait(_)));
        let Round::Refused(why) = round(&a, "b", DiscoveryResponse::OtherId) else { panic!() };
        assert!(why.contains("re-add"), "{why}");

        let discovery = Discovery { me: candidate(2, "b"), cluster: RwLock::new(Known::Nothing) };
        assert!(matches!(discovery.answer(&a), DiscoveryResponse::Empty(_)));
        discovery.set_starting();
        assert_eq!(discovery.answer(&a), DiscoveryResponse::Starting);
        assert!(
            matches!(round(&a, "b", DiscoveryResponse::Starting), Round::Wait(_)),
            "never taken for empty"
        );
        let member = |name: &str, claim| Member { claim, ..candidate(0, name).member.into() };
        discovery
            .set_cluster(9, BTreeMap::from([(1, member("a", 0)), (2, member("b", 0)), (3, member("d", 8))]));
        assert_eq!(discovery.answer(&a), DiscoveryResponse::Member { cluster_id: 9 });
        assert_eq!(discovery.answer(&candidate(7, "a")), DiscoveryResponse::OtherId);
        assert_eq!(discovery.answer(&candidate(7, "c")), DiscoveryResponse::Unknown);
        assert_eq!(
            discovery.answer(&candidate(8, "d")),
            DiscoveryResponse::Unknown,
            "it has a place and does not know yet"
        );
        assert_eq!(discovery.answer(&candidate(9, "d")), DiscoveryResponse::OtherId);
    }
}
