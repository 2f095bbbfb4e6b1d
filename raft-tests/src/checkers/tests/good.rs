//! Tests that the checkers report no false positives on valid but unusual histories. A `Scenario` runs operations
//! on a model of the store: `invoke(client, input)`, `execute` and `respond` are an operation's three steps, and
//! `complete` does all three. `watch(client, prefix, start_revision)` opens a watch, and `deliver` sends it its events.

use std::time::Duration;

use kv_types::{
    Command, Compare, DeleteRangeRequest, KeyRange, Op, RangeRequest, SortOrder, SortTarget, Txn,
};

use super::scenario::{Scenario, compare_and_set, delete, get, list, put, put_leased};
use crate::history::{Failure, Input, Outcome, Reply};

#[test]
fn concurrent_calls_and_unknown_outcomes_are_valid() {
    let mut scenario = Scenario::new();
    let watch_all = scenario.watch(9, "", 0);
    scenario.complete(1, put("a", "1"));
    let watch_a = scenario.watch(9, "a", 2);

    // Two writes overlap with two reads; one read sees neither, the other both.
    let first = scenario.invoke(1, put("a", "2"));
    let second = scenario.invoke(2, put("a", "3"));
    let old_read = scenario.invoke(3, get("a"));
    let new_read = scenario.invoke(4, get("a"));
    scenario.advance_ms(1);
    let old_result = scenario.execute(old_read);
    let second_result = scenario.execute(second);
    let first_result = scenario.execute(first);
    let new_result = scenario.execute(new_read);
    scenario.advance_ms(1);
    for (index, outcome) in
        [(new_read, new_result), (first, first_result), (second, second_result), (old_read, old_result)]
    {
        scenario.respond(index, outcome);
    }

    // Unknown outcomes: one write is never executed, one is, and one is executed after its client gave up.
    scenario.invoke(1, put("a", "never"));
    let executed = scenario.invoke(1, put("b", "done"));
    scenario.execute(executed);
    let delayed = scenario.invoke(1, put("c", "later"));
    scenario.advance_ms(1);
    scenario.respond(delayed, Outcome::Unknown);
    scenario.complete(2, get("c"));
    scenario.execute(delayed);
    scenario.complete(2, get("c"));

    // Rejected and no-op writes take no revision. The deletes are identical, and one has an unknown outcome.
    scenario.complete(3, compare_and_set("a", 99, "no")); // The comparison with revision 99 fails.
    let deleted = scenario.invoke(3, delete("b"));
    scenario.execute(deleted);
    scenario.complete(4, delete("b"));
    scenario.complete(4, delete("b"));
    scenario.complete(5, put_leased("d", "1", 77)); // Lease 77 does not exist.
    let rejected = scenario.invoke(5, put("e", "1"));
    scenario.respond(rejected, Outcome::Failed(Failure::NotSent));

    scenario.advance_ms(5);
    scenario.deliver(watch_all);
    scenario.deliver(watch_a);
    let counts = scenario.assert_passes();
    assert_eq!((counts.unknown, counts.unknown_committed), (4, 3));
    assert_eq!((counts.failed, counts.watches), (2, 2));
    assert!(counts.watch_events > 6);
}

#[test]
fn transactions_ranges_and_compactions_are_valid() {
    let mut scenario = Scenario::new();
    for (key, value) in [("k/1", "c"), ("k/2", "b"), ("k/3", "a"), ("other", "x")] {
        scenario.complete(1, put(key, value));
    }
    scenario.complete(1, list("k/"));
    let prefix = KeyRange::prefix("k/");
    for (sort_order, sort_target) in [
        (SortOrder::Descend, SortTarget::Key),
        (SortOrder::Ascend, SortTarget::Value),
        (SortOrder::None, SortTarget::Mod),
    ] {
        let range = prefix.clone();
        let request = RangeRequest { range, limit: 2, sort_order, sort_target, ..RangeRequest::default() };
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
    scenario.complete(3, compare_and_set("k/2", 3, "bb")); // Succeeds: `k/2` was written at revision 3.
    scenario.complete(3, compare_and_set("k/2", 3, "bbb")); // Fails.
    scenario.complete(3, Input::DeleteRange(DeleteRangeRequest { range: prefix, prev_kv: true }));

    // A compaction cancels a watch that lags behind it, and reads below it are rejected.
    let watch = scenario.watch(9, "k/", 2);
    scenario.complete(1, Input::Compact(4));
    let message = crate::history::WatchMessage::Compacted { compact_revision: 4 };
    let response = crate::history::WatchResponse { received_at: scenario.now, message };
    scenario.history.watches[watch].responses.push(response);
    let compacted_read =
        scenario.invoke(2, Input::Range(RangeRequest { revision: 2, ..RangeRequest::get("k/1") }));
    scenario.respond(compacted_read, Outcome::Failed(Failure::Compacted { compact_revision: 4 }));
    scenario.complete(2, Input::Compact(2));
    scenario.assert_passes();
}

/// The store rejects the revocation, because the lease has expired. A client that retries reports that as success.
#[test]
fn revoking_an_expired_lease_may_succeed() {
    let mut scenario = Scenario::new();
    scenario.complete(1, Input::LeaseGrant { id: 1, ttl: Duration::from_secs(2) });
    scenario.tick_leases(8000);
    let index = scenario.invoke(1, Input::LeaseRevoke(1));
    let rejected = scenario.execute(index);
    assert!(matches!(rejected, Outcome::Failed(Failure::Rejected { .. })));
    scenario.advance_ms(1);
    scenario.respond(index, Outcome::Ok { revision: None, reply: Reply::Done });
    scenario.assert_passes();
}

/// For id 0 (any id), the client library picks an id, here 7, and reuses it in retries. The first response is lost.
#[test]
fn a_grant_may_be_retried_after_its_first_lease_expired() {
    let ttl = Duration::from_secs(2);
    for has_response in [true, false] {
        let mut scenario = Scenario::new();
        let index = scenario.invoke(1, Input::LeaseGrant { id: 0, ttl });
        scenario.commit(Command::LeaseGrant { id: 7, ttl: 2 });
        scenario.tick_leases(8000);
        scenario.commit(Command::LeaseGrant { id: 7, ttl: 2 });
        scenario.advance_ms(1);
        if has_response {
            scenario.respond(index, Outcome::Ok { revision: None, reply: Reply::LeaseGrant { id: 7, ttl } });
        }
        scenario.assert_passes();
    }
}

/// Clients 1 and 3 send identical grants, and one is committed. Its commit is observed only after both calls, but
/// client 2's acknowledged put shows that it preceded client 3's call. So the grant must be matched to client 1.
#[test]
fn a_grant_with_id_0_matches_a_call_from_before_its_commit() {
    let grant = || Input::LeaseGrant { id: 0, ttl: Duration::from_secs(60) };
    let mut scenario = Scenario::new();
    scenario.invoke(1, grant());
    scenario.advance_ms(1);
    scenario.commit(Command::LeaseGrant { id: 7, ttl: 60 });
    scenario.complete(2, put("a", "1"));
    scenario.invoke(3, grant());
    scenario.advance_ms(1);
    let observed_at = scenario.now;
    scenario.log.iter_mut().for_each(|entry| entry.committed_at = Some(observed_at));
    scenario.assert_passes();
}

#[test]
fn serializable_reads_may_be_stale() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let stale = RangeRequest { serializable: true, ..RangeRequest::get("a") };
    let index = scenario.invoke(2, Input::Range(stale));
    let outcome = scenario.execute(index);
    scenario.complete(1, put("a", "2"));
    scenario.operation(index).invoked_at = scenario.now; // The read now starts after the put that it misses.
    scenario.advance_ms(1);
    scenario.respond(index, outcome);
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
    scenario.tick_leases(2000); // Lease 2 expires. Lease 1 was renewed, and has 1 s left.
    scenario.complete(1, list("l/"));
    scenario.complete(1, Input::LeaseKeepAlive(2));
    scenario.complete(1, Input::LeaseTimeToLive(2));
    scenario.complete(1, Input::LeaseTimeToLive(1));

    // Nothing is committed for 20 s. The clock by which leases expire stops, and the next leader resumes it.
    // `Scenario` has only one clock, so the test rewinds it, and then shifts the new term's commit times by 20 s.
    let outage_start = scenario.now;
    scenario.advance_ms(20_000);
    let outage_end = scenario.now;
    scenario.now = outage_start;
    scenario.elect();
    scenario.log.last_mut().expect("the new term's entry").committed_at = Some(outage_end);
    scenario.tick_leases(2000);
    for entry in scenario.log.iter_mut().filter(|entry| entry.term == 2).skip(1) {
        entry.committed_at = entry.committed_at.map(|time| time + (outage_end - outage_start));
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
