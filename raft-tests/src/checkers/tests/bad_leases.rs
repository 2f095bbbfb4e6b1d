//! Tests that the checkers find leases that expire too early, too late, or under a deposed leader.
//! Each test builds a valid log and history (`Scenario`), corrupts one of them, and asserts the findings.
//! `complete(client, input)` runs a whole operation. `tick_leases(ms)` advances time, and expires leases that are due.

use std::time::Duration;

use kv_types::Command;

use super::scenario::{LEASE_TICK_MS, Scenario, put_leased};
use crate::checkers::{LeaseRules, Replay, leases};
use crate::history::{Input, Outcome, Reply};

const TTL: Duration = Duration::from_secs(3);

/// Lease 1 with one key, granted at about one second and not renewed since.
fn scenario_with_lease() -> Scenario {
    let mut scenario = Scenario::new();
    scenario.complete(1, Input::LeaseGrant { id: 1, ttl: TTL });
    scenario.complete(1, put_leased("l", "x", 1));
    scenario
}

fn ok(reply: Reply) -> Outcome {
    Outcome::Ok { revision: None, reply }
}

#[test]
fn finds_a_lease_that_expires_early() {
    let mut scenario = scenario_with_lease();
    scenario.tick_leases(4000); // The lease expires on time.
    scenario.assert_passes();
    // The scenario starts at 1 s. Halve every commit's time since then, as if the clock of leases ran twice as fast.
    for entry in &mut scenario.log {
        entry.committed_at =
            entry.committed_at.map(|time| Duration::from_secs(1) + (time - Duration::from_secs(1)) / 2);
    }
    scenario.assert_findings(&["lease-shortened"]);
}

#[test]
fn finds_a_lost_renewal() {
    let mut scenario = scenario_with_lease();
    scenario.tick_leases(2000);
    let index = scenario.invoke(1, Input::LeaseKeepAlive(1));
    scenario.respond(index, ok(Reply::LeaseKeepAlive(Some(TTL)))); // Acknowledged, but never executed.
    scenario.tick_leases(2000);
    scenario.assert_findings(&["lease-shortened"]);
}

#[test]
fn finds_a_renewal_with_a_wrong_ttl() {
    let mut scenario = scenario_with_lease();
    let index = scenario.complete(1, Input::LeaseKeepAlive(1));
    scenario.operation(index).outcome = ok(Reply::LeaseKeepAlive(Some(TTL - Duration::from_secs(1))));
    scenario.assert_findings(&["lease-shortened"]);
}

#[test]
fn finds_a_remaining_ttl_that_is_too_short() {
    let mut scenario = scenario_with_lease();
    let index = scenario.complete(1, Input::LeaseTimeToLive(1));
    scenario.assert_passes();
    scenario.operation(index).outcome = ok(Reply::LeaseTimeToLive(Some(Duration::from_secs(1))));
    scenario.assert_findings(&["lease-shortened"]);
}

#[test]
fn finds_a_live_lease_reported_as_gone() {
    for (input, reply) in [
        (Input::LeaseKeepAlive(1), Reply::LeaseKeepAlive(None)),
        (Input::LeaseTimeToLive(1), Reply::LeaseTimeToLive(None)),
    ] {
        let mut scenario = scenario_with_lease();
        let index = scenario.complete(1, input);
        scenario.operation(index).outcome = ok(reply);
        scenario.assert_findings(&["lease-lost"]);
    }
}

#[test]
fn finds_a_revoked_lease_reported_as_alive() {
    for (input, reply) in [
        (Input::LeaseKeepAlive(1), Reply::LeaseKeepAlive(Some(TTL))),
        (Input::LeaseTimeToLive(1), Reply::LeaseTimeToLive(Some(Duration::from_secs(3)))),
    ] {
        let mut scenario = scenario_with_lease();
        scenario.complete(1, Input::LeaseRevoke(1));
        let index = scenario.complete(1, input);
        scenario.assert_passes();
        scenario.operation(index).outcome = ok(reply);
        scenario.assert_findings(&["lease-ghost"]);
    }
}

#[test]
fn finds_a_remaining_ttl_above_the_granted_ttl() {
    let mut scenario = scenario_with_lease();
    let index = scenario.complete(1, Input::LeaseTimeToLive(1));
    scenario.operation(index).outcome = ok(Reply::LeaseTimeToLive(Some(TTL * 2)));
    scenario.assert_findings(&["lease-ghost"]);
}

/// A leader commits for `ms` but never expires the lease. Then nothing commits for `outage`, and `elections` follow.
fn never_expired(ms: u64, outage: Duration, elections: u64) -> Scenario {
    let mut scenario = scenario_with_lease();
    for _ in 0..ms / LEASE_TICK_MS {
        scenario.advance_ms(LEASE_TICK_MS);
        scenario.commit(Command::LeaseTick);
    }
    scenario.now += outage;
    for _ in 0..elections {
        scenario.elect();
    }
    scenario.commit(Command::LeaseTick);
    scenario
}

#[test]
fn finds_an_overdue_lease_but_allows_for_outages_and_elections() {
    // The lease is overdue after about 4 s: its TTL of 3 s, and 1 s of grace.
    never_expired(3500, Duration::ZERO, 0).assert_passes();
    never_expired(5000, Duration::ZERO, 0).assert_findings(&["lease-overdue"]);
    // An outage extends the deadline by its duration, and an election by one second.
    never_expired(3500, Duration::from_secs(10), 0).assert_passes();
    never_expired(5000, Duration::from_secs(10), 0).assert_findings(&["lease-overdue"]);
    never_expired(5000, Duration::ZERO, 2).assert_passes();
    never_expired(7000, Duration::ZERO, 2).assert_findings(&["lease-overdue"]);
}

#[test]
fn a_renewal_with_unknown_outcome_restarts_the_ttl() {
    let mut scenario = scenario_with_lease();
    scenario.tick_leases(2500);
    let index = scenario.invoke(1, Input::LeaseKeepAlive(1));
    scenario.execute(index); // The renewal commits, but the client gets no response.
    for _ in 0..6 {
        scenario.advance_ms(LEASE_TICK_MS);
        scenario.commit(Command::LeaseTick);
    }
    scenario.assert_passes(); // 5.5 s after its grant, the lease would be overdue without the renewal.
}

#[test]
fn finds_a_lease_expired_by_a_deposed_leader() {
    let mut scenario = scenario_with_lease();
    scenario.tick_leases(3000);
    let mut replay = Replay::new(&scenario.log);
    let rules = LeaseRules { slack: Duration::ZERO, end: None };
    assert_eq!(leases(&replay, &scenario.log, &scenario.history, &rules), []);
    // Pretend that the state machine applied an expiry from the leader of another term.
    for executed in &mut replay.executed {
        if let Command::LeaseExpire { term, .. } = &mut executed.command {
            *term += 1;
        }
    }
    let findings = leases(&replay, &scenario.log, &scenario.history, &rules);
    assert!(findings.iter().any(|finding| finding.name == "lease-deposed"), "{findings:#?}");
}

#[test]
fn finds_a_lease_that_expires_because_of_an_outage() {
    let mut scenario = scenario_with_lease();
    scenario.advance_ms(10_000); // An outage: nothing commits for 10 s.
    scenario.tick_leases(500); // The leader wrongly counts those 10 s against the TTL.
    scenario.assert_findings(&["lease-outage"]);
}
