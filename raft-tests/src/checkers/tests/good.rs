//! Tests that the checkers report no false positives on valid but unusual histories.

use std::time::Duration;

use meta_types::{
    Command, Compare, DeleteRangeRequest, KeyRange, Op, RangeRequest, SortOrder, SortTarget, Txn,
};

use super::scenario::{Scenario, delete, get, list, put, put_leased, swap};
use crate::history::{Failure, Input, Outcome, Reply};

#[test]
fn concurrent_calls_and_unknown_outcomes_are_valid() {
    let mut scenario = Scenario::new();
    let all = scenario.watch(9, "", 0);
    scenario.complete(1, put("a", "1"));
    let late = scenario.watch(9, "a", 2);

    // Two writes overlap with two reads; one read sees neither, the other both.
    let first = scenario.call(1, put("a", "2"));
    let second = scenario.call(2, put("a", "3"));
    let early = scenario.call(3, get("a"));
    let both = scenario.call(4, get("a"));
    scenario.advance_ms(1);
    let saw = scenario.execute(early);
    let wrote = scenario.execute(second);
    let over = scenario.execute(first);
    let saw_both = scenario.execute(both);
    scenario.advance_ms(1);
    for (index, outcome) in [(both, saw_both), (first, over), (second, wrote), (early, saw)] {
        scenario.ret(index, outcome);
    }

    // Unknown outcomes: one write is never executed, one is, and one is executed after its client gave up.
    scenario.call(1, put("a", "never"));
    let done = scenario.call(1, put("b", "done"));
    scenario.execute(done);
    let later = scenario.call(1, put("c", "later"));
    scenario.advance_ms(1);
    scenario.ret(later, Outcome::Unknown);
    scenario.complete(2, get("c"));
    scenario.execute(later);
    scenario.complete(2, get("c"));

    // Rejected and no-op writes take no revision. The deletes are identical, and one has an unknown outcome.
    scenario.complete(3, swap("a", 99, "no"));
    let deleted = scenario.call(3, delete("b"));
    scenario.execute(deleted);
    scenario.complete(4, delete("b"));
    scenario.complete(4, delete("b"));
    scenario.complete(5, put_leased("d", "1", 77));
    let rejected = scenario.call(5, put("e", "1"));
    scenario.ret(rejected, Outcome::Failed(Failure::NotSent));

    scenario.advance_ms(5);
    scenario.deliver(all);
    scenario.deliver(late);
    let figures = scenario.assert_passes();
    assert_eq!((figures.unknown, figures.unknown_committed), (4, 3));
    assert_eq!((figures.failed, figures.watches), (2, 2));
    assert!(figures.watch_events > 6);
}

#[test]
fn transactions_ranges_and_compactions_are_valid() {
    let mut scenario = Scenario::new();
    for (key, value) in [("k/1", "c"), ("k/2", "b"), ("k/3", "a"), ("other", "x")] {
        scenario.complete(1, put(key, value));
    }
    scenario.complete(1, list("k/"));
    let prefix = KeyRange::prefix("k/");
    for (order, target) in [
        (SortOrder::Descend, SortTarget::Key),
        (SortOrder::Ascend, SortTarget::Value),
        (SortOrder::None, SortTarget::Mod),
    ] {
        let request = RangeRequest {
            range: prefix.clone(),
            limit: 2,
            sort_order: order,
            sort_target: target,
            ..RangeRequest::default()
        };
        scenario.complete(2, Input::Range(request));
    }
    scenario.complete(2, Input::Range(RangeRequest { count_only: true, ..RangeRequest::prefix("") }));
    scenario.complete(2, Input::Range(RangeRequest { keys_only: true, ..RangeRequest::prefix("") }));
    scenario.complete(2, Input::Range(RangeRequest { revision: 3, ..RangeRequest::prefix("k/") }));

    let txn = Txn {
        compare: vec![Compare::exists("k/1"), Compare::empty_prefix("none/")],
        success: vec![
            Op::put("k/4", "d"),
            Op::Range(RangeRequest::prefix("k/")),
            Op::DeleteRange(DeleteRangeRequest { range: KeyRange::one("k/1"), prev_kv: true }),
        ],
        failure: vec![],
    };
    scenario.complete(1, Input::Txn(txn));
    scenario.complete(3, swap("k/2", 3, "bb"));
    scenario.complete(3, swap("k/2", 3, "bbb"));
    scenario.complete(3, Input::DeleteRange(DeleteRangeRequest { range: prefix, prev_kv: true }));

    // A compaction cancels a watch that lags behind it, and reads below it are rejected.
    let watch = scenario.watch(9, "k/", 2);
    scenario.complete(1, Input::Compact(4));
    let word = crate::history::WatchMessage::Compacted { compact_revision: 4 };
    let response = crate::history::WatchResponse { at: scenario.now, word };
    scenario.history.watches[watch].responses.push(response);
    let old = scenario.call(2, Input::Range(RangeRequest { revision: 2, ..RangeRequest::get("k/1") }));
    scenario.ret(old, Outcome::Failed(Failure::Compacted { compact_revision: 4 }));
    scenario.complete(2, Input::Compact(2));
    scenario.assert_passes();
}

/// A client retries a revocation, and the lease has expired in the meantime.
#[test]
fn revoking_an_expired_lease_may_succeed() {
    let mut scenario = Scenario::new();
    scenario.complete(1, Input::LeaseGrant { id: 1, ttl: Duration::from_secs(2) });
    scenario.tick_leases(8000);
    let index = scenario.call(1, Input::LeaseRevoke(1));
    let rejected = scenario.execute(index);
    assert!(matches!(rejected, Outcome::Failed(Failure::Rejected { .. })));
    scenario.advance_ms(1);
    scenario.ret(index, Outcome::Ok { revision: None, reply: Reply::Done });
    scenario.assert_passes();
}

/// A client that requests id 0 uses one id for all its retries. The first lease expired before any caller saw it.
#[test]
fn a_grant_may_be_retried_after_its_first_lease_expired() {
    let ttl = Duration::from_secs(2);
    for answered in [true, false] {
        let mut scenario = Scenario::new();
        let index = scenario.call(1, Input::LeaseGrant { id: 0, ttl });
        scenario.commit(Command::LeaseGrant { id: 7, ttl: 2 });
        scenario.tick_leases(8000);
        scenario.commit(Command::LeaseGrant { id: 7, ttl: 2 });
        scenario.advance_ms(1);
        if answered {
            scenario.ret(index, Outcome::Ok { revision: None, reply: Reply::LeaseGrant { id: 7, ttl } });
        }
        scenario.assert_passes();
    }
}

/// A commit may be observed late, after another client has sent an identical request.
#[test]
fn an_unnamed_grant_matches_a_call_from_before_its_commit() {
    let grant = || Input::LeaseGrant { id: 0, ttl: Duration::from_secs(60) };
    let mut scenario = Scenario::new();
    scenario.call(1, grant());
    scenario.advance_ms(1);
    scenario.commit(Command::LeaseGrant { id: 7, ttl: 60 });
    scenario.complete(2, put("a", "1"));
    scenario.call(3, grant());
    scenario.advance_ms(1);
    let late = scenario.now;
    scenario.log.iter_mut().for_each(|entry| entry.at = Some(late));
    scenario.assert_passes();
}

#[test]
fn serializable_reads_may_be_stale() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let stale = RangeRequest { serializable: true, ..RangeRequest::get("a") };
    let index = scenario.call(2, Input::Range(stale));
    let seen = scenario.execute(index);
    scenario.complete(1, put("a", "2"));
    scenario.operation(index).call = scenario.now;
    scenario.advance_ms(1);
    scenario.ret(index, seen);
    scenario.assert_passes();
}

#[test]
fn leases_that_expire_on_time_are_valid() {
    let mut scenario = Scenario::new();
    let ttl = Duration::from_secs(3);
    let watch = scenario.watch(9, "", 0);
    for id in 1..=3 {
        scenario.complete(1, Input::LeaseGrant { id, ttl });
        scenario.complete(1, put_leased(&format!("l/{id}"), "x", id));
    }
    scenario.tick_leases(2000);
    scenario.complete(1, Input::LeaseKeepAlive(1));
    scenario.complete(1, Input::LeaseTimeToLive(1));
    scenario.complete(1, Input::LeaseRevoke(3));
    scenario.tick_leases(2000);
    scenario.complete(1, list("l/"));
    scenario.complete(1, Input::LeaseKeepAlive(2));
    scenario.complete(1, Input::LeaseTimeToLive(2));
    scenario.complete(1, Input::LeaseTimeToLive(1));

    // During an outage lease time stops, and the next leader resumes it from there.
    let outage_start = scenario.now;
    scenario.advance_ms(20_000);
    let outage_end = scenario.now;
    scenario.now = outage_start;
    scenario.elect();
    for entry in scenario.log.iter_mut().rev().take(1) {
        entry.at = Some(outage_end);
    }
    scenario.tick_leases(2000);
    for entry in scenario.log.iter_mut().filter(|entry| entry.term == 2).skip(1) {
        entry.at = entry.at.map(|time| time + (outage_end - outage_start));
    }
    scenario.now += outage_end - outage_start;
    scenario.complete(1, list("l/"));
    scenario.complete(1, Input::LeaseTimeToLive(1));

    // An expiry has no effect if a deposed leader proposed it, or if the lease is not due.
    scenario.complete(1, Input::LeaseGrant { id: 5, ttl });
    scenario.complete(1, put_leased("l/5", "x", 5));
    scenario.commit(Command::LeaseExpire { term: 1, ids: vec![5] });
    scenario.commit(Command::LeaseExpire { term: 2, ids: vec![5] });
    scenario.complete(1, list("l/"));
    scenario.deliver(watch);
    scenario.assert_passes();
}
