//! Makes a replica with an empty data directory a member: it forms a cluster with its peers, or joins theirs.
//!
//! The replica persists a random member id, then probes every peer in `cluster.initial` until `round` reaches a
//! decision.
//!
//! | peers | action |
//! |---|---|
//! | one has a cluster that lists this replica's id | join it |
//! | one has a cluster that does not know this replica | claim a slot (`membership::admission`), or wait for one |
//! | one has a cluster of another name, with `adopt_name` | claim a slot under that name, or wait for one |
//! | one has a member of this name under another id | fail: the directory was wiped |
//! | all are empty | the first by name forms the cluster |
//! | a majority is empty, with `form_by_majority` | agree on a formation (`paxos`); absent members get slots |
//!
//! One cluster is formed across any crash. A founder persists the formation, then the cluster id, and then writes
//! the formation as its first log entry; a restart resumes there. Founders that do so write the same entry. Every
//! other member persists a vote before the cluster id, so it never takes itself for an interrupted founder.

mod round;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kv_types::limits::FEATURE_LEVEL;
use tokio::time::Instant;

use self::round::{Majority, Round, Views, conclude};
use super::data_dir::DataDir;
use super::discovery::{Client, Discovery, DiscoveryResponse, PeerView};
use super::paxos::{Ballot, Formation, Founder, Proposal, Reply, Request};
use super::restore::random_id;
use crate::config::{InitialMember, JoinOptions, RaftOptions, Seams, check_initial_members};
use crate::error::StartError;
use crate::membership::admission::{self, AdmissionRequest, AdmissionResponse};
use crate::transport::peer_error::PeerError;
use crate::types::member_record::MemberV1;

/// Interval between rounds of probes.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// Interval between log lines that say what is missing.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Upper bound of the random delay after a failed proposal, in multiples of the connect timeout.
const MAX_BACKOFF: u32 = 8;

/// How a replica without a cluster continues.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// It initializes its log with this formation.
    Found(Formation),
    /// It is the member `id` and gets the log from the leader.
    Join { id: u64, cluster_id: u64 },
}

/// True if the directory belongs to a member that has completed its first start.
pub(crate) async fn is_complete(options: &RaftOptions, discovery: &Discovery, data: &DataDir) -> bool {
    let first = options.initial.iter().map(|m| &m.name).min() == Some(&options.node_name);
    // A sole founder stores no formation, so the first member by name counts as a founder without one.
    let is_founder = first || discovery.acceptor.state().await.chosen.is_some();
    data.identity.cluster_id != 0 && !(is_founder && data.log_is_empty())
}

/// Makes this replica a member. Returns the formation if it has to initialize its log.
pub(crate) async fn form_or_join(
    options: &RaftOptions,
    join: JoinOptions,
    seams: &Seams,
    discovery: &Discovery,
    data: &mut DataDir,
) -> Result<Option<Formation>, StartError> {
    let known = data.identity.cluster_id;
    let decision = match discovery.acceptor.state().await.chosen {
        Some(formation) if known == 0 || known == formation.cluster_id => Decision::Found(formation),
        _ => {
            check_initial_members(options)?;
            let client = Client { options, seams, me: &discovery.me };
            let adopts_name = join.adopt_name && known == 0;
            let forming = Forming { adopts_name, ..Forming::new(client, discovery, known) };
            forming.decide(&mut data.identity.cluster_name).await?
        }
    };
    let formation = match decision {
        Decision::Found(formation) => {
            if formation.founders.len() > 1 {
                discovery.acceptor.set_chosen(formation.clone()).await?;
            }
            discovery.record_levels(&formation);
            data.set_cluster(seams, formation.cluster_id).await?;
            Some(formation)
        }
        Decision::Join { id, .. } if known != 0 && id == discovery.me.id => {
            return Err(StartError::Rejected(format!(
                "the cluster lists {} as a member, but its Raft log is empty, so its votes and acknowledged entries \
                 are lost. Remove it from the cluster and re-add it",
                options.node_name
            )));
        }
        Decision::Join { id, cluster_id } => {
            data.assume_slot(seams, id, cluster_id).await?;
            None
        }
    };
    discovery.set_starting(data.identity.cluster_id);
    Ok(formation)
}

/// Claims this replica's slot through `peer`. Returns its member id and the cluster id, or what it waits for.
pub(super) async fn claim(
    client: Client<'_>,
    discovery: &Discovery,
    peer: &InitialMember,
) -> Result<Result<(u64, u64), String>, StartError> {
    Ok(Forming::new(client, discovery, 0).claim_slot(peer).await?.map(|decision| match decision {
        Decision::Join { id, cluster_id } => (id, cluster_id),
        Decision::Found(_) => unreachable!("a claim never founds a cluster"),
    }))
}

/// Returns a peer that has another cluster name, with that name. `attempt` rotates through such peers.
fn of_other_cluster<'a>(views: &Views<'a>, attempt: usize) -> Option<(&'a InitialMember, String)> {
    let named = views.iter().filter_map(|(peer, view)| match PeerError::of(view.as_ref().err()?)? {
        PeerError::OtherCluster(_, name) => Some((*peer, name.clone())),
        _ => None,
    });
    let mut named: Vec<_> = named.collect();
    attempt.checked_rem(named.len()).map(|index| named.swap_remove(index))
}

/// The state that persists between rounds of probes.
struct Forming<'a> {
    client: Client<'a>,
    discovery: &'a Discovery,
    /// The cluster id of an interrupted founder, or 0.
    known: u64,
    /// Since when a majority is present, or the end of the backoff after a failed proposal.
    propose_at: Option<Instant>,
    failures: u32,
    /// The highest ballot round that a peer reported.
    round: u64,
    /// A formation without this replica was chosen.
    lost: bool,
    adopts_name: bool,
}

/// A decision, or what it waits for.
type Progress = Result<Decision, String>;

impl<'a> Forming<'a> {
    fn new(client: Client<'a>, discovery: &'a Discovery, known: u64) -> Self {
        Self {
            client,
            discovery,
            known,
            propose_at: None,
            failures: 0,
            round: 0,
            lost: false,
            adopts_name: false,
        }
    }

    /// Sets `cluster_name` if it joins a cluster of another name.
    async fn decide(mut self, cluster_name: &mut String) -> Result<Decision, StartError> {
        let client = self.client;
        let mut log_at = Instant::now();
        for attempt in 0usize.. {
            let peers = client.options.initial.iter().filter(|peer| peer.name != client.me.member.name);
            let probes = peers.map(|peer| async move { (peer, client.probe(&peer.peer_addr, 0).await) });
            let views = join_all(probes).await;
            for (_, view) in &views {
                if let Ok(PeerView { response: DiscoveryResponse::Empty(peer), level, .. }) = view {
                    self.discovery.record_level(peer.id, *level);
                }
            }
            let round = conclude(client.me, &self.discovery.acceptor.state().await, &views);
            if !matches!(round, Round::Propose(_)) {
                self.propose_at = None;
            }
            let other = of_other_cluster(&views, attempt);
            let progress = match (&other, round) {
                (Some((peer, name)), Round::Wait(_)) if self.adopts_name => {
                    self.claim_in(name, peer).await?.inspect(|_| cluster_name.clone_from(name))
                }
                (_, round) => self.act(round, attempt).await?,
            };
            match progress {
                Ok(decision) => return Ok(decision),
                Err(missing) if Instant::now() >= log_at => {
                    tracing::info!("forming the cluster: {missing}");
                    if let Some((peer, name)) = other {
                        tracing::warn!(
                            peer = peer.name,
                            "a peer has the cluster name {name:?}, not {cluster_name:?}: set cluster.name \
                             (--initial-cluster-token) to the same value on all members"
                        );
                    }
                    log_at = Instant::now() + LOG_INTERVAL;
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL).await;
        }
        unreachable!("the probe loop is unbounded")
    }

    async fn act(&mut self, round: Round<'_>, attempt: usize) -> Result<Progress, StartError> {
        Ok(match round {
            Round::Found(formation) => Ok(Decision::Found(formation)),
            Round::FoundWithAll(founders) => Ok(Decision::Found(self.formation(founders, &[]))),
            Round::Join(cluster_id) => Ok(Decision::Join { id: self.client.me.id, cluster_id }),
            // Rotate through the peers, because one of them may be partitioned from the leader.
            Round::Claim(peers) => self.claim_slot(peers[attempt % peers.len()]).await?,
            Round::Propose(majority) => self.propose_when_due(majority).await?,
            Round::RequireAll => {
                self.discovery.acceptor.require_all_members().await;
                Err("too few members have cluster.form-by-majority enabled; waiting for all members".into())
            }
            Round::Wait(missing) => Err(missing),
            Round::Rejected(reason) => return Err(StartError::Rejected(reason)),
        })
    }

    fn formation(&self, founders: BTreeMap<u64, Founder>, absent: &[&InitialMember]) -> Formation {
        let id = || random_id(&*self.client.seams.rng);
        let cluster_id = if self.known == 0 { id() } else { self.known };
        Formation {
            cluster_id,
            founders,
            slots: absent.iter().map(|peer| (id(), peer.peer_addr.clone())).collect(),
        }
    }

    /// Proposes after a delay. The delay lets members that start together all become founders, and lets members
    /// propose in the order of their names. Safety does not depend on it.
    async fn propose_when_due(&mut self, majority: Majority<'_>) -> Result<Progress, StartError> {
        if self.lost {
            return Ok(Err("waiting for the founders to start the cluster".into()));
        }
        let step = self.client.options.timing.connect;
        let delay = step * (majority.rank + if majority.absent.is_empty() { 0 } else { 2 });
        if Instant::now() < *self.propose_at.get_or_insert_with(Instant::now) + delay {
            return Ok(Err(format!("a majority of the initial members is present{}", majority.missing)));
        }
        let Some(formation) = self.propose(&majority).await? else {
            self.failures = (self.failures + 1).min(MAX_BACKOFF);
            let thousandths = (self.client.seams.rng.next_u64() % 1000) as u32;
            self.propose_at = Some(Instant::now() + step * self.failures * thousandths / 1000);
            return Ok(Err("no majority accepted the proposed members; retrying".into()));
        };
        if !formation.founders.contains_key(&self.client.me.id) {
            self.lost = true;
            return Ok(Err("waiting for the founders to start the cluster".into()));
        }
        if !formation.slots.is_empty() {
            let absent: Vec<_> = formation.slots.values().collect();
            tracing::warn!(?absent, "forming the cluster with a majority; the absent members can join later");
        }
        Ok(Ok(Decision::Found(formation)))
    }

    /// Runs one ballot. Returns the chosen formation, which may be another proposer's.
    async fn propose(&mut self, majority: &Majority<'_>) -> Result<Option<Formation>, StartError> {
        let me = self.client.me;
        let promised = self.discovery.acceptor.state().await.ledger.promised;
        let ballot = Ballot { round: self.round.max(promised.round).saturating_add(1), proposer: me.id };
        let formation = self.formation(majority.founders.clone(), &majority.absent);
        let mut proposal = Proposal::new(ballot, me.initial.len(), formation);
        self.send(&mut proposal, Request::Prepare(ballot), majority).await?;
        if let Some(accept) = proposal.accept() {
            self.send(&mut proposal, accept, majority).await?;
        }
        Ok(proposal.chosen().cloned())
    }

    /// Sends a request to this replica's acceptor and, unless that rejects it, to the others.
    async fn send(
        &mut self,
        proposal: &mut Proposal,
        request: Request,
        majority: &Majority<'_>,
    ) -> Result<(), StartError> {
        let client = self.client;
        match self.discovery.acceptor.vote(request.clone()).await? {
            None | Some(Reply::Rejected(_)) => return Ok(()),
            Some(reply) => proposal.record(client.me.id, reply),
        }
        let request = &request;
        let votes = majority.acceptors.iter().map(|(id, peer)| async move {
            Some((*id, client.vote(*id, &peer.peer_addr, request.clone()).await?))
        });
        for (id, reply) in join_all(votes).await.into_iter().flatten() {
            if let Reply::Rejected(promised) = reply {
                self.round = self.round.max(promised.round);
            }
            proposal.record(id, reply);
        }
        Ok(())
    }

    /// Claims this replica's slot through a member of a running cluster.
    async fn claim_slot(&self, peer: &InitialMember) -> Result<Progress, StartError> {
        let me = self.client.me;
        let claimed = self.claim_as(peer, me.member.clone()).await?;
        // An absent founder's slot has the address from `cluster.initial`, which may be another name for this host.
        let listed =
            me.initial.iter().find(|(name, addr)| *name == me.member.name && *addr != me.member.peer_addr);
        match (claimed, listed) {
            (Err(missing), Some((_, addr))) => {
                let member = MemberV1 { peer_addr: addr.clone(), ..me.member.clone() };
                Ok(self.claim_as(peer, member).await?.map_err(|_| missing))
            }
            (claimed, _) => Ok(claimed),
        }
    }

    /// Claims this replica's slot in a cluster of another name. The slot shows that an operator has added it there.
    async fn claim_in(&self, name: &str, peer: &InitialMember) -> Result<Progress, StartError> {
        let options = RaftOptions { cluster_name: name.to_owned(), ..self.client.options.clone() };
        let client = Client { options: &options, ..self.client };
        let claimed = Forming::new(client, self.discovery, 0).claim_slot(peer).await?;
        Ok(claimed.inspect(|_| tracing::info!(name, "taking the name of the cluster that added this member")))
    }

    async fn claim_as(&self, peer: &InitialMember, advertised: MemberV1) -> Result<Progress, StartError> {
        let Client { options, seams, me } = self.client;
        let request = AdmissionRequest::Admit { nonce: me.id, advertised, level: FEATURE_LEVEL };
        let (hello, connect) = (self.client.hello(), options.timing.connect);
        let name = &peer.name;
        Ok(match admission::call(seams.net.as_ref(), hello, &peer.peer_addr, connect, &request).await {
            Ok(AdmissionResponse::Member { id, cluster_id }) => Ok(Decision::Join { id, cluster_id }),
            Ok(AdmissionResponse::Rejected(reason)) => return Err(StartError::Rejected(reason)),
            Ok(AdmissionResponse::Wait(reason)) => Err(format!("{name}: {reason}")),
            Ok(other) => Err(format!("unexpected response from {name}: {other:?}")),
            Err(error) => Err(format!("{name} has a cluster; failed to claim a member slot: {error}")),
        })
    }
}
