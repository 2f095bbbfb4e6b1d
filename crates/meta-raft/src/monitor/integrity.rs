//! Detects diverged replicas by comparing state hashes.
//!
//! The state is a function of the log, so a difference at the same entry means faulty memory, disk or code. Each
//! replica records its state hash every 64 entries, at negligible cost, and periodically fetches its peers' hashes.
//!
//! * If a majority of voters agrees on a different hash, this replica stops serving and deletes its checkpoints.
//!   At its next start it fetches the state from a peer or rebuilds it from the log.
//! * If no majority agrees, the CORRUPT alarm stops all replicas until an operator intervenes.
//!
//! The hash is incremental and misses a value that changes in memory later. The next checkpoint detects that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meta_types::limits::FEATURE_LEVEL;
use meta_types::{Alarm, AlarmKind, Command};
use tokio::sync::watch;

use crate::checkpoint::store::Checkpoints;
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::hashes::StateHash;
use crate::transport::message::{Reply, Request};
use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(1);
/// How long the alarm may take.
const ALARM: Duration = Duration::from_secs(10);

/// What a comparison shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Nobody differs, or too few could be compared.
    Sound,
    /// Most voters have another state after this entry.
    Outvoted(u64),
    /// They differ after this entry, and no majority agrees.
    Undecided(u64),
}

/// Compares at the newest entry that most of the `voters` have noted. `mine` and `others` are notes; a replica that does
/// not vote compares itself, too, but has no say.
fn compare(mine: &[StateHash], others: &[Vec<StateHash>], voters: usize, i_vote: bool) -> Verdict {
    let majority = voters / 2 + 1;
    for (index, hash) in mine.iter().rev() {
        let at =
            |notes: &Vec<StateHash>| notes.iter().find(|(other, _)| other == index).map(|(_, hash)| *hash);
        let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
        others.iter().filter_map(at).chain(i_vote.then_some(*hash)).for_each(|hash| {
            *votes.entry(hash).or_default() += 1;
        });
        if votes.values().sum::<usize>() < majority {
            continue;
        }
        return match votes.iter().find(|(_, count)| **count >= majority) {
            Some((agreed, _)) if agreed == hash => Verdict::Sound,
            Some(_) => Verdict::Outvoted(*index),
            None => Verdict::Undecided(*index),
        };
    }
    Verdict::Sound
}

/// The task that compares state hashes with the voters.
pub(crate) struct IntegrityMonitor {
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl IntegrityMonitor {
    /// Runs until the replica stops, or has to.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(COMPARE_EVERY).await;
            if self.state.feature_level() < FEATURE_LEVEL {
                continue;
            }
            match self.compare().await {
                Verdict::Sound => {}
                Verdict::Undecided(index) => self.alarm(index).await,
                Verdict::Outvoted(index) => {
                    let why = format!(
                        "the state of this replica differs from the majority's after entry {index}: it has left service, \
                         and takes the state from the others when it is started again"
                    );
                    if let Err(error) = self.checkpoints.distrust().await {
                        tracing::error!(%error, "checkpoints of a state that is wrong stay on disk");
                    }
                    self.state.mark_failed(why);
                    return;
                }
            }
        }
    }

    async fn compare(&self) -> Verdict {
        let status = self.status.borrow().clone();
        let others = status.members.iter().filter(|other| other.voter && other.id != status.member_id);
        let questions = others.map(|other| {
            let links = self.peers.links(other.id, &other.member.peer_addr);
            async move { links.control.call(Request::StateHashes, vec![], ANSWER).await }
        });
        let answers = futures_util::future::join_all(questions).await;
        let notes = answers.into_iter().filter_map(|answer| match answer {
            Ok(Reply::StateHashes(notes)) => Some(notes),
            _ => None,
        });
        let notes: Vec<_> = notes.collect();
        let voters = status.members.iter().filter(|member| member.voter).count();
        let i_vote = status.member(status.member_id).is_some_and(|me| me.voter);
        compare(&self.state.hashes.newest(), &notes, voters, i_vote)
    }

    async fn alarm(&self, index: u64) {
        let alarm = Alarm { member: self.status.borrow().member_id, kind: AlarmKind::Corrupt };
        if self.state.core.read().alarms().iter().any(|raised| raised.kind == alarm.kind) {
            return;
        }
        tracing::error!(
            index,
            "replicas differ and no majority agrees: everything is stopped by the alarm CORRUPT"
        );
        if let Err(error) = self.proposer.propose(&Command::SetAlarm { alarm, raised: true }, ALARM).await {
            tracing::error!(%error, "the alarm is not raised yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_voters_decide_and_a_tie_is_nobodys() {
        let (a, b, c) = (vec![(64, 1), (128, 2)], vec![(64, 1), (128, 9)], vec![(64, 1), (128, 7)]);
        let verdict = |mine: &Vec<StateHash>, others: &[&Vec<StateHash>], voters| {
            compare(mine, &others.iter().map(|notes| (*notes).clone()).collect::<Vec<_>>(), voters, true)
        };
        assert_eq!(verdict(&a, &[&a, &b], 3), Verdict::Sound);
        assert_eq!(verdict(&b, &[&a, &a], 3), Verdict::Outvoted(128));
        assert_eq!(verdict(&a, &[&b, &c], 3), Verdict::Undecided(128));
        assert_eq!(verdict(&a, &[&b], 3), Verdict::Undecided(128), "one of three is away");
        assert_eq!(verdict(&a, &[], 3), Verdict::Sound, "nobody to compare with");
        assert_eq!(verdict(&a, &[], 1), Verdict::Sound);
        // One that lags is compared where it was last.
        assert_eq!(verdict(&b, &[&vec![(64, 1)], &vec![(64, 1)]], 3), Verdict::Sound);
        // A learner has no say, but learns the verdict.
        assert_eq!(compare(&b, &[a.clone(), a.clone(), a], 3, false), Verdict::Outvoted(128));
    }
}
