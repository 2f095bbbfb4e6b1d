//! Finds the time of the majority, on the store's leader.
//!
//! Each host has one vote, which its processes share. The calendar is the median of the clocks that agree with each other
//! and have the most votes. In a tie, as on two hosts, the calendar stays as it is, because the clock that has stepped is
//! more likely the wrong one. If it matches neither, the earlier time wins: a late run is caught up, but an early one cannot
//! be undone. Clocks that have once lost do not win because other hosts fall silent, as during a reboot.
//!
//! A new leader first has only a few ballots, which may all be from one wrong host. So it continues the calendar that
//! those voters already follow, until every process has had time to vote.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use crate::message::{Agreement, Ballot, Query, Role, Verdict, Voter, WrongClock};

/// Clocks that differ by no more than this agree.
pub const TOLERANCE_MS: u64 = 2_000;
/// The longest interval between the ballots of a process.
pub(crate) const VOTE_EVERY_MS: u64 = 5_000;
const BALLOT_LIFE_MS: u64 = 4 * VOTE_EVERY_MS;
/// How long a new tally continues the voters' calendar.
const HANDOVER_MS: u64 = VOTE_EVERY_MS + 1_000;
/// How long a new tally is unsettled if no voter has a calendar, from when it has more than the leader's ballot. Processes
/// that are starting vote several times a second.
const COLD_START_MS: u64 = 2_000;
/// How long the calendar stays if its voters have fallen silent, and no other clock has changed.
const ABSENCE_MS: u64 = 3_600_000;
/// After this long without a query, the store has had an outage, and most ballots are about to expire.
const MAX_SILENCE_MS: u64 = 8_000;
/// A tally of more ballots than this is counted once a second, and not for each query.
const SMALL: usize = 64;
const MAX_BALLOTS: usize = 20_000;
const MAX_NAME_BYTES: usize = 255;
/// No clock is further off than this, which is about 30,000 years. It keeps all sums of leads in range.
const MAX_LEAD_MS: u64 = 1_000_000_000_000_000;
/// The most processes that an [`Agreement`] lists.
const MAX_LISTED: usize = 10;

/// The ballots that one leader has received.
#[derive(Debug, Default)]
pub struct Tally {
    round: Option<Round>,
}

/// The ballots since the last election or outage. Times are on the leader's monotonic clock.
#[derive(Debug)]
struct Round {
    id: u64,
    term: u64,
    began_ms: u64,
    queried_ms: u64,
    counted_ms: u64,
    /// When a ballot first came from a client or a second replica.
    joined_ms: Option<u64>,
    /// When the calendar last had the most votes.
    won_ms: u64,
    ballots: BTreeMap<Voter, Cast>,
    calendar_lead_ms: Option<i64>,
    is_settled: bool,
    agreement: Agreement,
}

#[derive(Debug)]
struct Cast {
    ballot: Ballot,
    received_ms: u64,
    /// True if the calendar has had the most votes since this clock last stepped.
    is_counted: bool,
}

impl Tally {
    /// Records the query's ballot, and returns the verdict. `now_ms` is the monotonic clock of the leader of `term`.
    pub fn respond(&mut self, query: Query, term: u64, now_ms: u64, steady_ms: u64) -> Verdict {
        self.round.take_if(|round| round.term != term || now_ms > round.queried_ms + MAX_SILENCE_MS);
        let round = self.round.get_or_insert_with(|| Round::new(term, now_ms));
        round.queried_ms = now_ms;
        if let Some(ballot) = query.ballot.filter(|ballot| round.accepts(ballot)) {
            round.cast(ballot, now_ms);
        }
        if round.ballots.len() <= SMALL || now_ms >= round.counted_ms + 1_000 {
            round.count(now_ms);
        }
        Verdict {
            tally: round.id,
            leader_ms: now_ms as i64,
            calendar_lead_ms: round.calendar_lead_ms,
            is_settled: round.is_settled,
            steady_ms,
            agreement: query.wants_agreement.then(|| round.agreement.clone()),
        }
    }
}

impl Round {
    fn new(term: u64, now_ms: u64) -> Self {
        Self {
            id: rand::random(),
            term,
            began_ms: now_ms,
            queried_ms: now_ms,
            counted_ms: now_ms,
            joined_ms: None,
            won_ms: now_ms,
            ballots: BTreeMap::new(),
            calendar_lead_ms: None,
            is_settled: false,
            agreement: Agreement::default(),
        }
    }

    fn accepts(&self, ballot: &Ballot) -> bool {
        let mut leads = ballot.calendar_lead_ms.into_iter().chain([ballot.wall_lead_ms]);
        ballot.tally == self.id
            && ballot.voter.name.len() <= MAX_NAME_BYTES
            && leads.all(|lead_ms| lead_ms.unsigned_abs() <= MAX_LEAD_MS)
            && (self.ballots.len() < MAX_BALLOTS || self.ballots.contains_key(&ballot.voter))
    }

    fn cast(&mut self, ballot: Ballot, now_ms: u64) {
        let is_counted = self.ballots.get(&ballot.voter).is_some_and(|earlier| {
            earlier.is_counted && agree(earlier.ballot.wall_lead_ms, ballot.wall_lead_ms)
        });
        let is_client = ballot.voter.role != Role::Replica;
        self.ballots.insert(ballot.voter.clone(), Cast { ballot, received_ms: now_ms, is_counted });
        if is_client || self.ballots.len() > 1 {
            self.joined_ms.get_or_insert(now_ms);
        }
    }

    fn count(&mut self, now_ms: u64) {
        self.counted_ms = now_ms;
        self.ballots.retain(|_, cast| now_ms < cast.received_ms + BALLOT_LIFE_MS);
        let current_ms = self.calendar_lead_ms.filter(|_| self.is_settled);
        let walls = self.ballots.values().map(|cast| (cast.ballot.wall_lead_ms, cast.ballot.host));
        let Some(winner) = largest_group(walls.collect(), current_ms) else {
            self.agreement = Agreement::default();
            return;
        };
        let handed_over_ms = self.handed_over_ms(now_ms, current_ms);
        let kept_ms = current_ms
            .filter(|current_ms| !agree(*current_ms, winner.lead_ms) && self.wins_by_absence(winner, now_ms));
        if handed_over_ms.or(kept_ms).is_none() && self.is_settled {
            self.won_ms = now_ms;
            self.ballots.values_mut().for_each(|cast| cast.is_counted = true);
        }
        let calendar_ms = handed_over_ms.or(kept_ms).unwrap_or(winner.lead_ms);
        self.calendar_lead_ms = Some(calendar_ms);
        self.is_settled |= handed_over_ms.is_some()
            || self.joined_ms.is_some_and(|joined_ms| now_ms >= joined_ms + COLD_START_MS);
        self.agreement = self.agreement_with(calendar_ms, !winner.is_majority || kept_ms.is_some());
    }

    /// Returns the calendar that the voters follow, while this tally is too new to have all ballots.
    fn handed_over_ms(&self, now_ms: u64, current_ms: Option<i64>) -> Option<i64> {
        if now_ms >= self.began_ms + HANDOVER_MS {
            return None;
        }
        let followed =
            self.ballots.values().filter_map(|cast| Some((cast.ballot.calendar_lead_ms?, cast.ballot.host)));
        largest_group(followed.collect(), current_ms).map(|group| group.lead_ms)
    }

    /// True if the group has the most votes only because others have expired.
    fn wins_by_absence(&self, group: Group, now_ms: u64) -> bool {
        let mut members = self.ballots.values().filter(|cast| agree(cast.ballot.wall_lead_ms, group.lead_ms));
        now_ms < self.won_ms + ABSENCE_MS && members.all(|cast| cast.is_counted)
    }

    fn agreement_with(&self, calendar_ms: i64, is_split: bool) -> Agreement {
        let mut wrong = self.ballots.iter().filter(|(_, cast)| !agree(cast.ballot.wall_lead_ms, calendar_ms));
        let listed = wrong.by_ref().take(MAX_LISTED).map(|(voter, cast)| WrongClock {
            voter: voter.clone(),
            offset_ms: cast.ballot.wall_lead_ms - calendar_ms,
        });
        let members = self.ballots.keys().filter(|voter| voter.role != Role::Replica).count();
        Agreement { is_split, wrong: listed.collect(), unlisted: wrong.count(), members }
    }
}

fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS
}

/// Clocks that agree with each other.
#[derive(Clone, Copy)]
struct Group {
    lead_ms: i64,
    is_majority: bool,
}

/// Returns the group with the most votes among `clocks`, which are pairs of a lead and a host.
fn largest_group(mut clocks: Vec<(i64, u64)>, current_ms: Option<i64>) -> Option<Group> {
    /// Votes are compared in these parts of one, so that three thirds equal a whole.
    const PARTS: f64 = 1e6;
    clocks.sort_unstable();
    let mut processes = HashMap::<u64, f64>::new();
    for (_, host) in &clocks {
        *processes.entry(*host).or_default() += 1.0;
    }
    let mut votes_before = vec![0.0];
    for (index, (_, host)) in clocks.iter().enumerate() {
        votes_before.push(votes_before[index] + PARTS / processes[host]);
    }
    let groups = clocks.iter().enumerate().map(|(first, (earliest_ms, _))| {
        let end = clocks.partition_point(|(lead_ms, _)| *lead_ms <= earliest_ms + TOLERANCE_MS as i64);
        let (median_ms, _) = clocks[(first + end - 1) / 2];
        let is_current = current_ms.is_some_and(|current_ms| agree(current_ms, median_ms));
        ((votes_before[end] - votes_before[first]).round() as u64, is_current, Reverse(median_ms))
    });
    let (votes, _, Reverse(lead_ms)) = groups.max()?;
    Some(Group { lead_ms, is_majority: 2 * votes > processes.len() as u64 * PARTS as u64 })
}

#[cfg(test)]
mod tests;
