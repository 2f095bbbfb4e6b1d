//! What is meant to differ from etcd 3.7.3: one table, a reason each. `docs/reference/etcd-compat.md` says the same to users.

use meta_api::pb::etcdserverpb as pb;
use pb::response_op::Response;
use tonic::Code;

use crate::server::{Answer, Call, Reply};
use crate::watching::Seen;

/// Makes etcd's answer what ours is meant to be, and leaves all else as it is.
type Amend = fn(&Call, &mut Answer, &Answer);

const INTENDED: &[(&str, Amend)] = &[
    (
        "keys without values carry their lease too; etcd leaves it out, except when it sorts by value",
        leases_of_keys,
    ),
    (
        "the hash is of other bytes than etcd's database has, and beside it stands the compact revision of now",
        other_hash,
    ),
    ("hashes of compacted revisions are not remembered; etcd knows those of its last compactions", old_hash),
    (
        "an event keeps the version before it; etcd reads it when it sends, and a compaction may be faster",
        prev_kvs,
    ),
    ("a watch that comes too late is told of the compaction of then; etcd looks a moment later", late_watch),
    ("a comparison that does not exist is refused; etcd takes it for true or compares with 0", odd_compare),
    ("a second passed between the two answers", seconds_left),
];

/// Why the answers differ: nothing if they do not, and `None` if no row of the table explains it.
pub fn explain(call: &Call, theirs: &Answer, ours: &Answer) -> Option<Vec<&'static str>> {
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

fn leases_of_keys(_: &Call, theirs: &mut Answer, ours: &Answer) {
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

fn other_hash(_: &Call, theirs: &mut Answer, ours: &Answer) {
    if let (Ok(Reply::HashKv(theirs)), Ok(Reply::HashKv(ours))) = (theirs, ours) {
        *theirs = pb::HashKvResponse { header: theirs.header, ..*ours };
    }
}

fn seconds_left(_: &Call, theirs: &mut Answer, ours: &Answer) {
    if let (Ok(Reply::TimeToLive(theirs)), Ok(Reply::TimeToLive(ours))) = (theirs, ours)
        && (theirs.ttl - ours.ttl).abs() <= 1
    {
        theirs.ttl = ours.ttl;
    }
}

fn old_hash(call: &Call, theirs: &mut Answer, ours: &Answer) {
    if let (Call::HashKv(_), Ok(_), Err((Code::OutOfRange, text))) = (call, &*theirs, ours)
        && text.ends_with("required revision has been compacted")
    {
        theirs.clone_from(ours);
    }
}

fn prev_kvs(_: &Call, theirs: &mut Answer, ours: &Answer) {
    let (Ok(Reply::Watched(theirs)), Ok(Reply::Watched(ours))) = (theirs, ours) else { return };
    for (theirs, ours) in theirs.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Seen::Event(theirs), Seen::Event(ours)) = (theirs, ours)
            && theirs.prev_kv.is_none()
        {
            theirs.prev_kv.clone_from(&ours.prev_kv);
        }
    }
}

fn late_watch(_: &Call, theirs: &mut Answer, ours: &Answer) {
    let (Ok(Reply::Watched(theirs)), Ok(Reply::Watched(ours))) = (theirs, ours) else { return };
    for (theirs, ours) in theirs.values_mut().flatten().zip(ours.values().flatten()) {
        if let (Seen::Canceled(theirs, _), Seen::Canceled(ours, _)) = (theirs, ours)
            && (1..*theirs).contains(ours)
        {
            *theirs = *ours;
        }
    }
}

fn odd_compare(call: &Call, theirs: &mut Answer, ours: &Answer) {
    let odd = |compare: &pb::Compare| !(0..4).contains(&compare.result) || !(0..5).contains(&compare.target);
    if let (Call::Txn(txn), Err((Code::InvalidArgument, _))) = (call, ours)
        && txn.compare.iter().any(odd)
    {
        theirs.clone_from(ours);
    }
}
