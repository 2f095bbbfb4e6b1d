//! A fixture for model tests with skewed clocks. Each simulated host has its own wall clock, and the real majority vote
//! (`cluster_clock::Tally`) derives the cluster's time from those clocks.

use cluster_clock::{Ballot, Query, Role, Tally, Voter};
use proptest::prelude::Strategy;

pub(crate) const HOSTS: usize = 3;
/// The Raft term and the steady time of the store's leader, which counts the votes. Neither changes in a test.
const TERM: u64 = 1;
const STEADY_MS: u64 = 0;

/// Generates clock offsets: zero, or from 30 s to years in either direction. They are not round, so that no two
/// timestamps are equal by accident.
pub(crate) fn skews() -> impl Strategy<Value = i64> {
    let sizes = vec![0, 30_137, 900_271, 3_000_419, 86_400_563, 7_776_000_691, 157_680_000_827];
    (proptest::sample::select(sizes), proptest::bool::ANY)
        .prop_map(|(size, is_ahead)| if is_ahead { size } else { -size })
}

#[derive(Default)]
pub(crate) struct Hosts {
    /// By how much each host's clock is ahead.
    pub offsets_ms: [i64; HOSTS],
    tally: Tally,
    leader_ms: u64,
}

impl Hosts {
    /// Returns the date that a dispatcher of `host` passes to its planners at the real time `real_ms`.
    pub(crate) fn date_on(&mut self, host: usize, real_ms: u64) -> u64 {
        self.leader_ms += 1000;
        // A query without a ballot returns the id of the tally, which each ballot must name.
        let mut verdict = self.tally.respond(Query::default(), TERM, self.leader_ms, STEADY_MS);
        // Every host votes, and `host` votes last, so that its response reflects all ballots.
        for voting in (0..HOSTS).map(|later| (host + 1 + later) % HOSTS) {
            let ballot = Ballot {
                voter: Voter { role: Role::Dispatcher, name: voting.to_string() },
                host: voting as u64,
                tally: verdict.tally,
                wall_lead_ms: self.offsets_ms[voting],
                calendar_lead_ms: None,
            };
            verdict = self.tally.respond(
                Query { ballot: Some(ballot), ..Query::default() },
                TERM,
                self.leader_ms,
                STEADY_MS,
            );
        }
        real_ms.saturating_add_signed(verdict.calendar_lead_ms.unwrap())
    }
}
