//! Keeps a new election from replacing one that is still in progress.
//!
//! openraft's election timeout is fixed, and runs while a vote is synced. On slow disks, every campaign would be
//! abandoned before its votes arrive. An election starts with a pre-vote, so this replica neither requests nor grants
//! one while it expects an outcome:
//!
//! | after it has | it waits for |
//! |---|---|
//! | synced a vote for itself | the syncs of the voters, estimated from its own |
//! | synced a vote for another replica | the same, plus the minimum election timeout |
//! | seen a leadership transfer begin | the target's sync |
//!
//! A slower voter needs no estimate: it responds to nothing during its sync, and then waits itself. The hold ends as
//! soon as the election has a winner. It only delays elections, so it cannot affect safety.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The most time that is allowed for another replica's syncs, so that one long stall of this disk delays no failover.
const MAX_SYNC_ALLOWANCE: Duration = Duration::from_millis(2500);
/// Two pre-votes cross only within this time. It exceeds the longest supported round trip, and is shorter than an
/// election timeout, so that a candidate whose requests get lost does not block its rival.
const CROSSING: Duration = Duration::from_millis(250);

/// Decides when this replica takes part in a pre-vote.
#[derive(Debug, Default)]
pub(crate) struct ElectionHold {
    member_id: u64,
    election_min: Duration,
    until: Mutex<Option<Instant>>,
    /// When each peer was sent a pre-vote request to which it has not responded yet.
    requested: Mutex<BTreeMap<u64, Instant>>,
}

/// Returns how long another replica may take to sync a vote, if a sync takes `sync_time` here. A sync that is in
/// progress comes first.
pub(crate) fn sync_allowance(sync_time: Duration) -> Duration {
    (sync_time * 5 / 2).min(MAX_SYNC_ALLOWANCE)
}

impl ElectionHold {
    pub(crate) fn new(member_id: u64, election_min: Duration) -> Self {
        Self { member_id, election_min, ..Self::default() }
    }

    /// Records that a vote for `candidate` has become durable, which took `sync_time`.
    pub(crate) fn on_vote_synced(&self, candidate: u64, sync_time: Duration) {
        // A candidate retries early after a split vote. The voters cannot know of a split.
        let timeout = if candidate == self.member_id { Duration::ZERO } else { self.election_min };
        *self.until.lock() = Some(Instant::now() + sync_allowance(sync_time) + timeout);
    }

    /// Records that the leader hands over to another replica.
    pub(crate) fn on_transfer(&self, sync_time: Duration) {
        let mut until = self.until.lock();
        *until = until.max(Some(Instant::now() + sync_allowance(sync_time)));
    }

    /// Records that an election has a winner. The leader's lease applies from now on.
    pub(crate) fn on_leader(&self) {
        *self.until.lock() = None;
    }

    /// Returns true while this replica expects the outcome of an election.
    pub(crate) fn is_held(&self) -> bool {
        self.until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Awaits the response to a pre-vote request to `peer`.
    pub(crate) async fn requesting<T>(&self, peer: u64, response: impl Future<Output = T>) -> T {
        self.requested.lock().insert(peer, Instant::now());
        let response = response.await;
        self.requested.lock().remove(&peer);
        response
    }

    /// Returns true if a pre-vote request of `rival` has crossed this replica's, which goes first because its id is
    /// lower. Granting both would split the vote, and cost another round of syncs.
    pub(crate) fn precedes(&self, rival: u64) -> bool {
        self.member_id < rival && self.requested.lock().get(&rival).is_some_and(|at| at.elapsed() < CROSSING)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn the_hold_grows_with_the_sync_up_to_a_limit() {
        let hold = ElectionHold::new(1, 500 * MS);
        for (candidate, sync_ms, held_ms) in [(1, 2, 5), (2, 2, 505), (1, 1000, 2500), (2, 60_000, 3000)] {
            hold.on_vote_synced(candidate, sync_ms * MS);
            sleep((held_ms - 1) * MS).await;
            assert!(hold.is_held());
            sleep(MS).await;
            assert!(!hold.is_held());
        }
        hold.on_transfer(1000 * MS);
        assert!(hold.is_held());
        hold.on_leader();
        assert!(!hold.is_held());
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_crossing_pre_votes_the_lower_id_goes_first() {
        let hold = ElectionHold::new(2, 500 * MS);
        assert!(!hold.requesting(1, async { hold.precedes(1) }).await);
        assert!(hold.requesting(3, async { hold.precedes(3) }).await);
        assert!(!hold.precedes(3), "the peer has responded");
        let lost = async {
            sleep(CROSSING).await;
            hold.precedes(3)
        };
        assert!(!hold.requesting(3, lost).await);
    }
}
