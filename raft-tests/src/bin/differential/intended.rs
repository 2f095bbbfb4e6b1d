//! Decides whether the responses of etcd 3.7.3 and Metastore to one call differ only as intended. Each entry of
//! `INTENDED` describes Metastore's behaviour first. `docs/reference/etcd-compat.md` documents them for users.

use etcd_api::pb::etcdserverpb as pb;
use pb::response_op::Response;
use tonic::Code;

use crate::server::{Call, CallResult, Reply};
use crate::watching::Delivery;

/// Rewrites etcd's response (the second argument) to remove one intended difference from Metastore's (the third).
type Normalize = fn(&Call, &mut CallResult, &CallResult);

const INTENDED: &[(&str, Normalize)] = &[
    ("a keys-only range includes leases; etcd omits them unless it sorts by value", keys_only_leases),
    ("HashKV hashes other bytes than etcd, and reports the current compact revision", hash_value),
    ("HashKV rejects a compacted revision; etcd caches the hashes of its last compactions", compacted_hash),
    ("an event stores its prev_kv; etcd reads it later, and may lose it to a compaction", prev_kvs),
    ("a compacted watch gets the current compact revision; etcd may send a later one", compacted_watch),
    ("an invalid comparison is rejected; etcd treats it as true or compares with 0", invalid_compare),
    ("a second passed between the two responses", remaining_ttl),
];

/// Lists the intended differences between two responses. Returns `None` if the responses also differ in another way.
pub(crate) fn explain(call: &Call, etcd: &CallResult, ours: &CallResult) -> Option<Vec<&'static str>> {
    if etcd == ours {
        return Some(Vec::new());
    }
    let mut normalized = etcd.clone();
    let mut reasons = Vec::new();
    for (reason, normalize) in INTENDED {
        let before = normalized.clone();
        normalize(call, &mut normalized, ours);
        if normalized != before {
            reasons.push(*reason);
        }
    }
    (normalized == *ours).then_some(reasons)
}

fn keys_only_leases(_: &Call, etcd: &mut CallResult, ours: &CallResult) {
    match (etcd, ours) {
        (Ok(Reply::Range(etcd)), Ok(Reply::Range(ours))) => fill_leases(etcd, ours),
        (Ok(Reply::Txn(etcd)), Ok(Reply::Txn(ours))) => fill_leases_in_txn(etcd, ours),
        _ => {}
    }
}

fn fill_leases_in_txn(etcd: &mut pb::TxnResponse, ours: &pb::TxnResponse) {
    for (etcd, ours) in etcd.responses.iter_mut().zip(&ours.responses) {
        match (&mut etcd.response, &ours.response) {
            (Some(Response::ResponseRange(etcd)), Some(Response::ResponseRange(ours))) => {
                fill_leases(etcd, ours)
            }
            (Some(Response::ResponseTxn(etcd)), Some(Response::ResponseTxn(ours))) => {
                fill_leases_in_txn(etcd, ours)
            }
            _ => {}
        }
    }
}

fn fill_leases(etcd: &mut pb::RangeResponse, ours: &pb::RangeResponse) {
    let without_value =
        etcd.kvs.iter_mut().zip(&ours.kvs).filter(|(kv, _)| kv.value.is_empty() && kv.lease == 0);
    without_value.for_each(|(etcd, ours)| etcd.lease = ours.lease);
}

fn hash_value(_: &Call, etcd: &mut CallResult, ours: &CallResult) {
    if let (Ok(Reply::HashKv(etcd)), Ok(Reply::HashKv(ours))) = (etcd, ours) {
        *etcd = pb::HashKvResponse { header: etcd.header, ..*ours };
    }
}

fn remaining_ttl(_: &Call, etcd: &mut CallResult, ours: &CallResult) {
    if let (Ok(Reply::TimeToLive(etcd)), Ok(Reply::TimeToLive(ours))) = (etcd, ours)
        && (etcd.ttl - ours.ttl).abs() <= 1
    {
        etcd.ttl = ours.ttl;
    }
}

fn compacted_hash(call: &Call, etcd: &mut CallResult, ours: &CallResult) {
    if let (Call::HashKv(_), Ok(_), Err((Code::OutOfRange, text))) = (call, &*etcd, ours)
        && text.ends_with("required revision has been compacted")
    {
        etcd.clone_from(ours);
    }
}

fn prev_kvs(_: &Call, etcd: &mut CallResult, ours: &CallResult) {
    let (Ok(Reply::Events(etcd)), Ok(Reply::Events(ours))) = (etcd, ours) else { return };
    for (etcd, ours) in etcd.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Delivery::Event(etcd), Delivery::Event(ours)) = (etcd, ours)
            && etcd.prev_kv.is_none()
        {
            etcd.prev_kv.clone_from(&ours.prev_kv);
        }
    }
}

fn compacted_watch(_: &Call, etcd: &mut CallResult, ours: &CallResult) {
    let (Ok(Reply::Events(etcd)), Ok(Reply::Events(ours))) = (etcd, ours) else { return };
    for (etcd, ours) in etcd.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Delivery::Canceled(etcd_revision, _), Delivery::Canceled(our_revision, _)) = (etcd, ours)
            && (1..*etcd_revision).contains(our_revision)
        {
            *etcd_revision = *our_revision;
        }
    }
}

fn invalid_compare(call: &Call, etcd: &mut CallResult, ours: &CallResult) {
    // The API defines four comparison operators and five targets.
    let is_invalid =
        |compare: &pb::Compare| !(0..4).contains(&compare.result) || !(0..5).contains(&compare.target);
    if let (Call::Txn(txn), Err((Code::InvalidArgument, _))) = (call, ours)
        && txn.compare.iter().any(is_invalid)
    {
        etcd.clone_from(ours);
    }
}
