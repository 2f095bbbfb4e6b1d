//! Converts transactions and their responses.

use kv_types::{
    Compare, CompareResult, CompareTarget, KeyRange, Op, OpReply, Rejection, Revision, Txn, TxnReply,
};

use super::kv::{
    delete_reply_from_wire, delete_reply_to_wire, delete_request_from_wire, delete_request_to_wire,
    put_reply_from_wire, put_reply_to_wire, put_request_from_wire, put_request_to_wire,
    range_reply_from_wire, range_reply_to_wire, range_request_from_wire, range_request_to_wire,
};
use super::{BadResponse, WireError, bare_header};
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::compare::{
    CompareResult as WireResult, CompareTarget as WireTarget, TargetUnion as Union,
};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;

/// Converts a transaction from protobuf and validates it.
///
/// `max_ops` limits the compares and the operations of each branch. A nested transaction gets the part of the limit
/// that its parent does not use. Checks run level by level and in order, so that a request with several errors fails
/// with the same one as in etcd.
pub fn txn_from_wire(request: pb::TxnRequest, max_ops: usize) -> Result<Txn, WireError> {
    let used = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(used).ok_or(Rejection::TooManyOps)?;
    let branch = |ops: Vec<pb::RequestOp>| {
        ops.into_iter().map(|op| op_from_wire(op, left)).collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        compare: request.compare.into_iter().map(compare_from_wire).collect::<Result<_, _>>()?,
        success: branch(request.success)?,
        failure: branch(request.failure)?,
    })
}

/// Converts a transaction to protobuf.
pub fn txn_to_wire(txn: Txn) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: txn.compare.into_iter().map(compare_to_wire).collect(),
        success: txn.success.into_iter().map(op_to_wire).collect(),
        failure: txn.failure.into_iter().map(op_to_wire).collect(),
    }
}

fn op_from_wire(op: pb::RequestOp, max_ops: usize) -> Result<Op, WireError> {
    match op.request {
        Some(Request::RequestRange(range)) => Ok(Op::Range(range_request_from_wire(range)?)),
        Some(Request::RequestPut(put)) => {
            let put = put_request_from_wire(put);
            put.check()?;
            Ok(Op::Put(put))
        }
        Some(Request::RequestDeleteRange(delete)) => {
            let delete = delete_request_from_wire(delete);
            delete.range.check()?;
            Ok(Op::DeleteRange(delete))
        }
        Some(Request::RequestTxn(inner)) => Ok(Op::Txn(txn_from_wire(inner, max_ops)?)),
        None => Err(Rejection::KeyNotFound.into()),
    }
}

fn op_to_wire(op: Op) -> pb::RequestOp {
    let request = match op {
        Op::Range(range) => Request::RequestRange(range_request_to_wire(range)),
        Op::Put(put) => Request::RequestPut(put_request_to_wire(put)),
        Op::DeleteRange(delete) => Request::RequestDeleteRange(delete_request_to_wire(delete)),
        Op::Txn(inner) => Request::RequestTxn(txn_to_wire(inner)),
    };
    pb::RequestOp { request: Some(request) }
}

/// As in etcd, `target` selects the field, and an operand of a different type counts as zero.
fn compare_from_wire(compare: pb::Compare) -> Result<Compare, WireError> {
    let range = KeyRange { key: compare.key, end: compare.range_end };
    range.check()?;
    let result = match WireResult::try_from(compare.result) {
        Ok(WireResult::Equal) => CompareResult::Equal,
        Ok(WireResult::Greater) => CompareResult::Greater,
        Ok(WireResult::Less) => CompareResult::Less,
        Ok(WireResult::NotEqual) => CompareResult::NotEqual,
        Err(_) => return Err(WireError::UnknownEnum { field: "compare result", value: compare.result }),
    };
    let unknown = |_| WireError::UnknownEnum { field: "compare target", value: compare.target };
    let target = match (WireTarget::try_from(compare.target).map_err(unknown)?, compare.target_union) {
        (WireTarget::Version, Some(Union::Version(n))) => CompareTarget::Version(n),
        (WireTarget::Version, _) => CompareTarget::Version(0),
        (WireTarget::Create, Some(Union::CreateRevision(n))) => CompareTarget::CreateRevision(n),
        (WireTarget::Create, _) => CompareTarget::CreateRevision(0),
        (WireTarget::Mod, Some(Union::ModRevision(n))) => CompareTarget::ModRevision(n),
        (WireTarget::Mod, _) => CompareTarget::ModRevision(0),
        (WireTarget::Lease, Some(Union::Lease(n))) => CompareTarget::Lease(n),
        (WireTarget::Lease, _) => CompareTarget::Lease(0),
        (WireTarget::Value, Some(Union::Value(value))) => CompareTarget::Value(value),
        (WireTarget::Value, _) => CompareTarget::Value(Default::default()),
    };
    Ok(Compare { range, result, target })
}

fn compare_to_wire(compare: Compare) -> pb::Compare {
    let result = match compare.result {
        CompareResult::Equal => WireResult::Equal,
        CompareResult::Greater => WireResult::Greater,
        CompareResult::Less => WireResult::Less,
        CompareResult::NotEqual => WireResult::NotEqual,
    };
    let (target, union) = match compare.target {
        CompareTarget::Version(n) => (WireTarget::Version, Union::Version(n)),
        CompareTarget::CreateRevision(n) => (WireTarget::Create, Union::CreateRevision(n)),
        CompareTarget::ModRevision(n) => (WireTarget::Mod, Union::ModRevision(n)),
        CompareTarget::Value(value) => (WireTarget::Value, Union::Value(value)),
        CompareTarget::Lease(n) => (WireTarget::Lease, Union::Lease(n)),
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: compare.range.key,
        target_union: Some(union),
        range_end: compare.range.end,
    }
}

/// Converts a transaction's response to protobuf.
///
/// Each inner response carries the revision that its operation saw: the store's previous revision until the first write
/// that changes a key, and the transaction's revision from then on.
pub fn txn_reply_to_wire(
    reply: &TxnReply,
    revision: Revision,
    header: Option<pb::ResponseHeader>,
) -> pb::TxnResponse {
    let wrote = reply.replies.iter().any(changes_something);
    let mut seen = if wrote { revision - 1 } else { revision };
    replies_to_wire(reply, revision, &mut seen, header)
}

fn replies_to_wire(
    reply: &TxnReply,
    revision: Revision,
    seen: &mut Revision,
    header: Option<pb::ResponseHeader>,
) -> pb::TxnResponse {
    let mut responses = Vec::with_capacity(reply.replies.len());
    for op in &reply.replies {
        let own_effect = !matches!(op, OpReply::Txn(_)) && changes_something(op);
        if own_effect {
            *seen = revision;
        }
        let response = match op {
            OpReply::Range(r) => Response::ResponseRange(range_reply_to_wire(r, bare_header(*seen))),
            OpReply::Put(r) => Response::ResponsePut(put_reply_to_wire(r, bare_header(*seen))),
            OpReply::DeleteRange(r) => {
                Response::ResponseDeleteRange(delete_reply_to_wire(r, bare_header(*seen)))
            }
            // etcd leaves the revision of a nested response at 0.
            OpReply::Txn(r) => Response::ResponseTxn(replies_to_wire(r, revision, seen, bare_header(0))),
        };
        responses.push(pb::ResponseOp { response: Some(response) });
    }
    pb::TxnResponse { header, succeeded: reply.succeeded, responses }
}

fn changes_something(reply: &OpReply) -> bool {
    match reply {
        OpReply::Range(_) => false,
        OpReply::Put(_) => true,
        OpReply::DeleteRange(delete) => delete.deleted > 0,
        OpReply::Txn(inner) => inner.replies.iter().any(changes_something),
    }
}

/// Converts a transaction's response from protobuf. Fails if an operation's response is empty.
pub fn txn_reply_from_wire(response: pb::TxnResponse) -> Result<TxnReply, BadResponse> {
    let replies = response
        .responses
        .into_iter()
        .map(|op| match op.response {
            Some(Response::ResponseRange(r)) => Ok(OpReply::Range(range_reply_from_wire(r))),
            Some(Response::ResponsePut(r)) => Ok(OpReply::Put(put_reply_from_wire(r))),
            Some(Response::ResponseDeleteRange(r)) => Ok(OpReply::DeleteRange(delete_reply_from_wire(r))),
            Some(Response::ResponseTxn(r)) => Ok(OpReply::Txn(txn_reply_from_wire(r)?)),
            None => Err(BadResponse("an operation's result")),
        })
        .collect::<Result<_, _>>()?;
    Ok(TxnReply { succeeded: response.succeeded, replies })
}

#[cfg(test)]
mod tests {
    use kv_types::limits::MAX_TXN_OPS;
    use kv_types::{PutReply, RangeReply, RangeRequest};

    use super::*;

    #[test]
    fn a_transaction_survives_the_wire() {
        let txn = Txn {
            compare: vec![
                Compare::absent("a"),
                Compare {
                    range: KeyRange::prefix("p"),
                    result: CompareResult::NotEqual,
                    target: CompareTarget::Value("v".into()),
                },
                Compare {
                    range: KeyRange::one("l"),
                    result: CompareResult::Less,
                    target: CompareTarget::Lease(7),
                },
            ],
            success: vec![Op::put_leased("a", "1", 9), Op::delete("b")],
            failure: vec![Op::Range(RangeRequest { limit: 3, keys_only: true, ..RangeRequest::prefix("a") })],
        };
        assert_eq!(txn_from_wire(txn_to_wire(txn.clone()), MAX_TXN_OPS), Ok(txn));
    }

    #[test]
    fn a_given_side_of_another_kind_is_zero() {
        let wire = pb::Compare {
            result: 0,
            target: WireTarget::Mod.into(),
            key: "k".into(),
            target_union: Some(Union::Version(5)),
            range_end: Default::default(),
        };
        assert_eq!(compare_from_wire(wire).unwrap().target, CompareTarget::ModRevision(0));
    }

    #[test]
    fn answers_inside_carry_the_revision_they_saw() {
        let reply = TxnReply {
            succeeded: true,
            replies: vec![
                OpReply::Range(RangeReply::default()),
                OpReply::Put(PutReply::default()),
                OpReply::Range(RangeReply::default()),
            ],
        };
        let wire = txn_reply_to_wire(&reply, 9, bare_header(9));
        let revisions: Vec<_> = wire
            .responses
            .iter()
            .map(|op| match op.response.as_ref().unwrap() {
                Response::ResponseRange(r) => r.header.as_ref().unwrap().revision,
                Response::ResponsePut(r) => r.header.as_ref().unwrap().revision,
                _ => panic!("unexpected answer"),
            })
            .collect();
        assert_eq!(revisions, [8, 9, 9]);
        assert_eq!(txn_reply_from_wire(wire), Ok(reply));
    }

    #[test]
    fn a_nested_transaction_survives_the_wire_and_its_answer_has_revision_0() {
        let inner =
            Txn { compare: vec![Compare::exists("b")], failure: vec![Op::put("c", "1")], ..Txn::default() };
        let txn = Txn { success: vec![Op::Txn(inner), Op::get("a")], ..Txn::default() };
        assert_eq!(txn_from_wire(txn_to_wire(txn.clone()), MAX_TXN_OPS), Ok(txn));
        let inner = TxnReply {
            succeeded: false,
            replies: vec![OpReply::Range(RangeReply::default()), OpReply::Put(PutReply::default())],
        };
        let replies = vec![OpReply::Txn(inner), OpReply::Range(RangeReply::default())];
        let reply = TxnReply { succeeded: true, replies };
        let wire = txn_reply_to_wire(&reply, 9, bare_header(9));
        let Some(Response::ResponseTxn(inner)) = &wire.responses[0].response else {
            panic!("no transaction")
        };
        assert_eq!(inner.header, bare_header(0));
        let Some(Response::ResponseRange(first)) = &inner.responses[0].response else { panic!("no range") };
        assert_eq!(first.header, bare_header(8));
        let Some(Response::ResponseRange(last)) = &wire.responses[1].response else { panic!("no range") };
        assert_eq!(last.header, bare_header(9));
        assert_eq!(txn_reply_from_wire(wire), Ok(reply));
    }

    #[test]
    fn an_empty_operation_is_rejected() {
        let request = pb::TxnRequest { success: vec![pb::RequestOp { request: None }], ..Default::default() };
        assert_eq!(txn_from_wire(request, MAX_TXN_OPS), Err(WireError::Rejected(Rejection::KeyNotFound)));
    }

    /// The order is etcd 3.7.3's: each operation with all its checks, then the next one.
    #[test]
    fn of_several_faults_the_first_is_told() {
        let op = |request| pb::RequestOp { request };
        let nameless = || op(Some(Request::RequestPut(pb::PutRequest::default())));
        let unsorted = || {
            let range = pb::RangeRequest { key: "k".into(), sort_order: 9, ..Default::default() };
            op(Some(Request::RequestRange(range)))
        };
        let rejected = |success, max_ops| {
            let request = pb::TxnRequest { success, ..Default::default() };
            txn_from_wire(request, max_ops).unwrap_err()
        };
        assert_eq!(rejected(vec![nameless(), unsorted()], 2), Rejection::EmptyKey.into());
        assert_eq!(rejected(vec![unsorted(), nameless()], 2), Rejection::InvalidSortOption.into());
        assert_eq!(rejected(vec![nameless(), unsorted()], 1), Rejection::TooManyOps.into());
        let inner = pb::TxnRequest { success: vec![nameless()], ..Default::default() };
        let inner = op(Some(Request::RequestTxn(inner)));
        assert_eq!(rejected(vec![inner, op(None)], 2), Rejection::TooManyOps.into());
    }
}
