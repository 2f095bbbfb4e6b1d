//! Out-of-range cases for each field of a Txn's compares and operations. None of the transactions changes any key.
//!
//! Nothing is asserted here. Each case adds its response to a transcript, which the test in `mod.rs` compares with etcd's
//! recorded responses in `testdata/etcd-3.7.3/out-of-range.txt`. The labels of the cases are the keys of that recording.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::request_op::Request;
use tonic::Status;

use super::{Transcript, no_details};
use crate::rig::SINGLE_KEY;

/// Returns a transaction with one compare on the key `k1`, which has version 1 and revision 2.
fn compare(change: impl FnOnce(&mut pb::Compare)) -> pb::TxnRequest {
    let mut compare = pb::Compare {
        key: "k1".into(),
        target_union: Some(TargetUnion::Version(1)),
        ..pb::Compare::default()
    };
    change(&mut compare);
    pb::TxnRequest { compare: vec![compare], ..Default::default() }
}

/// Like [`compare`], but compares `target` with `value`.
fn compare_target(target: CompareTarget, value: TargetUnion) -> pb::TxnRequest {
    compare(|c| {
        c.target = target.into();
        c.target_union = Some(value);
    })
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn txn_of(ops: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest { success: ops, ..Default::default() }
}

fn range(change: impl FnOnce(&mut pb::RangeRequest)) -> pb::TxnRequest {
    let mut range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    change(&mut range);
    txn_of(vec![op(Request::RequestRange(range))])
}

fn put(change: impl FnOnce(&mut pb::PutRequest)) -> pb::RequestOp {
    let mut put = pb::PutRequest { key: "t".into(), value: "v".into(), ..Default::default() };
    change(&mut put);
    op(Request::RequestPut(put))
}

fn delete(key: &'static str, end: &'static str) -> pb::RequestOp {
    let request = pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
    op(Request::RequestDeleteRange(request))
}

fn nested(txn: pb::TxnRequest) -> pb::RequestOp {
    op(Request::RequestTxn(txn))
}

fn nested_to_depth(levels: usize) -> pb::TxnRequest {
    let mut txn = pb::TxnRequest::default();
    for _ in 0..levels {
        txn = txn_of(vec![nested(txn)]);
    }
    txn
}

fn comparisons() -> Vec<(&'static str, pb::TxnRequest)> {
    vec![
        ("compare: as it is", compare(|_| ())), // The valid compare, unchanged.
        ("compare: key empty", compare(|c| c.key = "".into())),
        ("compare: end before key", compare(|c| c.range_end = "K".into())),
        // The valid results are 0 to 3, and the valid targets are 0 to 4.
        ("compare: result -1", compare(|c| c.result = -1)),
        ("compare: result 4", compare(|c| c.result = 4)),
        ("compare: target -1", compare(|c| c.target = -1)),
        ("compare: target 5", compare(|c| c.target = 5)),
        ("compare: nothing to compare with", compare(|c| c.target_union = None)),
        // The target is the version, but the operand is a value.
        (
            "compare: the version with a value",
            compare(|c| c.target_union = Some(TargetUnion::Value("1".into()))),
        ),
        ("compare: version -1", compare(|c| c.target_union = Some(TargetUnion::Version(-1)))),
        ("compare: version min", compare(|c| c.target_union = Some(TargetUnion::Version(i64::MIN)))),
        (
            "compare: create revision max",
            compare_target(CompareTarget::Create, TargetUnion::CreateRevision(i64::MAX)),
        ),
        ("compare: mod revision -1", compare_target(CompareTarget::Mod, TargetUnion::ModRevision(-1))),
        ("compare: lease -1", compare_target(CompareTarget::Lease, TargetUnion::Lease(-1))),
    ]
}

fn operations() -> Vec<(&'static str, pb::TxnRequest)> {
    vec![
        ("op: none", txn_of(vec![pb::RequestOp::default()])),
        ("range: key empty", range(|r| r.key = "".into())),
        ("range: limit -1", range(|r| r.limit = -1)),
        ("range: revision -1", range(|r| r.revision = -1)),
        ("range: revision max", range(|r| r.revision = i64::MAX)),
        ("range: revision compacted", range(|r| r.revision = 1)),
        ("range: sort order 3", range(|r| r.sort_order = 3)),
        ("range: sort target 5", range(|r| r.sort_target = 5)),
        ("put: key empty", txn_of(vec![put(|p| p.key = "".into())])),
        ("put: lease -1", txn_of(vec![put(|p| p.lease = -1)])),
        ("put: ignore_value with a value", txn_of(vec![put(|p| p.ignore_value = true)])),
        ("put: ignore_lease with a lease", txn_of(vec![put(|p| (p.ignore_lease, p.lease) = (true, 1))])),
        // "without a key" means that the key does not exist.
        ("put: ignore_lease without a key", txn_of(vec![put(|p| p.ignore_lease = true)])),
        ("put: twice the same key", txn_of(vec![put(|_| ()), put(|_| ())])),
        // Despite the label, the put comes first. The failing range must keep it from being applied.
        ("put: after a range at a future revision", {
            let mut txn = range(|r| r.revision = i64::MAX);
            txn.success.insert(0, put(|_| ()));
            txn
        }),
        ("delete: key empty", txn_of(vec![delete("", SINGLE_KEY)])),
        ("delete: end before key", txn_of(vec![delete("k", "K")])),
        ("nested: key empty", txn_of(vec![nested(txn_of(vec![delete("", SINGLE_KEY)]))])),
        ("nested: compare target 5", txn_of(vec![nested(compare(|c| c.target = 5))])),
        ("nested: nothing", txn_of(vec![nested(pb::TxnRequest::default())])),
        ("nested: 40 deep", nested_to_depth(40)),
        (
            "in the branch not taken: key empty",
            pb::TxnRequest { failure: vec![delete("", SINGLE_KEY)], ..Default::default() },
        ),
        (
            "in the branch not taken: lease unknown",
            pb::TxnRequest { failure: vec![put(|p| p.lease = 1)], ..Default::default() },
        ),
        // The limit is 128 operations or compares.
        (
            "129 operations in the branch not taken",
            pb::TxnRequest { failure: vec![delete("none", SINGLE_KEY); 129], ..Default::default() },
        ),
        (
            "129 comparisons",
            pb::TxnRequest { compare: vec![compare(|_| ()).compare.remove(0); 129], ..Default::default() },
        ),
        // The request exceeds the size limit of 1.5 MiB.
        ("too long", txn_of(vec![put(|p| p.value = vec![b'v'; 1_700_000].into())])),
    ]
}

pub(crate) async fn run_cases(transcript: &mut Transcript) {
    let mut kv = KvClient::new(transcript.channel.clone());
    for (case, txn) in comparisons().into_iter().chain(operations()) {
        let show =
            |txn: pb::TxnResponse| format!("succeeded {} answers {}", txn.succeeded, txn.responses.len());
        transcript.record(format!("Txn: {case}"), kv.txn(txn), show).await;
    }
}

/// Runs a case that is not sent to etcd. The error message names every nesting level, so a short one is recorded instead.
pub(crate) async fn run_replica_only_cases(transcript: &mut Transcript) {
    let mut kv = KvClient::new(transcript.channel.clone());
    let call = async {
        kv.txn(nested_to_depth(1000)).await.map_err(|status| Status::new(status.code(), "too deep"))
    };
    transcript.record("Txn: nested: 1000 deep".to_owned(), call, no_details).await;
}
