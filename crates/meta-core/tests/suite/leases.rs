//! Tests leases on the state machine. They expire by *lease time*, a replicated clock that the leader advances by
//! stamping log entries. A deposed leader can neither advance lease time nor expire a lease.

use meta_types::{Command, EventKind, LeaseId, LeaseStamp, PutRequest, RangeRequest, Response};

use crate::rig::Rig;

/// The most leases that `due_leases` may return. No test grants this many.
const LIMIT: usize = 9;

fn put(key: &'static str, lease: LeaseId) -> Command {
    Command::Put(PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() })
}

fn with_lease(id: LeaseId, ttl: i64, keys: &[&'static str]) -> Rig {
    let mut rig = Rig::new();
    rig.run(Command::LeaseGrant { id, ttl }).unwrap();
    for key in keys {
        rig.run(put(key, id)).unwrap();
    }
    rig
}

fn key_count(rig: &Rig) -> i64 {
    rig.core.range(&RangeRequest::prefix("")).unwrap().count
}

#[test]
fn a_revoke_deletes_the_keys_in_order_in_one_revision() {
    let mut rig = with_lease(777, 60, &["c", "a", "b"]);
    let batch = rig.batch(vec![Command::LeaseRevoke { id: 777 }], None);
    let applied = rig.apply(batch);
    assert_eq!(applied.written.len(), 1);
    let events = applied.written[0].events();
    assert_eq!(events.revision, 5); // The store starts at revision 1, and each put adds one.
    let keys: Vec<_> = events.events.iter().map(|event| (event.kind, &event.kv.key[..])).collect();
    assert_eq!(keys, [(EventKind::Delete, &b"a"[..]), (EventKind::Delete, b"b"), (EventKind::Delete, b"c")]);
    assert_eq!((key_count(&rig), rig.core.lease(777)), (0, None));
}

#[test]
fn a_put_without_a_lease_detaches_the_key_from_its_lease() {
    let mut rig = with_lease(777, 60, &["lk"]);
    rig.run(put("lk", 0)).unwrap();
    assert!(rig.core.lease(777).unwrap().keys.is_empty());
    rig.run(Command::LeaseRevoke { id: 777 }).unwrap();
    assert_eq!(key_count(&rig), 1);
}

#[test]
fn ignore_lease_keeps_the_lease_and_a_put_can_replace_it() {
    let mut rig = with_lease(777, 60, &["lk"]);
    let keep = PutRequest { key: "lk".into(), ignore_lease: true, ..PutRequest::default() };
    rig.run(Command::Put(keep)).unwrap();
    assert_eq!(rig.core.lease(777).unwrap().keys, ["lk"]);
    rig.run(Command::LeaseGrant { id: 778, ttl: 60 }).unwrap();
    rig.run(put("lk", 778)).unwrap();
    rig.run(Command::LeaseRevoke { id: 777 }).unwrap();
    assert_eq!(key_count(&rig), 1);
    rig.run(Command::LeaseRevoke { id: 778 }).unwrap();
    assert_eq!(key_count(&rig), 0);
}

#[test]
fn lease_time_is_monotonic_and_ignores_stamps_of_other_terms() {
    let mut rig = Rig::new();
    rig.set_lease_time(5_000);
    rig.set_lease_time(3_000);
    assert_eq!(rig.core.lease_time_ms(), 5_000);
    let mut batch = rig.batch(vec![Command::LeaseTick], None);
    batch.stamp = Some(LeaseStamp { term: 0, lease_time_ms: 9_000 }); // The entry is of term 1.
    rig.apply(batch);
    assert_eq!(rig.core.lease_time_ms(), 5_000);
}

#[test]
fn a_lease_lives_its_full_ttl_from_grant_and_from_each_renewal() {
    let mut rig = Rig::new();
    rig.set_lease_time(1_000);
    rig.run(Command::LeaseGrant { id: 1, ttl: 10 }).unwrap();
    rig.set_lease_time(10_999);
    assert_eq!(rig.core.due_leases(LIMIT), []);
    assert_eq!(rig.core.lease(1).unwrap().remaining_ms, 1);
    // One batch advances lease time and renews: the renewal counts from the new time.
    let batch = rig.batch(vec![Command::LeaseKeepAlive { ids: vec![1] }], Some(12_000));
    let applied = rig.apply(batch);
    assert_eq!(applied.outcomes[0].1.result, Ok(Response::LeaseKeepAlive { ttls: vec![10] }));
    rig.set_lease_time(21_999);
    assert_eq!(rig.core.due_leases(LIMIT), []);
    rig.set_lease_time(22_000);
    assert_eq!(rig.core.due_leases(LIMIT), [1]);
    assert_eq!(rig.core.lease(1).unwrap().remaining_ms, 0);
}

#[test]
fn expiry_requires_an_elapsed_ttl_and_the_current_term() {
    let mut rig = with_lease(1, 10, &["k"]);
    let expire = |term| Command::LeaseExpire { term, ids: vec![1, 2] }; // Lease 2 does not exist.
    rig.set_lease_time(9_999);
    rig.run(expire(1)).unwrap();
    assert_eq!(key_count(&rig), 1, "the TTL has not elapsed");
    rig.set_lease_time(10_000);
    rig.term = 2;
    rig.run(expire(1)).unwrap();
    assert_eq!(key_count(&rig), 1, "the leader that proposed it is deposed");
    // A renewal that precedes the expiry in the log keeps the lease alive.
    rig.run(Command::LeaseKeepAlive { ids: vec![1] }).unwrap();
    rig.run(expire(2)).unwrap();
    assert_eq!(key_count(&rig), 1, "the lease was renewed");
    rig.set_lease_time(20_000);
    let revision = rig.outcome(expire(2)).revision;
    assert_eq!((key_count(&rig), revision), (0, 3));
    assert_eq!(rig.core.lease(1), None);
    assert_eq!(rig.outcome(expire(2)).revision, 3, "a repeated expiry has no effect");
}

#[test]
fn leases_expire_in_deadline_order_each_in_its_own_revision() {
    let mut rig = with_lease(1, 20, &["b"]);
    for id in [2, 3, 4] {
        rig.run(Command::LeaseGrant { id, ttl: 10 }).unwrap();
    }
    rig.run(put("a", 2)).unwrap();
    rig.set_lease_time(20_000);
    assert_eq!(rig.core.due_leases(LIMIT), [2, 3, 4, 1]);
    assert_eq!(rig.core.due_leases(2), [2, 3]);
    let batch = rig.batch(vec![Command::LeaseExpire { term: 1, ids: rig.core.due_leases(LIMIT) }], None);
    let applied = rig.apply(batch);
    let keys: Vec<_> =
        applied.events().iter().map(|write| (write.revision, write.events[0].kv.key.clone())).collect();
    assert_eq!(keys, [(4, "a".into()), (5, "b".into())]);
    assert!(rig.core.leases().is_empty());
}
