//! Chooses the founder of a cluster whose snapshot may have been restored on several members, as etcd requires.
//!
//! Each restored directory is the only voter of a cluster of its own, so at most one of them may serve. The file
//! `candidacy` marks a directory that has not decided yet. Its replica probes the members that the restore named:
//!
//! | peers | action |
//! |---|---|
//! | one runs a cluster that was restored from the same data | claim a slot, discard the own state, and join |
//! | one runs any other cluster | fail, and change nothing |
//! | every peer whose name sorts earlier is empty, a majority has no cluster, and none is loading one | delete the file, and found |
//!
//! An unreachable peer is not known to be empty, so a partition cannot produce two founders, and a member that
//! is restored again cannot found a cluster beside a running majority. A candidate responds to
//! probes as a starting member, which keeps empty peers from forming a cluster without the data. Before it discards
//! its state, it records that in the file, so that after a crash it can only join.

use std::io;
use std::path::Path;

use futures_util::future::join_all;
use kv_types::codec;
use raft_storage::Disk;
use raft_storage::disk::{read_file, replace_file};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::data_dir::DataDir;
use super::discovery::{Client, Discovery, DiscoveryResponse, PeerView};
use super::formation::{self, LOG_INTERVAL, POLL};
use crate::config::{InitialMember, RaftOptions, Seams};
use crate::error::StartError;
use crate::seams::workers::blocking;

const FILE: &str = "candidacy";
const VERSION: u16 = 1;
const MAX_BYTES: u64 = 1 << 20;
/// The bits of a cluster id that are derived from the restored data. The others stay random.
const ORIGIN_BITS: u64 = 0x7fff_ffff << 32;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// Names and peer addresses of the other members. As in etcd, the start needs no `cluster.initial`.
    peers: Vec<(String, String)>,
    /// The replica has claimed a slot in a peer's cluster.
    is_withdrawn: bool,
}

/// Returns a cluster id by which other candidates recognize that the cluster started with their data.
pub(super) fn cluster_id(content_hash: u64, random: u64) -> u64 {
    ((content_hash & ORIGIN_BITS) | (random & u64::from(u32::MAX))).max(1)
}

/// The action after one round of probes. A number is an index into the peers.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Found,
    Claim(usize),
    /// This cluster already lists the replica.
    Join(u64),
    Wait(String),
    Fail(usize),
}

impl Candidacy {
    pub(super) fn new(peers: &[InitialMember]) -> Self {
        let peers = peers.iter().map(|peer| (peer.name.clone(), peer.peer_addr.clone())).collect();
        Self { peers, is_withdrawn: false }
    }

    pub(super) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        match read_file(disk, &dir.join(FILE), MAX_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => codec::decode(VERSION, &bytes?).map(Some).map_err(|error| {
                io::Error::other(format!("the file {FILE} is damaged: {error}; restore again"))
            }),
        }
    }

    pub(super) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        replace_file(disk, dir, FILE, &codec::encode(VERSION, self).map_err(io::Error::other)?)
    }

    /// `attempt` rotates through the running peers, because one of them may be partitioned from the leader.
    fn step(&self, name: &str, cluster_id: u64, views: &[io::Result<PeerView>], attempt: usize) -> Step {
        let (mut running, mut missing) = (Vec::new(), String::new());
        let mut without_cluster = 1;
        for (index, ((peer, addr), view)) in self.peers.iter().zip(views).enumerate() {
            let is_earlier = peer.as_str() < name;
            let view = match view {
                Ok(view) => view,
                Err(error) if is_earlier => {
                    missing += &format!("; {peer} at {addr}: {error}");
                    continue;
                }
                Err(_) => continue,
            };
            let has_same_data = (view.cluster_id ^ cluster_id) & ORIGIN_BITS == 0;
            match view.response {
                DiscoveryResponse::Empty(_) => without_cluster += 1,
                // Another candidate reports no cluster id.
                DiscoveryResponse::Starting if view.cluster_id == 0 && !is_earlier => without_cluster += 1,
                DiscoveryResponse::Starting => missing += &format!("; {peer} is starting"),
                DiscoveryResponse::Member { cluster_id } if has_same_data => return Step::Join(cluster_id),
                DiscoveryResponse::Unknown if has_same_data => running.push(index),
                DiscoveryResponse::Member { .. }
                | DiscoveryResponse::Unknown
                | DiscoveryResponse::OtherId => {
                    return Step::Fail(index);
                }
            }
        }
        match running.len() {
            0 if self.is_withdrawn => {
                Step::Wait(format!("waiting for the cluster that this member joined{missing}"))
            }
            0 if missing.is_empty() && 2 * without_cluster > self.peers.len() + 1 => Step::Found,
            0 if missing.is_empty() => Step::Wait("waiting for a majority of the members to start".into()),
            0 => Step::Wait(format!("waiting for the members whose names sort before {name}{missing}")),
            count => Step::Claim(running[attempt % count]),
        }
    }

    /// Returns the member id and the cluster id with which to join, or `None` to found the cluster.
    async fn decide(
        &self,
        client: Client<'_>,
        discovery: &Discovery,
        cluster_id: u64,
    ) -> Result<Option<(u64, u64)>, StartError> {
        let (name, mut log_at) = (&client.options.node_name, Instant::now());
        for attempt in 0usize.. {
            let views = join_all(self.peers.iter().map(|(_, addr)| client.probe(addr, 0))).await;
            let missing = match self.step(name, cluster_id, &views, attempt) {
                Step::Found => return Ok(None),
                Step::Join(cluster_id) => return Ok(Some((client.me.id, cluster_id))),
                Step::Claim(index) => {
                    let (name, peer_addr) = self.peers[index].clone();
                    match formation::claim(client, discovery, &InitialMember { name, peer_addr }).await? {
                        Ok(ids) => return Ok(Some(ids)),
                        Err(missing) => missing,
                    }
                }
                Step::Wait(missing) => missing,
                Step::Fail(index) => {
                    return Err(StartError::Rejected(format!(
                        "{} already runs a cluster that did not start from the data restored to {}, or that has \
                         another member {name}. To join that cluster, start {name} with an empty data directory. To \
                         use this data, stop all members, and restore the same snapshot on each",
                        self.peers[index].0,
                        client.options.data_dir.display()
                    )));
                }
            };
            if Instant::now() >= log_at {
                tracing::info!("starting the restored cluster: {missing}");
                log_at = Instant::now() + LOG_INTERVAL;
            }
            tokio::time::sleep(POLL).await;
        }
        unreachable!("the probe loop is unbounded")
    }
}

/// Ends the directory's candidacy, if it has one. Returns true if this replica has joined a peer's cluster.
pub(crate) async fn settle(
    options: &RaftOptions,
    seams: &Seams,
    discovery: &Discovery,
    data: &mut DataDir,
) -> Result<bool, StartError> {
    let Some(candidacy) = data.candidacy.take() else { return Ok(false) };
    let mut joined = None;
    if !options.force_new_cluster {
        discovery.set_candidate(data.identity.cluster_id);
        let client = Client { options, seams, me: &discovery.me };
        joined = candidacy.decide(client, discovery, data.identity.cluster_id).await?;
    }
    discovery.set_starting(joined.map_or(data.identity.cluster_id, |(_, cluster_id)| cluster_id));
    if let Some((id, cluster_id)) = joined {
        tracing::info!("another member has started the cluster from the same snapshot; joining it");
        let (generations, tables) = (data.storage.generations.clone(), data.storage.tables.clone());
        let withdraw = move |disk: &dyn Disk, dir: &Path| {
            Candidacy { is_withdrawn: true, ..candidacy }.store(disk, dir)?;
            // The founder's restore may have kept other versions.
            tables.remove_all().map_err(io::Error::other)?;
            let listed = generations.list().map_err(io::Error::other)?;
            let mut names =
                listed.into_iter().map(|found| found.map_or_else(|bad| bad.name, |good| good.name));
            names.try_for_each(|name| generations.remove(&name)).map_err(io::Error::other)
        };
        in_data_dir(options, seams, withdraw).await?;
        data.assume_slot(seams, id, cluster_id).await?;
    }
    let remove =
        |disk: &dyn Disk, dir: &Path| disk.remove_file(&dir.join(FILE)).and_then(|()| disk.sync_dir(dir));
    in_data_dir(options, seams, remove).await?;
    Ok(joined.is_some())
}

async fn in_data_dir(
    options: &RaftOptions,
    seams: &Seams,
    work: impl FnOnce(&dyn Disk, &Path) -> io::Result<()> + Send + 'static,
) -> Result<(), StartError> {
    let (disk, dir) = (seams.disk.clone(), options.data_dir.clone());
    let done = blocking(&*seams.workers, move || work(&*disk, &dir)).await.and_then(|done| done);
    done.map_err(|error| StartError::Disk {
        dir: options.data_dir.display().to_string(),
        why: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::discovery::tests::candidate;

    const OWN: u64 = (5 << 32) | 1;
    const SAME_DATA: u64 = (5 << 32) | 2;
    const OTHER_DATA: u64 = (6 << 32) | 1;

    fn of_b(is_withdrawn: bool) -> Candidacy {
        Candidacy { peers: vec![("a".into(), "a:1".into()), ("c".into(), "c:1".into())], is_withdrawn }
    }

    fn view(response: DiscoveryResponse, cluster_id: u64) -> io::Result<PeerView> {
        Ok(PeerView { cluster_id, ..response.into() })
    }

    #[test]
    fn a_candidate_founds_only_if_all_earlier_members_are_empty() {
        let empty = || view(DiscoveryResponse::Empty(candidate(1, "a", &[])), 0);
        let down = || Err(io::ErrorKind::TimedOut.into());
        let starting = |cluster_id| view(DiscoveryResponse::Starting, cluster_id);
        let step = |a, c| of_b(false).step("b", OWN, &[a, c], 0);
        for c in [empty(), down(), starting(0)] {
            assert_eq!(step(empty(), c), Step::Found);
        }
        for (a, c) in [(down(), empty()), (starting(0), empty()), (empty(), starting(SAME_DATA))] {
            assert!(matches!(step(a, c), Step::Wait(_)));
        }
        let first = |b, c| of_b(false).step("A", OWN, &[b, c], 0);
        assert_eq!(first(starting(0), down()), Step::Found);
        assert!(matches!(first(down(), down()), Step::Wait(_)), "the others may be serving");
        assert!(matches!(of_b(true).step("b", OWN, &[empty(), empty()], 0), Step::Wait(_)));
        assert_eq!(step(down(), view(DiscoveryResponse::Unknown, SAME_DATA)), Step::Claim(1));
        let member = DiscoveryResponse::Member { cluster_id: SAME_DATA };
        assert_eq!(step(view(member, SAME_DATA), down()), Step::Join(SAME_DATA));
        assert_eq!(step(empty(), view(DiscoveryResponse::Unknown, OTHER_DATA)), Step::Fail(1));
        assert_eq!(step(view(DiscoveryResponse::OtherId, SAME_DATA), down()), Step::Fail(0));
    }

    #[test]
    fn a_candidacy_file_of_version_1_is_read() {
        let bytes = include_bytes!("../../testdata/candidacy-v1.bin");
        assert_eq!(codec::decode::<Candidacy>(VERSION, bytes).unwrap(), of_b(false));
    }
}
