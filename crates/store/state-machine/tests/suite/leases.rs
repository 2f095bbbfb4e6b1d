//! Tests leases on the state machine. They expire by *lease time*, a replicated clock that the leader advances by
//! stamping log entries. A deposed leader can neither advance lease time nor expire a lease.

use kv_types::{Command, EventKind, LeaseId, LeaseStamp, PutRequest, RangeRequest, Response};

use crate::rig::{NO_LEASE, TestStore, first_result};

/// The most leases that `due_leases` may return. No test grants this many.
const LIMIT: usize = 9;

fn put_with_lease(key: &'static str, lease: LeaseId) -> Command {
    Command::Put(PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() })
}

struct Lease {
    id: LeaseId,
    ttl_s: i64,
}

/// Returns a store at term 1 and lease time 0 that has one lease, with `keys` attached.
fn store_with(Lease { id, ttl_s }: Lease, keys: &[&'static str]) -> TestStore {
    let mut store = TestStore::new();
    store.run(Command::LeaseGrant { id, ttl: ttl_s }).unwrap();
    for key in keys {
        store.run(put_with_lease(key, id)).unwrap();
    }
    store
}

fn key_count(store: &TestStore) -> i64 {
    store.core.range(&RangeRequest::prefix("")).unwrap().count
}

#[test]
fn a_revoke_deletes_the_keys_in_order_in_one_revision() {
    let mut store = store_with(Lease { id: 777, ttl_s: 60 }, &["c", "a", "b"]);
    let batch = store.batch(vec![Command::LeaseRevoke { id: 777 }]);
    let applied = store.apply(batch);
    assert_eq!(applied.written.len(), 1);
    let events = applied.written[0].events();
    assert_eq!(events.revision, 5); // The store starts at revision 1, and each put adds one.
    let keys: Vec<_> = events.events.iter().map(|event| (event.kind, &event.kv.key[..])).collect();
    assert_eq!(keys, [(EventKind::Delete, &b"a"[..]), (EventKind::Delete, b"b"), (EventKind::Delete, b"c")]);
    assert_eq!(key_count(&store), 0);
    assert_eq!(store.core.lease(777), None);
}

#[test]
fn a_put_without_a_lease_detaches_the_key_from_its_lease() {
    let mut store = store_with(Lease { id: 777, ttl_s: 60 }, &["lk"]);
    store.run(put_with_lease("lk", NO_LEASE)).unwrap();
    assert!(store.core.lease(777).unwrap().keys.is_empty());
    store.run(Command::LeaseRevoke { id: 777 }).unwrap();
    assert_eq!(key_count(&store), 1);
}

#[test]
fn ignore_lease_keeps_the_lease_and_a_put_can_replace_it() {
    let mut store = store_with(Lease { id: 777, ttl_s: 60 }, &["lk"]);
    let keep = PutRequest { key: "lk".into(), ignore_lease: true, ..PutRequest::default() };
    store.run(Command::Put(keep)).unwrap();
    assert_eq!(store.core.lease(777).unwrap().keys, ["lk"]);
    store.run(Command::LeaseGrant { id: 778, ttl: 60 }).unwrap();
    store.run(put_with_lease("lk", 778)).unwrap();
    store.run(Command::LeaseRevoke { id: 777 }).unwrap();
    assert_eq!(key_count(&store), 1);
    store.run(Command::LeaseRevoke { id: 778 }).unwrap();
    assert_eq!(key_count(&store), 0);
}

#[test]
fn lease_time_is_monotonic_and_ignores_stamps_of_other_terms() {
    let mut store = TestStore::new();
    store.set_lease_time_ms(5_000);
    store.set_lease_time_ms(3_000);
    assert_eq!(store.core.lease_time_ms(), 5_000);
    let mut batch = store.batch(vec![Command::LeaseTick]);
    batch.stamp = Some(LeaseStamp { term: 0, lease_time_ms: 9_000 }); // The entry is of term 1.
    store.apply(batch);
    assert_eq!(store.core.lease_time_ms(), 5_000);
}

#[test]
fn a_lease_lives_its_full_ttl_from_grant_and_from_each_renewal() {
    let mut store = TestStore::new();
    store.set_lease_time_ms(1_000);
    store.run(Command::LeaseGrant { id: 1, ttl: 10 }).unwrap();
    store.set_lease_time_ms(10_999);
    assert_eq!(store.core.due_leases(LIMIT), []);
    assert_eq!(store.core.lease(1).unwrap().remaining_ms, 1);
    // One batch advances lease time and renews: the renewal counts from the new time.
    let batch = store.batch_at_lease_time(vec![Command::LeaseKeepAlive { ids: vec![1] }], 12_000);
    let applied = store.apply(batch);
    assert_eq!(first_result(&applied), Ok(Response::LeaseKeepAlive { ttls: vec![10] }));
    store.set_lease_time_ms(21_999);
    assert_eq!(store.core.due_leases(LIMIT), []);
    store.set_lease_time_ms(22_000);
    assert_eq!(store.core.due_leases(LIMIT), [1]);
    assert_eq!(store.core.lease(1).unwrap().remaining_ms, 0);
}

#[test]
fn expiry_requires_an_elapsed_ttl_and_the_current_term() {
    let mut store = store_with(Lease { id: 1, ttl_s: 10 }, &["k"]);
    let expiry_from_term = |term| Command::LeaseExpire { term, ids: vec![1, 2] }; // Lease 2 does not exist.
    store.set_lease_time_ms(9_999);
    store.run(expiry_from_term(1)).unwrap();
    assert_eq!(key_count(&store), 1, "the TTL has not elapsed");
    store.set_lease_time_ms(10_000);
    store.term = 2;
    store.run(expiry_from_term(1)).unwrap();
    assert_eq!(key_count(&store), 1, "the leader that proposed it is deposed");
    // A renewal that precedes the expiry in the log keeps the lease alive.
    store.run(Command::LeaseKeepAlive { ids: vec![1] }).unwrap();
    store.run(expiry_from_term(2)).unwrap();
    assert_eq!(key_count(&store), 1, "the lease was renewed");
    store.set_lease_time_ms(20_000);
    let revision = store.outcome_of(expiry_from_term(2)).revision;
    assert_eq!(key_count(&store), 0);
    assert_eq!(revision, 3); // The put was revision 2.
    assert_eq!(store.core.lease(1), None);
    assert_eq!(store.outcome_of(expiry_from_term(2)).revision, 3, "a repeated expiry has no effect");
}

#[test]
fn leases_expire_in_deadline_order_each_in_its_own_revision() {
    let mut store = store_with(Lease { id: 1, ttl_s: 20 }, &["b"]);
    for id in [2, 3, 4] {
        store.run(Command::LeaseGrant { id, ttl: 10 }).unwrap();
    }
    store.run(put_with_lease("a", 2)).unwrap();
    store.set_lease_time_ms(20_000);
    assert_eq!(store.core.due_leases(LIMIT), [2, 3, 4, 1]);
    assert_eq!(store.core.due_leases(2), [2, 3]);
    let batch = store.batch(vec![Command::LeaseExpire { term: 1, ids: store.core.due_leases(LIMIT) }]);
    let applied = store.apply(batch);
    let revisions_and_keys: Vec<_> =
        applied.events().iter().map(|write| (write.revision, write.events[0].kv.key.clone())).collect();
    // The two puts were revisions 2 and 3. Leases 3 and 4 have no keys, so they create no revision.
    assert_eq!(revisions_and_keys, [(4, "a".into()), (5, "b".into())]);
    assert!(store.core.leases().is_empty());
}
