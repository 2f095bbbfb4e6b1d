//! Detects diverged replicas by comparing state hashes.
//!
//! The state is a function of the log, so a difference at the same entry means faulty memory, disk or code. Each
//! replica records its state hash every 64 entries, at negligible cost, and periodically fetches its peers' hashes.
//! Busy replicas have one of those in common, and idle ones the hash of their current state.
//!
//! * If a majority of voters agrees on a different hash, this replica stops serving and deletes its checkpoints.
//!   At its next start it fetches the state from a peer or rebuilds it from the log. Its log may be the cause, so that start
//!   completes only once the replica has caught up, and a majority has the same hash.
//! * If no majority agrees, the CORRUPT alarm makes all replicas reject requests until an operator clears it.
//!
//! The hash is incremental and misses a value that changes in memory later. The next checkpoint detects that.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kv_types::{Alarm, AlarmKind, Command};
use raft_storage::Disk;
use tokio::sync::watch;

use crate::bootstrap::marker::Marker;
use crate::checkpoint::store::Checkpoints;
use crate::config::Seams;
use crate::leader::read_index::ReadQueue;
use crate::propose::proposer::Proposer;
use crate::seams::workers::blocking;
use crate::state::State;
use crate::state::hashes::StateHash;
use crate::transport::message::{Reply, Request};
use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Interval between comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// Timeout of a request for a peer's hashes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for raising the alarm.
const ALARM_TIMEOUT: Duration = Duration::from_secs(10);

/// How the state hash of this replica relates to those of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HashComparison {
    /// Too few voters could be compared.
    Unknown,
    /// This replica has the state of the majority after this entry.
    Agreed(u64),
    /// A majority of voters has a different state after this entry.
    Outvoted(u64),
    /// The states differ after this entry, and no majority agrees.
    Undecided(u64),
}

/// Compares the hashes at the newest entry for which a majority of `voters` has one. A learner checks its own hash
/// against the result, but its hash does not count.
fn compare(mine: &[StateHash], others: &[Vec<StateHash>], voters: usize, is_voter: bool) -> HashComparison {
    let majority = voters / 2 + 1;
    for (index, hash) in mine.iter().rev() {
        let at =
            |hashes: &Vec<StateHash>| hashes.iter().find(|(other, _)| other == index).map(|(_, hash)| *hash);
        let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
        others.iter().filter_map(at).chain(is_voter.then_some(*hash)).for_each(|hash| {
            *votes.entry(hash).or_default() += 1;
        });
        if votes.values().sum::<usize>() < majority {
            continue;
        }
        return match votes.iter().find(|(_, count)| **count >= majority) {
            Some((agreed, _)) if agreed == hash => HashComparison::Agreed(*index),
            Some(_) => HashComparison::Outvoted(*index),
            None => HashComparison::Undecided(*index),
        };
    }
    HashComparison::Unknown
}

/// The task that compares state hashes with the voters.
pub(crate) struct IntegrityMonitor {
    pub(crate) data_dir: PathBuf,
    pub(crate) seams: Seams,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl IntegrityMonitor {
    /// Runs until the replica stops or is found to have diverged.
    pub(crate) async fn run(self) {
        let mut to_prove = self.entry_to_prove().await;
        loop {
            tokio::time::sleep(COMPARE_EVERY).await;
            match self.compare().await {
                HashComparison::Agreed(index) if to_prove.is_some_and(|first| index >= first) => {
                    to_prove = None;
                    self.update_marker(Marker::remove).await;
                    tracing::info!(index, "the rebuilt state equals the majority's");
                    self.state.is_trusted.send_replace(true);
                }
                HashComparison::Agreed(_) | HashComparison::Unknown => {}
                // An alarm would stop the whole cluster for a replica that is probably the wrong one.
                HashComparison::Undecided(_) if to_prove.is_some() => {}
                HashComparison::Outvoted(index) if to_prove.is_some() => {
                    let advice = "A restart has not repaired it, so its log differs too. Keep a copy of its data directory, \
                                  which may have writes that the others lack, and replace this member";
                    return self.stop(index, advice).await;
                }
                HashComparison::Undecided(index) => self.alarm(index).await,
                HashComparison::Outvoted(index) => {
                    return self.stop(index, "Restart it to rebuild its state from the log or a peer").await;
                }
            }
        }
    }

    /// If this replica has diverged before, waits until it has caught up, and returns the applied index. An equal hash at
    /// an earlier entry proves nothing, because the difference may come later.
    async fn entry_to_prove(&self) -> Option<u64> {
        if *self.state.is_trusted.borrow() {
            return None;
        }
        tracing::warn!(
            "the state of this replica has differed from the majority's; serving nothing until it is proven equal"
        );
        while self.reads.read(self.state.applied(), COMPARE_EVERY).await.is_err() {
            tokio::time::sleep(RESPONSE_TIMEOUT).await;
        }
        *self.state.applied().borrow()
    }

    /// Takes this replica out of service. The failure is reported last, because the process then exits.
    async fn stop(&self, index: u64, advice: &str) {
        self.state.is_trusted.send_replace(false);
        self.reads.close();
        self.proposer.close();
        self.update_marker(Marker::create).await;
        if let Err(error) = self.checkpoints.discard_all().await {
            tracing::error!(%error, "failed to remove the checkpoints of a diverged state");
        }
        self.state.mark_failed(format!(
            "the state of this replica differs from the majority's after entry {index}, so it has stopped serving. {advice}"
        ));
    }

    async fn update_marker(&self, update: fn(Marker, &dyn Disk, &Path) -> io::Result<()>) {
        let (disk, dir) = (self.seams.disk.clone(), self.data_dir.clone());
        let updated = blocking(&*self.seams.workers, move || update(Marker::DIVERGED, &*disk, &dir)).await;
        if let Err(error) = updated.flatten() {
            tracing::error!(%error, "failed to record in the data directory whether this replica has diverged");
        }
    }

    async fn compare(&self) -> HashComparison {
        let status = self.status.borrow().clone();
        let others = status.members.iter().filter(|other| other.voter && other.id != status.member_id);
        let requests = others.map(|other| {
            let links = self.peers.links(other.id, &other.member.peer_addr);
            async move { links.control.call(Request::StateHashes, vec![], RESPONSE_TIMEOUT).await }
        });
        let responses = futures_util::future::join_all(requests).await;
        let hashes = responses.into_iter().filter_map(|response| match response {
            Ok(Reply::StateHashes(hashes)) => Some(hashes),
            _ => None,
        });
        let hashes: Vec<_> = hashes.collect();
        let voters = status.members.iter().filter(|member| member.voter).count();
        let is_voter = status.member(status.member_id).is_some_and(|me| me.voter);
        compare(&self.state.recent_hashes(), &hashes, voters, is_voter)
    }

    async fn alarm(&self, index: u64) {
        let alarm = Alarm { member: self.status.borrow().member_id, kind: AlarmKind::Corrupt };
        if self.state.core.read().alarms().iter().any(|raised| raised.kind == alarm.kind) {
            return;
        }
        tracing::error!(
            index,
            "state hashes differ and no majority agrees; raising the CORRUPT alarm to reject all requests"
        );
        if let Err(error) =
            self.proposer.propose(None, &Command::SetAlarm { alarm, raised: true }, ALARM_TIMEOUT).await
        {
            tracing::error!(%error, "failed to raise the CORRUPT alarm; retrying at the next comparison");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_voters_decide_and_a_tie_is_nobodys() {
        let (a, b, c) = (vec![(64, 1), (128, 2)], vec![(64, 1), (128, 9)], vec![(64, 1), (128, 7)]);
        let comparison = |mine: &Vec<StateHash>, others: &[&Vec<StateHash>], voters| {
            compare(mine, &others.iter().map(|hashes| (*hashes).clone()).collect::<Vec<_>>(), voters, true)
        };
        assert_eq!(comparison(&a, &[&a, &b], 3), HashComparison::Agreed(128));
        assert_eq!(comparison(&b, &[&a, &a], 3), HashComparison::Outvoted(128));
        assert_eq!(comparison(&a, &[&b, &c], 3), HashComparison::Undecided(128));
        assert_eq!(comparison(&a, &[&b], 3), HashComparison::Undecided(128), "one of three is away");
        assert_eq!(comparison(&a, &[], 3), HashComparison::Unknown, "no peer to compare with");
        assert_eq!(comparison(&a, &[], 1), HashComparison::Agreed(128));
        // One that lags is compared where it was last.
        assert_eq!(comparison(&b, &[&vec![(64, 1)], &vec![(64, 1)]], 3), HashComparison::Agreed(64));
        // A learner has no say, but learns the result.
        assert_eq!(compare(&b, &[a.clone(), a.clone(), a], 3, false), HashComparison::Outvoted(128));
    }
}
