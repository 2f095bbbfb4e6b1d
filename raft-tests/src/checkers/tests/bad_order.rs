//! Tests that the checkers find violations of real-time order, and that an unfinished search is reported.
//!
//! Each test scripts a valid history on a model of the store, and most then corrupt it. `complete(client, request)`
//! runs a whole operation; `invoke`, `execute` and `respond` are its three steps. The finding `linearizability` comes
//! from a search for a valid order. The *witness* checker verifies the order that the responses' revisions claim. It
//! reports `stale`, `wrong-answer`, `real-time` (the log has another order) and `history` (a wrong read of a past revision).

use kv_types::{Op, RangeRequest, Txn};
use tonic::Code;

use super::scenario::{Scenario, compare_and_set, get, list, put};
use crate::checkers::{Limits, Matching, Recorded, Replay, linearizability, witness};
use crate::history::{Failure, Input, Outcome, Reply};

/// Two puts of a key, and a read that starts after the second has returned but sees the first.
fn stale_read_scenario() -> Scenario {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let read = scenario.invoke(2, get("a"));
    let outcome = scenario.execute(read);
    scenario.complete(1, put("a", "2"));
    // The read has executed before the second put. Moving its call to after that put makes its result stale.
    scenario.operation(read).invoked_at = scenario.now;
    scenario.advance_ms(1);
    scenario.respond(read, outcome);
    scenario
}

#[test]
fn finds_a_stale_read() {
    stale_read_scenario().assert_findings(&["stale", "linearizability"]);
}

#[test]
fn finds_a_stale_read_that_claims_the_current_revision() {
    let mut scenario = stale_read_scenario();
    let index = scenario.history.operations.iter().position(|op| op.client == 2).expect("the read");
    *super::scenario::header_revision(scenario.operation(index)) = scenario.revision();
    scenario.assert_findings(&["wrong-answer", "linearizability"]);
}

#[test]
fn finds_a_read_older_than_what_a_watch_showed() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let watch = scenario.watch(9, "", 0); // Client 9 watches all keys from now on.
    let read = scenario.invoke(2, get("a"));
    let outcome = scenario.execute(read);
    // The write never returns, so only the watch proves that it happened.
    let write = scenario.invoke(1, put("a", "2"));
    scenario.execute(write);
    scenario.deliver(watch);
    scenario.advance_ms(1);
    scenario.operation(read).invoked_at = scenario.now;
    scenario.advance_ms(1);
    scenario.respond(read, outcome);
    scenario.assert_findings(&["stale"]);
}

#[test]
fn finds_a_non_monotonic_read() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let old = scenario.invoke(2, get("a"));
    let outcome = scenario.execute(old);
    // The write never returns. Once one read has seen it, every later read must see it.
    let write = scenario.invoke(1, put("a", "2"));
    scenario.execute(write);
    scenario.complete(3, get("a"));
    scenario.operation(old).invoked_at = scenario.now;
    scenario.advance_ms(1);
    scenario.respond(old, outcome);
    scenario.assert_findings(&["stale", "linearizability"]);
}

#[test]
fn finds_writes_logged_against_real_time_order() {
    let mut scenario = Scenario::new();
    let put_a = scenario.invoke(1, put("a", "1"));
    let put_b = scenario.invoke(2, put("b", "1"));
    scenario.advance_ms(1);
    let (outcome_b, outcome_a) = (scenario.execute(put_b), scenario.execute(put_a));
    scenario.advance_ms(1);
    scenario.respond(put_a, outcome_a);
    scenario.respond(put_b, outcome_b);
    scenario.assert_passes();
    // The put of `b` now starts after the put of `a` has returned, but precedes it in the log.
    scenario.advance_ms(1);
    scenario.operation(put_b).invoked_at = scenario.now;
    scenario.operation(put_b).returned_at = Some(scenario.now);
    scenario.assert_findings(&["stale", "real-time"]);
}

#[test]
fn finds_a_read_of_a_compacted_revision() {
    let mut scenario = Scenario::new();
    for value in ["1", "2", "3"] {
        scenario.complete(1, put("a", value));
    }
    let old = Input::Range(RangeRequest { revision: 2, ..RangeRequest::get("a") });
    scenario.complete(2, old.clone());
    scenario.complete(1, Input::Compact(3));
    scenario.assert_passes();
    scenario.complete(2, old); // The model serves this read, although revision 2 is compacted.
    scenario.assert_findings(&["history"]);
}

#[test]
fn finds_a_rejected_read_of_an_available_revision() {
    let message = kv_types::Rejection::FutureRevision.to_string();
    // Each pair is a requested revision and a wrong error. The store is at revision 2, and was never compacted.
    let rejections = [
        (2, Failure::Compacted { compact_revision: 2 }),
        (1, Failure::Compacted { compact_revision: 2 }),
        (2, Failure::Rejected { code: Code::OutOfRange as i32, message }),
    ];
    for (revision, failure) in rejections {
        let mut scenario = Scenario::new();
        scenario.complete(1, put("a", "1"));
        let index = scenario.complete(2, Input::Range(RangeRequest { revision, ..RangeRequest::get("a") }));
        scenario.operation(index).outcome = Outcome::Failed(failure);
        scenario.assert_findings(&["history"]);
    }
}

/// Runs only the linearizability search, and returns the names of its findings.
fn search_findings(scenario: &Scenario, limits: Limits) -> Vec<&'static str> {
    let replay = Replay::new(&scenario.log);
    let matching = Matching::new(&replay, &scenario.history, Recorded::All);
    let findings = linearizability(&replay, &scenario.history, &matching, limits);
    findings.iter().map(|finding| finding.name).collect()
}

#[test]
fn the_search_checks_transactions_across_keys() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    scenario.complete(1, put("b", "1"));
    let txn = Txn { compare: vec![], success: vec![Op::put("a", "2"), Op::get("b")], failure: vec![] };
    let index = scenario.complete(1, Input::Txn(txn));
    assert!(search_findings(&scenario, Limits::default()).is_empty());
    let Outcome::Ok { reply: Reply::Txn(reply), .. } = &mut scenario.operation(index).outcome else {
        panic!("the transaction has a response")
    };
    let kv_types::OpReply::Range(range) = &mut reply.replies[1] else { panic!("a range") };
    range.kvs.clear(); // The transaction now misses `b`, which was written before it.
    range.count = 0;
    assert_eq!(search_findings(&scenario, Limits::default()), ["linearizability"]);
}

#[test]
fn many_concurrent_operations_are_searched_in_few_steps() {
    let mut scenario = Scenario::new();
    // Each round has 8 puts and 4 reads at once. Every tenth round also has a write that never returns.
    for round in 0..60 {
        let puts: Vec<usize> =
            (0..8).map(|client| scenario.invoke(client, put("a", &format!("{round}/{client}")))).collect();
        let reads: Vec<usize> = (8..12).map(|client| scenario.invoke(client, list(""))).collect();
        scenario.advance_ms(1);
        for index in puts.into_iter().rev().chain(reads) {
            let outcome = scenario.execute(index);
            scenario.respond(index, outcome);
        }
        if round % 10 == 0 {
            let index =
                scenario.invoke(20, compare_and_set("a", scenario.revision(), &format!("{round}/swap")));
            scenario.execute(index);
        }
        scenario.advance_ms(1);
    }
    assert!(search_findings(&scenario, Limits { steps: 200_000 }).is_empty());
}

#[test]
fn reaching_the_step_limit_is_a_finding() {
    let scenario = stale_read_scenario();
    assert_eq!(search_findings(&scenario, Limits { steps: 2 }), ["gave-up"]);
    let replay = Replay::new(&scenario.log);
    let matching = Matching::new(&replay, &scenario.history, Recorded::All);
    assert!(!witness(&replay, &scenario.history, &matching).is_empty()); // Finds the stale read.
}
