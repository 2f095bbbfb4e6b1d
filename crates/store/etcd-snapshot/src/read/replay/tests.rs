//! Tests which requests in etcd's WAL count as a change that the database does not yet contain.

use super::request::{Grant, Number};
use super::*;

/// Replays `requests` and returns the index of the first one that would change the database. The database is at
/// revision 5 and compacted at 3. It has `k=v` under lease 1, the empty lease 2 and the user root.
fn first_change(requests: &[Request]) -> Option<u64> {
    let encoded =
        requests.iter().map(|request| Logged { request: Some(request.clone()) }.encode_to_vec().into());
    let mut replay = Replay::new((0..).zip(encoded).collect());
    [1, 2].into_iter().for_each(|id| replay.lease(Lease { id, ttl_s: 60, remaining_s: 0 }));
    replay.user(User { name: "root".into(), password: None, roles: vec!["root".into()] });
    for (key, version, mod_revision) in [("gone", 1, 3), ("gone", 0, 4), ("k", 1, 5)] {
        let kv = KeyValue {
            key: key.into(),
            value: "v".into(),
            create_revision: 5,
            mod_revision,
            version,
            lease: 1,
        };
        replay.version(KeyVersion { kv, sub: 0 });
    }
    replay.first_change(&Header { revision: 5, compact_revision: 3, ..Header::default() })
}

fn put(lease: i64) -> Put {
    Put { key: "k".into(), lease, ..Put::default() }
}

fn delete(key: &'static str, end: &'static str) -> Request {
    Request::Delete(Delete { key: key.into(), range_end: end.into() })
}

fn grant(id: i64, ttl_s: i64) -> Request {
    Request::Grant(Grant { id, ttl_s })
}

fn revoke(value: i64) -> Request {
    Request::Revoke(Number { value })
}

/// Returns a transaction that, if `compare` holds, puts `k` once under each of the leases.
fn put_if(compare: Compare, leases: &[i64]) -> Txn {
    let success = leases.iter().map(|lease| Op { put: Some(put(*lease)), ..Op::default() }).collect();
    Txn { compares: vec![compare], success, failure: vec![Op::default()] }
}

#[test]
fn only_a_request_that_the_database_does_not_reflect_is_a_change() {
    let absent = |key: &'static str| Compare { key: key.into(), target: 1, ..Compare::default() };
    let equals =
        |value: &'static str| Compare { target: Target::Value.into(), value: value.into(), ..absent("k") };
    let nested = |txn| Txn { success: vec![Op { txn: Some(txn), ..Op::default() }], ..Txn::default() };
    let txn = Request::Txn;
    let compact = |value| Request::Compact(Number { value });
    let add_user = |name: &str| Request::AddUser(Name { name: name.into() });
    let reflected = [
        vec![Request::Put(put(9)), delete("gone", ""), delete("a", "k"), compact(3), compact(6)],
        vec![grant(2, 60), grant(7, 5), revoke(7), Request::Put(put(7)), revoke(8)],
        vec![txn(put_if(absent("k"), &[0])), txn(put_if(absent("gone"), &[0, 9]))],
        vec![txn(nested(put_if(equals("w"), &[0]))), add_user("root"), Request::DisableAuth(())],
    ];
    for (case, requests) in reflected.iter().enumerate() {
        assert_eq!(first_change(requests), None, "case {case}");
    }
    // In each of these cases, the last request is the first change.
    let not_reflected = [
        vec![Request::Put(put(0))],
        vec![grant(7, 5), Request::Put(put(7))],
        vec![delete("a", "\0")],
        vec![compact(4)],
        vec![grant(7, 5)],
        vec![revoke(2)],
        vec![revoke(1)],
        vec![revoke(2), grant(2, 5)],
        vec![txn(put_if(absent("gone"), &[0]))],
        vec![txn(nested(put_if(equals("v"), &[2])))],
        vec![add_user("app")],
        vec![Request::EnableAuth(())],
    ];
    for (case, requests) in not_reflected.iter().enumerate() {
        assert_eq!(first_change(requests), Some(requests.len() as u64 - 1), "case {case}");
    }
}

#[test]
fn an_unknown_or_malformed_request_is_a_change() {
    for data in [&b"\xfa\x44\x00"[..], b"\x22\x05"] {
        assert_eq!(Replay::new(vec![(4, Bytes::from(data))]).first_change(&Header::default()), Some(4));
    }
}
