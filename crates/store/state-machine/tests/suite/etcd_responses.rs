//! Checks the state machine against responses recorded from etcd, and against bugs that users of similar systems reported.

use bytes::Bytes;
use kv_types::limits::{MAX_LEASE_TTL_S, MAX_REQUEST_BYTES, MAX_TXN_OPS};
use kv_types::{
    Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, EventKind, KeyRange, Op, OpReply,
    PutRequest, RangeReply, RangeRequest, Rejection, Response, SortOrder, SortTarget, Txn, TxnReply,
};
use state_machine::Core;

use crate::rig::TestStore;

/// The most events that `history` may return. No test writes this many.
const MAX_EVENTS: usize = 10;

/// Runs the checks that precede a proposal, with the default limits.
fn validate(command: &Command) -> Result<(), Rejection> {
    Core::validate_within(command, &Default::default())
}

fn put(key: &'static str, value: &'static str) -> Command {
    Command::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
}

fn delete(range: KeyRange) -> Command {
    Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false })
}

fn delete_op(range: KeyRange) -> Op {
    Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false })
}

/// The range from `key` to the end of the keyspace, which etcd writes as the end "\0".
fn from_key(key: &'static str) -> KeyRange {
    KeyRange::between(key, "\0")
}

fn txn_of(success: Vec<Op>) -> Txn {
    Txn { success, ..Txn::default() }
}

/// Returns a new store that has applied `commands`.
fn store_after(commands: impl IntoIterator<Item = Command>) -> TestStore {
    let mut store = TestStore::new();
    for command in commands {
        store.run(command).unwrap();
    }
    store
}

fn keys(reply: &RangeReply) -> Vec<&str> {
    reply.kvs.iter().map(|kv| std::str::from_utf8(&kv.key).unwrap()).collect()
}

fn compacted(compact_revision: i64) -> Rejection {
    Rejection::Compacted { compact_revision }
}

#[test]
fn an_empty_store_is_at_revision_1_and_the_first_write_at_2() {
    let mut store = TestStore::new();
    assert_eq!(store.core.revision(), 1);
    assert_eq!(store.outcome_of(put("a", "")).revision, 2);
    let reply = store.core.range(&RangeRequest::get("a")).unwrap();
    let kv = &reply.kvs[0];
    assert_eq!(kv.create_revision, 2);
    assert_eq!(kv.mod_revision, 2);
    assert_eq!(kv.version, 1);
}

#[test]
fn an_empty_key_is_rejected_everywhere() {
    let mut store = TestStore::new();
    let txn = |op: Op| Command::Txn(txn_of(vec![op]));
    let empty = RangeRequest::get("");
    for command in [
        put("", "v"),
        delete(KeyRange::one("")),
        txn(Op::put("", "v")),
        txn(Op::delete("")),
        txn(Op::Range(empty.clone())),
        Command::Txn(Txn { compare: vec![Compare::absent("")], ..Txn::default() }),
    ] {
        assert_eq!(validate(&command), Err(Rejection::EmptyKey));
        assert_eq!(store.run(command), Err(Rejection::EmptyKey));
    }
    assert_eq!(store.core.range(&empty), Err(Rejection::EmptyKey));
    assert_eq!(store.core.revision(), 1);
}

#[test]
fn future_and_compacted_revisions_are_rejected() {
    let mut store = store_after([put("a", "1"), put("a", "2"), put("a", "3"), Command::Compact(3)]);
    let get_at = |revision| RangeRequest { revision, ..RangeRequest::get("a") };
    assert_eq!(store.core.range(&get_at(1_000_000_000)), Err(Rejection::FutureRevision));
    assert_eq!(store.core.range(&get_at(2)), Err(compacted(3)));
    assert_eq!(store.core.range(&get_at(3)).unwrap().kvs[0].value, "2");
    assert_eq!(store.core.range(&get_at(-5)).unwrap().kvs[0].value, "3"); // A negative revision reads the newest.
    assert_eq!(store.run(Command::Compact(1_000_000_000)), Err(Rejection::FutureRevision));
    for revision in [3, 2, 0, -1] {
        assert_eq!(store.run(Command::Compact(revision)), Err(compacted(3)));
    }
    assert_eq!(store.core.history(2, MAX_EVENTS), Err(compacted(3)));
}

/// This copies a quirk of etcd. Outside a transaction, a negative revision reads the newest state instead.
#[test]
fn a_transaction_rejects_a_negative_revision_as_compacted() {
    let mut store = store_after([put("a", "1")]);
    let read = |revision| txn_of(vec![Op::Range(RangeRequest { revision, ..RangeRequest::get("a") })]);
    let read_and_put = |revision| txn_of([read(revision).success, vec![Op::put("b", "1")]].concat());
    assert!(
        store.core.read_txn(&read(-1)).is_ok(),
        "before the first compaction, only revisions below -1 count as compacted"
    );
    for txn in [read(-2), read_and_put(-2)] {
        assert_eq!(store.run(Command::Txn(txn)), Err(compacted(0)));
    }
    store.run(Command::Compact(2)).unwrap();
    assert_eq!(store.core.read_txn(&read(-1)), Err(compacted(2)));
    assert_eq!(store.run(Command::Txn(read_and_put(-1))), Err(compacted(2)));
}

#[test]
fn ignore_value_and_ignore_lease_require_an_existing_key_and_an_empty_field() {
    let ignore_value = PutRequest { key: "a".into(), ignore_value: true, ..PutRequest::default() };
    let ignore_lease =
        PutRequest { key: "a".into(), value: "w".into(), ignore_lease: true, ..PutRequest::default() };
    let mut store = TestStore::new();
    for request in [&ignore_value, &ignore_lease] {
        assert_eq!(store.run(Command::Put(request.clone())), Err(Rejection::KeyNotFound));
        let txn = txn_of(vec![Op::put("b", "1"), Op::Put(request.clone())]);
        assert_eq!(store.run(Command::Txn(txn)), Err(Rejection::KeyNotFound));
    }
    // If both the key and the lease are missing, the lease is checked first.
    let both_missing = PutRequest { lease: 5, ..ignore_value.clone() };
    assert_eq!(store.run(Command::Put(both_missing.clone())), Err(Rejection::LeaseNotFound));
    assert_eq!(store.run(Command::Txn(txn_of(vec![Op::Put(both_missing)]))), Err(Rejection::LeaseNotFound));
    assert_eq!(store.core.revision(), 1, "a rejected transaction writes nothing");
    let with_value = PutRequest { value: "x".into(), ..ignore_value.clone() };
    assert_eq!(validate(&Command::Put(with_value.clone())), Err(Rejection::ValueProvided));
    assert_eq!(store.run(Command::Put(with_value)), Err(Rejection::ValueProvided));
    let with_lease = PutRequest { lease: 5, ..ignore_lease.clone() };
    assert_eq!(store.run(Command::Put(with_lease)), Err(Rejection::LeaseProvided));

    store.run(put("a", "v")).unwrap();
    store.run(Command::Put(ignore_value)).unwrap();
    assert_eq!(store.core.range(&RangeRequest::get("a")).unwrap().kvs[0].value, "v");
    assert_eq!(store.core.range(&RangeRequest::get("a")).unwrap().kvs[0].version, 2);
}

#[test]
fn validation_rejects_oversized_requests() {
    let gets = |count| vec![Op::get("a"); count];
    let too_many_ops = txn_of(gets(MAX_TXN_OPS + 1));
    let compare = vec![Compare::absent("a"); MAX_TXN_OPS + 1];
    let too_many_compares = Txn { compare, failure: gets(MAX_TXN_OPS), ..Txn::default() };
    for txn in [too_many_ops, too_many_compares] {
        assert_eq!(validate(&Command::Txn(txn.clone())), Err(Rejection::TooManyOps));
        assert_eq!(Core::new().read_txn(&txn), Err(Rejection::TooManyOps));
    }
    assert_eq!(validate(&Command::Txn(txn_of(gets(MAX_TXN_OPS)))), Ok(()));
    let value = Bytes::from(vec![7; MAX_REQUEST_BYTES]);
    let large = PutRequest { key: "k".into(), value: value.clone(), ..PutRequest::default() };
    assert_eq!(validate(&Command::Put(large)), Err(Rejection::RequestTooLarge));
    let half = Op::put("k", value.slice(..MAX_REQUEST_BYTES / 2));
    let other = Op::put("l", value.slice(..MAX_REQUEST_BYTES / 2));
    assert_eq!(validate(&Command::Txn(txn_of(vec![half, other]))), Err(Rejection::RequestTooLarge));
}

#[test]
fn a_transaction_that_writes_a_key_twice_is_rejected() {
    let mut store = store_after([put("cfg/a", "1"), put("cfg/b", "1")]);
    for branch in [
        vec![Op::put("k", "1"), Op::put("k", "2")],
        vec![delete_op(KeyRange::between("a", "c")), Op::put("b", "1")],
        vec![Op::put("b", "1"), delete_op(KeyRange::between("a", "c"))],
        vec![delete_op(from_key("cfg/")), Op::put("cfg/a", "2")],
        vec![delete_op(from_key("a")), Op::put("a", "2")],
        vec![delete_op(KeyRange::one("a")), Op::put("a", "2")],
        vec![delete_op(KeyRange::prefix("")), Op::put("z", "2")],
        // An overlap with a nested transaction is also detected.
        vec![Op::Txn(txn_of(vec![delete_op(from_key("cfg/"))])), Op::put("cfg/a", "2")],
        vec![Op::put("cfg/a", "2"), Op::Txn(txn_of(vec![delete_op(from_key("cfg/"))]))],
    ] {
        let as_failure_branch = Txn { failure: branch.clone(), ..Txn::default() };
        for txn in [txn_of(branch), as_failure_branch] {
            assert_eq!(validate(&Command::Txn(txn.clone())), Err(Rejection::DuplicateKey), "{txn:?}");
            assert_eq!(store.run(Command::Txn(txn)), Err(Rejection::DuplicateKey));
        }
    }
    assert_eq!(store.core.revision(), 3, "only the two initial puts were written");
    // The end "\0\x01" has no special meaning. It sorts before "a", so this range is empty.
    let empty = txn_of(vec![delete_op(KeyRange::between("a", "\0\x01")), Op::put("b", "2")]);
    assert!(store.run(Command::Txn(empty)).is_ok());
    // The same key in both branches is fine.
    let both = Txn { compare: vec![], success: vec![Op::put("k", "1")], failure: vec![Op::put("k", "2")] };
    assert!(store.run(Command::Txn(both)).is_ok());
}

#[test]
fn the_same_key_deleted_twice_is_accepted_and_counts_once() {
    let mut store = store_after([put("a", "1")]);
    let reply = store.run(Command::Txn(txn_of(vec![Op::delete("a"), Op::delete("a")]))).unwrap();
    let Response::Txn(TxnReply { replies, .. }) = reply else { panic!("{reply:?}") };
    let deleted = replies.iter().map(|reply| match reply {
        OpReply::DeleteRange(reply) => reply.deleted,
        other => panic!("{other:?}"),
    });
    assert_eq!(deleted.collect::<Vec<_>>(), [1, 0]);
}

#[test]
fn a_command_that_changes_no_key_keeps_the_revision() {
    let mut store = store_after([put("a", "1"), Command::LeaseGrant { id: 5, ttl: 10 }]);
    let failing =
        Txn { compare: vec![Compare::absent("a")], success: vec![Op::put("b", "")], failure: vec![] };
    for command in [
        Command::Txn(txn_of(vec![Op::get("a")])),
        Command::Txn(failing),
        delete(KeyRange::one("nothing")),
        delete(KeyRange::between("x", "b")),
        Command::LeaseRevoke { id: 5 },
        Command::LeaseTick,
        Command::Compact(2),
    ] {
        let outcome = store.outcome_of(command.clone());
        assert!(outcome.result.is_ok(), "{command:?}");
        assert_eq!(outcome.revision, 2, "{command:?}");
    }
}

#[test]
fn every_value_compare_on_a_missing_key_is_false() {
    let core = Core::new();
    let holds = |result, target| {
        let compare = vec![Compare { range: KeyRange::one("none"), result, target }];
        core.read_txn(&Txn { compare, ..Txn::default() }).unwrap().succeeded
    };
    use CompareResult::{Equal, Greater, Less, NotEqual};
    for target in [
        CompareTarget::Version(0),
        CompareTarget::CreateRevision(0),
        CompareTarget::ModRevision(0),
        CompareTarget::Lease(0),
    ] {
        assert!(holds(Equal, target.clone()));
        assert!(!holds(NotEqual, target));
    }
    for result in [Equal, NotEqual, Greater, Less] {
        assert!(!holds(result, CompareTarget::Value(Bytes::new())));
        assert!(!holds(result, CompareTarget::Value("x".into())));
    }
}

#[test]
fn a_range_compare_must_hold_for_every_key_and_treats_an_empty_range_as_a_missing_key() {
    let store = store_after([put("p/a", "1"), put("p/b", "1"), put("p/c", "2")]);
    let succeeded =
        |compare| store.core.read_txn(&Txn { compare: vec![compare], ..Txn::default() }).unwrap().succeeded;
    let values_are_1_before = |end: &'static str| Compare {
        range: KeyRange::between("p/a", end),
        result: CompareResult::Equal,
        target: CompareTarget::Value("1".into()),
    };
    assert!(succeeded(values_are_1_before("p/c")));
    assert!(!succeeded(values_are_1_before("p/d")));
    assert!(!succeeded(Compare::empty_prefix("p/")));
    assert!(succeeded(Compare::empty_prefix("q/")));
}

#[test]
fn later_operations_see_earlier_writes_under_one_revision() {
    let mut store = store_after([put("a", "1"), put("b", "1")]);
    // Revision 3 is the state before the transaction.
    let old = Op::Range(RangeRequest { revision: 3, ..RangeRequest::prefix("") });
    let branch = vec![Op::put("c", "1"), Op::delete("a"), Op::Range(RangeRequest::prefix("")), old];
    let outcome = store.outcome_of(Command::Txn(txn_of(branch)));
    assert_eq!(outcome.revision, 4);
    let Ok(Response::Txn(reply)) = outcome.result else { panic!("{outcome:?}") };
    let [_, _, OpReply::Range(current), OpReply::Range(before)] = &reply.replies[..] else {
        panic!("{reply:?}")
    };
    assert_eq!(keys(current), ["b", "c"]);
    assert_eq!(current.count, 2);
    assert_eq!(keys(before), ["a", "b"]);
    assert_eq!(before.count, 2);
    let history = store.core.history(4, MAX_EVENTS).unwrap();
    let kinds: Vec<_> = history[0].events.iter().map(|event| (event.kind, &event.kv.key[..])).collect();
    assert_eq!(kinds, [(EventKind::Put, &b"c"[..]), (EventKind::Delete, &b"a"[..])]);
    assert_eq!(history[0].events[1].kv.version, 0); // A tombstone has version 0.
}

#[test]
fn a_read_rejects_a_transaction_that_could_write() {
    let txn = Txn { failure: vec![Op::put("a", "1")], ..Txn::default() };
    assert_eq!(Core::new().read_txn(&txn), Err(Rejection::NotReadOnly));
}

#[test]
fn a_watch_at_the_compact_revision_gets_its_delete() {
    let mut store = store_after([put("k1", "v2"), put("k1", "v3"), put("k1", "v4")]);
    store.run(delete(KeyRange::one("k1"))).unwrap(); // Revision 5.
    store.run(put("k1", "v6")).unwrap();
    store.run(Command::Compact(5)).unwrap();
    for restarted in [false, true] {
        let history = store.core.history(5, MAX_EVENTS).unwrap(); // What a watch from revision 5 reads.
        let seen: Vec<_> = history.iter().map(|written| (written.revision, written.events[0].kind)).collect();
        assert_eq!(seen, [(5, EventKind::Delete), (6, EventKind::Put)], "restarted: {restarted}");
        assert_eq!(history[0].events[0].prev, None, "the previous version is compacted");
        assert!(store.core.sweep(1000)); // Frees the compacted versions.
        let records = store.core.freeze().step(usize::MAX); // A restart: export the state, then import it.
        store.core = Core::import(records.into_iter()).unwrap();
    }
}

#[test]
fn the_revision_never_decreases() {
    let mut store = store_after([put("foo", "bar")]);
    store.run(delete(KeyRange::one("foo"))).unwrap();
    store.run(Command::Compact(3)).unwrap();
    store.core.sweep(1000); // Frees the compacted versions, so that no trace of the key is left.
    let records = store.core.freeze().step(usize::MAX); // A restart: export the state, then import it.
    store.core = Core::import(records.into_iter()).unwrap();
    assert_eq!(store.core.range(&RangeRequest::get("foo")).unwrap().count, 0);
    assert_eq!(store.core.revision(), 3);
    assert_eq!(store.outcome_of(put("foo", "new")).revision, 4);
}

#[test]
fn a_range_at_a_compacted_revision_fails_the_whole_transaction() {
    let mut store = store_after((0..10).map(|_| put("k", "v"))); // Revisions 2 to 11.
    store.run(Command::Compact(8)).unwrap();
    let old = Op::Range(RangeRequest { revision: 3, ..RangeRequest::get("k") });
    let outcome = store.outcome_of(Command::Txn(txn_of(vec![Op::put("q", "1"), old])));
    assert_eq!(outcome.result, Err(compacted(8)));
    assert_eq!(outcome.revision, 11);
    assert_eq!(store.core.range(&RangeRequest::get("q")).unwrap().count, 0);
    // Revision 12 is the one that the transaction's own put would create.
    let future_read = Op::Range(RangeRequest { revision: 12, ..RangeRequest::get("k") });
    let outcome = store.outcome_of(Command::Txn(txn_of(vec![Op::put("q", "1"), future_read])));
    assert_eq!(outcome.result, Err(Rejection::FutureRevision));
}

#[test]
fn count_covers_the_whole_range() {
    let store = store_after(["key1", "key2", "key3", "key4", "key5"].map(|key| put(key, "v")));
    let between = RangeRequest { range: KeyRange::between("key1", "key5"), limit: 2, ..Default::default() };
    let reply = store.core.range(&between).unwrap();
    assert_eq!(reply.count, 4);
    assert!(reply.more);
    assert_eq!(keys(&reply), ["key1", "key2"]);
    // Only `key5`, which was written at revision 6, passes the filter.
    let newest =
        RangeRequest { range: KeyRange::between("key", "kez"), min_mod_revision: 6, ..Default::default() };
    let reply = store.core.range(&newest).unwrap();
    assert_eq!(reply.count, 5, "the count ignores the revision filter");
    assert!(!reply.more);
    assert_eq!(keys(&reply), ["key5"]);
    let count_only_request = RangeRequest { count_only: true, limit: 1, min_mod_revision: 0, ..newest };
    let reply = store.core.range(&count_only_request).unwrap();
    assert_eq!(reply.count, 5);
    assert!(!reply.more && reply.kvs.is_empty());
}

#[test]
fn sorting_comes_before_the_limit() {
    let store = store_after([put("a", "z"), put("b", "y"), put("c", "x"), put("a", "zz")]);
    let first_of = |sort_target, sort_order, keys_only| {
        let request =
            RangeRequest { sort_target, sort_order, keys_only, limit: 1, ..RangeRequest::prefix("") };
        let reply = store.core.range(&request).unwrap();
        assert!(reply.more);
        let kv = &reply.kvs[0];
        (kv.key.clone(), kv.value.clone())
    };
    let first_by = |target, order| first_of(target, order, false);
    let first_key_only_by = |target, order| first_of(target, order, true);
    let pair = |key: &'static str, value: &'static str| (Bytes::from(key), Bytes::from(value));
    use SortOrder::{Ascend, Descend};
    assert_eq!(first_by(SortTarget::Key, Descend), pair("c", "x"));
    assert_eq!(first_by(SortTarget::Create, Ascend), pair("a", "zz"));
    assert_eq!(first_by(SortTarget::Create, Descend), pair("c", "x"));
    assert_eq!(first_by(SortTarget::Mod, Descend), pair("a", "zz"));
    assert_eq!(first_by(SortTarget::Version, Descend), pair("a", "zz"));
    assert_eq!(first_key_only_by(SortTarget::Value, Ascend), pair("c", ""), "keys_only still sorts by value");
    // As in etcd, only the first `limit` + 1 keys are sorted if no order is given.
    assert_eq!(first_by(SortTarget::Value, SortOrder::None), pair("b", "y"));
}

#[test]
fn keys_only_keeps_revisions_and_lease() {
    let mut store = store_after([Command::LeaseGrant { id: 7, ttl: 60 }]);
    let request = PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..PutRequest::default() };
    store.run(Command::Put(request)).unwrap();
    let reply = store.core.range(&RangeRequest { keys_only: true, ..RangeRequest::get("k") }).unwrap();
    let kv = &reply.kvs[0];
    assert_eq!(kv.lease, 7);
    assert_eq!(kv.version, 1);
    assert_eq!(kv.mod_revision, 2);
    assert!(kv.value.is_empty());
    assert_eq!(store.core.range(&RangeRequest::get("k")).unwrap().kvs[0].value, "v", "the value is kept");
}

#[test]
fn a_recreated_key_has_version_1_and_a_new_create_revision() {
    let mut store = store_after([put("k", "1"), put("k", "2"), delete(KeyRange::one("k")), put("k", "3")]);
    let kv = store.core.range(&RangeRequest::get("k")).unwrap().kvs[0].clone();
    assert_eq!(kv.create_revision, 5);
    assert_eq!(kv.version, 1);
    let prev = PutRequest { key: "k".into(), prev_kv: true, ..PutRequest::default() };
    let Ok(Response::Put(reply)) = store.run(Command::Put(prev)) else { panic!() };
    assert_eq!(reply.prev_kv, Some(kv));
}

#[test]
fn lease_responses_match_etcd() {
    let mut store = TestStore::new();
    let grant = |id, ttl| Command::LeaseGrant { id, ttl }; // A TTL is raised to at least 2 s.
    assert_eq!(store.run(grant(1, 0)), Ok(Response::LeaseGrant { id: 1, ttl: 2 }));
    assert_eq!(store.run(grant(2, -5)), Ok(Response::LeaseGrant { id: 2, ttl: 2 }));
    assert_eq!(store.run(grant(-3, 10)), Ok(Response::LeaseGrant { id: -3, ttl: 10 }));
    assert_eq!(store.run(grant(4, MAX_LEASE_TTL_S + 1)), Err(Rejection::LeaseTtlTooLarge));
    assert_eq!(
        store.run(grant(4, MAX_LEASE_TTL_S)),
        Ok(Response::LeaseGrant { id: 4, ttl: MAX_LEASE_TTL_S })
    );
    assert_eq!(store.run(grant(1, 10)), Err(Rejection::LeaseExists));
    assert_eq!(store.run(Command::LeaseRevoke { id: 99 }), Err(Rejection::LeaseNotFound));
    let request = PutRequest { key: "k".into(), lease: 99, ..PutRequest::default() };
    assert_eq!(store.run(Command::Put(request)), Err(Rejection::LeaseNotFound));
    let ttls = vec![0, 10]; // 0 means that the lease does not exist.
    assert_eq!(
        store.run(Command::LeaseKeepAlive { ids: vec![99, -3] }),
        Ok(Response::LeaseKeepAlive { ttls })
    );
    assert_eq!(store.core.lease(99), None);
}

/// Kubernetes reads every page of a list at the first page's revision. While that revision is the newest, a page must
/// not visit all remaining keys.
#[test]
fn a_limit_reduces_the_keys_visited_only_if_the_scan_can_stop_early() {
    let mut store = TestStore::new();
    for key in ["a", "b", "c", "d", "e"] {
        store.run(put(key, "")).unwrap();
    }
    let snapshot = store.core.snapshot();
    let page = || RangeRequest { range: from_key("a"), limit: 1, ..RangeRequest::default() };
    let expected_visits = [
        (page(), 2), // One key beyond the limit shows whether there are more.
        (RangeRequest { revision: snapshot.revision(), ..page() }, 2),
        (RangeRequest { count_only: true, ..page() }, 0),
        // The scan cannot stop early without a limit, at an older revision, with a filter, or when sorting by value.
        (RangeRequest { limit: 0, ..page() }, 5),
        (RangeRequest { revision: snapshot.revision() - 1, ..page() }, 5),
        (RangeRequest { min_mod_revision: 99, ..page() }, 5),
        (RangeRequest { sort_target: SortTarget::Value, sort_order: SortOrder::Ascend, ..page() }, 5),
    ];
    for (request, keys_visited) in expected_visits {
        assert_eq!(snapshot.keys_to_visit(&request), keys_visited, "{request:?}");
    }
}
