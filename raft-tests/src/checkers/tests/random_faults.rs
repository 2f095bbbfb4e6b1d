//! Injects one anomaly at a time into random histories, and tests that the checkers find it at any position.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::{Command, Event, PutRequest};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::random;
use super::scenario::{Scenario, header_revision, modify_kv, range_reply};
use crate::history::{Failure, Input, Operation, Outcome, Reply, WatchMessage};

/// Injects an anomaly at one of the eligible positions, which the `usize` (the *selector*) chooses.
/// Returns false if the history has no eligible position.
type Inject = fn(&mut Scenario, usize) -> bool;

/// A prime that spreads the selectors, so that each random history gets its anomaly at a different position.
const SELECTOR_STRIDE: usize = 7919;

/// Each anomaly: its description, its injector, and the names of violations, of which the checkers must report at least one.
const FAULTS: &[(&str, Inject, &[&str])] = &[
    ("an acknowledged write is lost", lose_write, &["lost"]),
    ("a write is executed twice", duplicate_write, &["duplicated"]),
    ("a phantom write", add_phantom, &["phantom"]),
    ("a failed write is executed", report_write_as_failed, &["denied"]),
    ("a write acknowledged at another revision", change_revision, &["wrong-revision"]),
    ("a stale read", stale_read, &["stale"]),
    ("a stale read with a current header", stale_read_with_current_header, &["wrong-answer"]),
    ("a read of a value never written", corrupt_read_value, &["wrong-answer"]),
    ("a write against real-time order", delay_write, &["stale", "real-time"]),
    ("a watch skips an event", skip_event, &["reliable", "resumable", "watch-complete", "bookmarkable"]),
    ("a watch with an event twice", repeat_event, &["unique"]),
    ("a watch out of order", swap_responses, &["ordered"]),
    ("a watch with the wrong previous version", drop_prev, &["prev-kv"]),
    ("a watch that reports an update as a creation", mark_created, &["is-create"]),
    ("a remaining TTL above the granted TTL", inflate_lease_ttl, &["lease-ghost"]),
];

#[test]
fn every_anomaly_is_found_at_random_positions() {
    let mut runner = TestRunner::deterministic();
    let mut injected: BTreeMap<&str, usize> = BTreeMap::new();
    for round in 0..30_usize {
        let numbers =
            random::random_numbers().new_tree(&mut runner).expect("a vector can be drawn").current();
        let scenario = random::scenario(&numbers);
        for (fault, inject, expected_findings) in FAULTS {
            let mut scenario = scenario.clone();
            scenario.limits.steps = 20_000; // Bounds the linearizability search on an invalid history.
            if !inject(&mut scenario, round * SELECTOR_STRIDE) {
                continue;
            }
            *injected.entry(fault).or_default() += 1;
            let (_, findings) = scenario.check();
            let is_reported = findings.iter().any(|finding| expected_findings.contains(&finding.name));
            assert!(is_reported, "round {round}, {fault}: {findings:#?}");
        }
    }
    for (fault, ..) in FAULTS {
        assert!(injected.get(fault).is_some_and(|times| *times >= 3), "{fault}: {injected:?}");
    }
}

fn pick(scenario: &Scenario, selector: usize, is_eligible: impl Fn(&Operation) -> bool) -> Option<usize> {
    let eligible: Vec<usize> = (0..scenario.history.operations.len())
        .filter(|index| is_eligible(&scenario.history.operations[*index]))
        .collect();
    eligible.get(selector.checked_rem(eligible.len())?).copied()
}

/// Returns the request of an acknowledged put without a lease.
fn plain_put(operation: &Operation) -> Option<&PutRequest> {
    match &operation.input {
        Input::Put(request) if operation.is_ok() && request.lease == 0 => Some(request),
        _ => None,
    }
}

fn lose_write(scenario: &mut Scenario, selector: usize) -> bool {
    let Some(index) = pick(scenario, selector, |op| plain_put(op).is_some()) else { return false };
    let lost = Command::Put(plain_put(&scenario.history.operations[index]).expect("it was picked").clone());
    let batches = scenario.log.iter_mut().filter_map(|entry| entry.batch.as_mut());
    for command in batches.flat_map(|batch| &mut batch.commands).filter(|command| command.command == lost) {
        command.command = Command::LeaseTick; // A command that writes nothing.
    }
    true
}

fn duplicate_write(scenario: &mut Scenario, selector: usize) -> bool {
    let Some(index) = pick(scenario, selector, |op| plain_put(op).is_some()) else { return false };
    let request = plain_put(&scenario.history.operations[index]).expect("it was picked").clone();
    scenario.commit(Command::Put(request));
    true
}

fn add_phantom(scenario: &mut Scenario, _: usize) -> bool {
    let request = PutRequest { key: "k/0".into(), value: "made up".into(), ..PutRequest::default() };
    scenario.commit(Command::Put(request));
    true
}

fn report_write_as_failed(scenario: &mut Scenario, selector: usize) -> bool {
    let Some(index) = pick(scenario, selector, |op| plain_put(op).is_some()) else { return false };
    scenario.operation(index).outcome = Outcome::Failed(Failure::NotSent);
    true
}

fn change_revision(scenario: &mut Scenario, selector: usize) -> bool {
    let Some(index) = pick(scenario, selector, |op| plain_put(op).is_some()) else { return false };
    *header_revision(scenario.operation(index)) -= 1;
    true
}

/// Makes a linearizable read return stale data. With `keep_header`, the response still claims the current revision.
fn make_read_stale(scenario: &mut Scenario, selector: usize, keep_header: bool) -> bool {
    let stale_reply = |operation: &Operation| {
        let Input::Range(request) = &operation.input else { return None };
        if request.serializable || !operation.is_ok() {
            return None;
        }
        let earlier =
            scenario.history.operations.iter().filter(|other| other.returned_at < Some(operation.invoked_at));
        let max_revision = earlier.filter_map(Operation::revision).max()?;
        let stale = scenario.model.keys.range(request, max_revision - 1);
        let current = scenario.model.keys.range(request, operation.revision()?);
        (max_revision > 1 && (!keep_header || stale != current)).then_some((max_revision - 1, stale))
    };
    let Some(index) = pick(scenario, selector, |op| stale_reply(op).is_some()) else { return false };
    let (revision, reply) = stale_reply(&scenario.history.operations[index]).expect("it was picked");
    *range_reply(scenario.operation(index)) = reply;
    if !keep_header {
        *header_revision(scenario.operation(index)) = revision;
    }
    true
}

fn stale_read(scenario: &mut Scenario, selector: usize) -> bool {
    make_read_stale(scenario, selector, false)
}

fn stale_read_with_current_header(scenario: &mut Scenario, selector: usize) -> bool {
    make_read_stale(scenario, selector, true)
}

fn corrupt_read_value(scenario: &mut Scenario, selector: usize) -> bool {
    let has_keys = |operation: &Operation| match &operation.outcome {
        Outcome::Ok { reply: Reply::Range(reply), .. } => !reply.kvs.is_empty(),
        _ => false,
    };
    let Some(index) = pick(scenario, selector, has_keys) else { return false };
    modify_kv(&mut range_reply(scenario.operation(index)).kvs[0], |kv| kv.value = "never was".into());
    true
}

/// Moves a write's call and return to the end of the history, although later writes follow it in the log.
fn delay_write(scenario: &mut Scenario, selector: usize) -> bool {
    let last = scenario.revision();
    let is_eligible = |operation: &Operation| {
        plain_put(operation).is_some() && operation.revision().is_some_and(|revision| revision < last)
    };
    let Some(index) = pick(scenario, selector, is_eligible) else { return false };
    scenario.advance_ms(1);
    let now = scenario.now;
    let operation = scenario.operation(index);
    (operation.invoked_at, operation.returned_at) = (now, Some(now + Duration::from_millis(1)));
    true
}

/// Returns the positions of the matching events, as indexes of (watch, response, event).
fn positions(scenario: &Scenario, is_eligible: impl Fn(&Event) -> bool) -> Vec<(usize, usize, usize)> {
    let mut positions = Vec::new();
    for (watch, history) in scenario.history.watches.iter().enumerate() {
        for (response, received) in history.responses.iter().enumerate() {
            let WatchMessage::Events { events, .. } = &received.message else { continue };
            let eligible = (0..events.len()).filter(|event| is_eligible(&events[*event]));
            positions.extend(eligible.map(|event| (watch, response, event)));
        }
    }
    positions
}

fn corrupt_event(
    scenario: &mut Scenario,
    selector: usize,
    is_eligible: impl Fn(&Event) -> bool,
    modify: impl FnOnce(&mut Vec<Event>, usize),
) -> bool {
    let positions = positions(scenario, is_eligible);
    let Some(position) = selector.checked_rem(positions.len()) else { return false };
    let (watch, response, event) = positions[position];
    let WatchMessage::Events { events, .. } =
        &mut scenario.history.watches[watch].responses[response].message
    else {
        return false;
    };
    modify(events, event);
    true
}

fn skip_event(scenario: &mut Scenario, selector: usize) -> bool {
    corrupt_event(scenario, selector, |_| true, |events, event| drop(events.remove(event)))
}

fn repeat_event(scenario: &mut Scenario, selector: usize) -> bool {
    corrupt_event(scenario, selector, |_| true, |events, event| events.insert(event, events[event].clone()))
}

fn drop_prev(scenario: &mut Scenario, selector: usize) -> bool {
    corrupt_event(scenario, selector, |event| event.prev.is_some(), |events, event| events[event].prev = None)
}

fn mark_created(scenario: &mut Scenario, selector: usize) -> bool {
    let is_update = |event: &Event| event.kv.version > 1;
    corrupt_event(scenario, selector, is_update, |events, event| {
        modify_kv(&mut events[event].kv, |kv| kv.create_revision = kv.mod_revision);
    })
}

fn swap_responses(scenario: &mut Scenario, selector: usize) -> bool {
    let responses = &mut scenario.history.watches[0].responses;
    // Swap two adjacent responses, but not the last one, which is a progress notification.
    let Some(pairs) = responses.len().checked_sub(2).filter(|pairs| *pairs > 0) else { return false };
    responses.swap(selector % pairs, selector % pairs + 1);
    true
}

fn inflate_lease_ttl(scenario: &mut Scenario, selector: usize) -> bool {
    let reports_ttl = |operation: &Operation| {
        matches!(operation.outcome, Outcome::Ok { reply: Reply::LeaseTimeToLive(Some(_)), .. })
    };
    let Some(index) = pick(scenario, selector, reports_ttl) else { return false };
    let reply = Reply::LeaseTimeToLive(Some(Duration::from_secs(60))); // Leases are granted for 2 s.
    scenario.operation(index).outcome = Outcome::Ok { revision: None, reply };
    true
}
