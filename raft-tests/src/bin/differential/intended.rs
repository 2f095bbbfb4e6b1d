//! Lists the intended differences from etcd 3.7.3, each with its reason. `docs/reference/etcd-compat.md` documents them for users.

use meta_api::pb::etcdserverpb as pb;
use pb::response_op::Response;
use tonic::Code;

use crate::server::{Call, CallResult, Reply};
use crate::watching::Seen;

/// Rewrites etcd's response (the second argument) to remove one intended difference from ours (the third).
type Amend = fn(&Call, &mut CallResult, &CallResult);

const INTENDED: &[(&str, Amend)] = &[
    ("a keys-only range includes leases; etcd omits them unless it sorts by value", keys_only_leases),
    ("HashKV hashes other bytes than etcd, and reports the current compact revision", other_hash),
    ("HashKV rejects a compacted revision; etcd caches the hashes of its last compactions", compacted_hash),
    ("an event stores its prev_kv; etcd reads it later, and may lose it to a compaction", prev_kvs),
    ("a compacted watch gets the current compact revision; etcd may send a later one", compacted_watch),
    ("an invalid comparison is rejected; etcd treats it as true or compares with 0", invalid_compare),
    ("a second passed between the two responses", seconds_left),
];

/// Returns the reasons why the responses differ, which are empty if they are equal. `None` is an unexplained difference.
pub fn explain(call: &Call, theirs: &CallResult, ours: &CallResult) -> Option<Vec<&'static str>> {
    if theirs == ours {
        return Some(Vec::new());
    }
    let mut amended = theirs.clone();
    let mut reasons = Vec::new();
    for (reason, amend) in INTENDED {
        let before = amended.clone();
        amend(call, &mut amended, ours);
        if amended != before {
            reasons.push(*reason);
        }
    }
    (amended == *ours).then_some(reasons)
}

fn keys_only_leases(_: &Call, theirs: &mut CallResult, ours: &CallResult) {
    match (theirs, ours) {
        (Ok(Reply::Range(theirs)), Ok(Reply::Range(ours))) => fill_leases(theirs, ours),
        (Ok(Reply::Txn(theirs)), Ok(Reply::Txn(ours))) => fill_leases_in(theirs, ours),
        _ => {}
    }
}

fn fill_leases_in(theirs: &mut pb::TxnResponse, ours: &pb::TxnResponse) {
    for (theirs, ours) in theirs.responses.iter_mut().zip(&ours.responses) {
        match (&mut theirs.response, &ours.response) {
            (Some(Response::ResponseRange(theirs)), Some(Response::ResponseRange(ours))) => {
                fill_leases(theirs, ours)
            }
            (Some(Response::ResponseTxn(theirs)), Some(Response::ResponseTxn(ours))) => {
                fill_leases_in(theirs, ours)
            }
            _ => {}
        }
    }
}

fn fill_leases(theirs: &mut pb::RangeResponse, ours: &pb::RangeResponse) {
    let without_value =
        theirs.kvs.iter_mut().zip(&ours.kvs).filter(|(kv, _)| kv.value.is_empty() && kv.lease == 0);
    without_value.for_each(|(theirs, ours)| theirs.lease = ours.lease);
}

fn other_hash(_: &Call, theirs: &mut CallResult, ours: &CallResult) {
    if let (Ok(Reply::HashKv(theirs)), Ok(Reply::HashKv(ours))) = (theirs, ours) {
        *theirs = pb::HashKvResponse { header: theirs.header, ..*ours };
    }
}

fn seconds_left(_: &Call, theirs: &mut CallResult, ours: &CallResult) {
    if let (Ok(Reply::TimeToLive(theirs)), Ok(Reply::TimeToLive(ours))) = (theirs, ours)
        && (theirs.ttl - ours.ttl).abs() <= 1
    {
        theirs.ttl = ours.ttl;
    }
}

fn compacted_hash(call: &Call, theirs: &mut CallResult, ours: &CallResult) {
    if let (Call::HashKv(_), Ok(_), Err((Code::OutOfRange, text))) = (call, &*theirs, ours)
        && text.ends_with("required revision has been compacted")
    {
        theirs.clone_from(ours);
    }
}

fn prev_kvs(_: &Call, theirs: &mut CallResult, ours: &CallResult) {
    let (Ok(Reply::Watched(theirs)), Ok(Reply::Watched(ours))) = (theirs, ours) else { return };
    for (theirs, ours) in theirs.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Seen::Event(theirs), Seen::Event(ours)) = (theirs, ours)
            && theirs.prev_kv.is_none()
        {
            theirs.prev_kv.clone_from(&ours.prev_kv);
        }
    }
}

fn compacted_watch(_: &Call, theirs: &mut CallResult, ours: &CallResult) {
    let (Ok(Reply::Watched(theirs)), Ok(Reply::Watched(ours))) = (theirs, ours) else { return };
    for (theirs, ours) in theirs.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Seen::Canceled(theirs, _), Seen::Canceled(ours, _)) = (theirs, ours)
            && (1..*theirs).contains(ours)
        {
            *theirs = *ours;
        }
    }
}

fn invalid_compare(call: &Call, theirs: &mut CallResult, ours: &CallResult) {
    let bad = |compare: &pb::Compare| !(0..4).contains(&compare.result) || !(0..5).contains(&compare.target);
    if let (Call::Txn(txn), Err((Code::InvalidArgument, _))) = (call, ours)
        && txn.compare.iter().any(bad)
    {
        theirs.clone_from(ours);
    }
}
