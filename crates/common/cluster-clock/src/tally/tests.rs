//! Tests how the tally chooses the cluster's time, called the *calendar*, from the voters' wall clocks. A voter is
//! written as `(name, host, lead)`, where the lead is how many milliseconds its wall clock is ahead of the reference
//! time.

use super::*;

const DAY: i64 = 86_400_000;

/// The store's leader, with its tally and a simulated clock.
struct Leader {
    tally: Tally,
    term: u64,
    now_ms: u64,
}

impl Leader {
    fn new() -> Self {
        Self { tally: Tally::default(), term: 1, now_ms: 0 }
    }

    fn query(&mut self, ballot: Option<Ballot>) -> Verdict {
        self.tally.respond(Query { ballot, wants_agreement: true }, self.term, self.now_ms, 0)
    }

    /// Casts one ballot. `calendar_lead_ms` is the calendar that the voter already follows, if any.
    fn vote(
        &mut self,
        (name, host, wall_lead_ms): (&str, u64, i64),
        calendar_lead_ms: Option<i64>,
    ) -> Verdict {
        let role = if name == "replica" { Role::Replica } else { Role::Node };
        let voter = Voter { role, name: name.to_owned() };
        let tally = self.query(None).tally;
        self.query(Some(Ballot { voter, host, tally, wall_lead_ms, calendar_lead_ms }))
    }

    /// Lets these voters vote for 30 s, which is long enough for all other ballots to expire.
    fn settle(&mut self, voters: &[(&str, u64, i64)]) -> Verdict {
        for _ in 0..6 {
            voters.iter().for_each(|voter| drop(self.vote(*voter, None)));
            self.now_ms += VOTE_EVERY_MS;
        }
        self.query(None)
    }
}

/// Returns the name and offset of each clock that the verdict reports as wrong.
fn wrong_clocks(verdict: &Verdict) -> Vec<(&str, i64)> {
    let wrong = &verdict.agreement.as_ref().unwrap().wrong;
    wrong.iter().map(|clock| (clock.voter.name.as_str(), clock.offset_ms)).collect()
}

fn is_split(verdict: &Verdict) -> bool {
    verdict.agreement.as_ref().unwrap().is_split
}

#[test]
fn one_host_is_outvoted_however_many_processes_it_has() {
    for skew in [DAY, -DAY, 30_000] {
        let voters = [("a", 1, 0), ("b", 2, 0), ("c1", 3, skew), ("c2", 3, skew), ("c3", 3, skew)];
        let verdict = Leader::new().settle(&voters);
        assert_eq!((verdict.calendar_lead_ms, is_split(&verdict)), (Some(0), false));
        assert_eq!(wrong_clocks(&verdict), [("c1", skew), ("c2", skew), ("c3", skew)]);
    }
}

#[test]
fn clocks_within_the_tolerance_agree_on_their_median() {
    let verdict = Leader::new().settle(&[("a", 1, -900), ("b", 2, 40), ("c", 3, 1_000)]);
    assert_eq!((verdict.calendar_lead_ms, wrong_clocks(&verdict)), (Some(40), vec![]));
}

#[test]
fn a_tie_keeps_the_calendar_and_is_reported() {
    for skew in [DAY, -DAY] {
        let mut leader = Leader::new();
        leader.settle(&[("a", 1, 0), ("b1", 2, 0), ("b2", 2, 0), ("b3", 2, 0)]);
        let verdict = leader.settle(&[("a", 1, 0), ("b1", 2, skew), ("b2", 2, skew), ("b3", 2, skew)]);
        assert_eq!((verdict.calendar_lead_ms, verdict.is_settled, is_split(&verdict)), (Some(0), true, true));
    }
}

#[test]
fn a_tie_at_a_cold_start_takes_the_earlier_time() {
    let mut leader = Leader::new();
    assert!(!leader.vote(("ahead", 1, DAY), None).is_settled, "one early vote must not settle the time");
    assert_eq!(leader.settle(&[("right", 2, 0), ("ahead", 1, DAY)]).calendar_lead_ms, Some(0));
}

#[test]
fn a_replica_that_starts_alone_does_not_settle_the_time() {
    let mut leader = Leader::new();
    assert!(!leader.settle(&[("replica", 1, DAY)]).is_settled);
    assert!(!leader.vote(("right", 2, 0), None).is_settled);
    let verdict = leader.settle(&[("replica", 1, DAY), ("right", 2, 0)]);
    assert_eq!((verdict.calendar_lead_ms, verdict.is_settled), (Some(0), true));
}

#[test]
fn an_outvoted_clock_wins_only_after_the_others_were_absent_for_an_hour() {
    let mut leader = Leader::new();
    leader.settle(&[("right", 1, 0), ("wrong", 2, 0)]);
    leader.settle(&[("right", 1, 0), ("wrong", 2, DAY)]);
    let alone = leader.settle(&[("wrong", 2, DAY)]);
    assert_eq!((alone.calendar_lead_ms, is_split(&alone)), (Some(0), true));
    let later = (0..120).map(|_| leader.settle(&[("wrong", 2, DAY)])).last().unwrap();
    assert_eq!(later.calendar_lead_ms, Some(DAY));
}

#[test]
fn the_calendar_steps_once_the_clocks_of_most_hosts_have_stepped() {
    let mut leader = Leader::new();
    leader.settle(&[("a", 1, 0), ("b", 2, 0), ("c", 3, 0)]);
    assert_eq!(leader.vote(("a", 1, DAY), Some(0)).calendar_lead_ms, Some(0));
    assert_eq!(leader.vote(("b", 2, DAY), Some(0)).calendar_lead_ms, Some(DAY));
}

#[test]
fn after_an_election_or_an_outage_the_first_voters_cannot_change_the_calendar() {
    for (terms, silence_ms) in [(1, 0), (0, 60_000)] {
        let mut leader = Leader::new();
        leader.settle(&[("a", 1, 0), ("b", 2, 0), ("wrong", 3, DAY)]);
        leader.term += terms;
        leader.now_ms += silence_ms;
        assert!(!leader.vote(("restarted", 3, DAY), None).is_settled);
        for _ in 0..=VOTE_EVERY_MS / 1000 {
            let verdict = leader.vote(("wrong", 3, DAY), Some(0));
            assert_eq!((verdict.calendar_lead_ms, verdict.is_settled), (Some(0), true));
            leader.now_ms += 1000;
        }
    }
}

#[test]
fn a_ballot_for_another_tally_or_out_of_range_is_ignored() {
    let mut leader = Leader::new();
    let voter = Voter { role: Role::Node, name: "a".to_owned() };
    let tally = leader.query(None).tally;
    let valid = Ballot { voter, host: 1, tally, wall_lead_ms: 0, calendar_lead_ms: None };
    for ballot in [
        Ballot { tally: tally ^ 1, ..valid.clone() },
        Ballot { wall_lead_ms: i64::MAX, ..valid.clone() },
        Ballot { calendar_lead_ms: Some(i64::MIN), ..valid.clone() },
    ] {
        assert_eq!(leader.query(Some(ballot)).calendar_lead_ms, None);
    }
    assert_eq!(leader.query(Some(valid)).calendar_lead_ms, Some(0));
}

#[test]
fn only_a_few_wrong_clocks_are_listed_and_departed_voters_are_forgotten() {
    let names: Vec<_> = (0..300).map(|number| format!("node-{number}")).collect();
    let lead = |host| if host < 100 { DAY } else { 0 };
    let voters: Vec<_> =
        names.iter().zip(0..).map(|(name, host)| (name.as_str(), host, lead(host))).collect();
    let mut leader = Leader::new();
    let agreement = leader.settle(&voters).agreement.unwrap();
    assert_eq!((agreement.wrong.len(), agreement.unlisted, agreement.is_split), (MAX_LISTED, 90, false));
    assert_eq!(
        leader.settle(&voters[100..]).agreement.unwrap(),
        Agreement { members: 200, ..Agreement::default() }
    );
}
