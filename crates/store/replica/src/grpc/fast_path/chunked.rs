//! Encodes a large transaction or delete response in chunks, as the client reads it.
//!
//! Encoding it at once would copy every key and value. Instead, the response is built without its key lists and laid
//! out as a sequence of parts: short runs of encoded fields, and between them the lists, which point into the state.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use etcd_api::convert::{delete_reply_to_wire, key_value_to_wire, txn_reply_to_wire};
use etcd_api::pb::etcdserverpb::response_op::Response as OpResponse;
use etcd_api::pb::etcdserverpb::{DeleteRangeResponse, RangeResponse, ResponseHeader, TxnResponse};
use kv_types::{DeleteRangeReply, KeyValue, OpReply, RangeReply, Revision, TxnReply};
use prost::Message;
use prost::encoding::message;
use state_machine::Found;
use tonic::Status;

use super::range::{CHUNK_BYTES, KVS, begin_field, encode_keys, keys_len};
use super::unary::Chunks;
use crate::rpc::framing::{begin_message, encode};
use crate::rpc::response_budget::LARGE_RESPONSE_BYTES;

// Field numbers in `rpc.proto`.
const TXN_RESPONSES: u32 = 3;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;
const PUT_PREV_KV: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;

/// Approximate size of a key's revisions, lease and length prefixes on the wire.
const FIELDS_BYTES: usize = 32;

/// A response of type `M`: either the message itself, or a layout that is encoded in chunks.
pub(in crate::grpc) enum Encoded<M> {
    Whole(M),
    Chunked(ChunkedMessage),
}

/// Whether the caller sends the response to a client, and so can take it in chunks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::grpc) enum Chunking {
    IfLarge,
    Never,
}

impl Chunking {
    fn applies(self, bytes: usize) -> bool {
        self == Self::IfLarge && bytes >= LARGE_RESPONSE_BYTES
    }
}

impl<M> Encoded<M> {
    /// Bytes to charge to the response budget.
    pub(in crate::grpc) fn charged_bytes(&self) -> usize {
        match self {
            Self::Whole(_) => 0,
            Self::Chunked(message) => message.bytes,
        }
    }
}

impl<M: Message + Unpin + 'static> Chunks for Encoded<M> {
    fn next_chunk(self) -> Result<(Bytes, Option<Self>), Status> {
        match self {
            Self::Whole(message) => Ok((encode(&message)?, None)),
            Self::Chunked(message) => {
                message.next_chunk().map(|(chunk, rest)| (chunk, rest.map(Self::Chunked)))
            }
        }
    }
}

/// Builds the response to a read-only transaction from the results of its ranges.
pub(in crate::grpc) fn read_txn_response(
    succeeded: bool,
    found: Vec<Found>,
    revision: Revision,
    header: Option<ResponseHeader>,
    chunking: Chunking,
) -> Encoded<TxnResponse> {
    let response = |replies| txn_reply_to_wire(&TxnReply { succeeded, replies }, revision, header);
    if !chunking.applies(found.iter().map(keys_len).sum()) {
        return Encoded::Whole(response(found.into_iter().map(Found::reply).map(OpReply::Range).collect()));
    }
    let without_keys = |found: &Found| RangeReply { kvs: Vec::new(), more: found.more, count: found.count };
    let skeleton = response(found.iter().map(without_keys).map(OpReply::Range).collect());
    Encoded::Chunked(lay_out_txn(skeleton, &mut found.into_iter().map(Part::Found)))
}

/// Builds the response to a transaction that went through the log.
pub(in crate::grpc) fn txn_response(
    mut reply: TxnReply,
    revision: Revision,
    header: Option<ResponseHeader>,
    chunking: Chunking,
) -> Encoded<TxnResponse> {
    if !chunking.applies(sum_lists(&reply, approximate_len)) {
        return Encoded::Whole(txn_reply_to_wire(&reply, revision, header));
    }
    let mut lists = Vec::new();
    take_lists(&mut reply, &mut lists);
    Encoded::Chunked(lay_out_txn(txn_reply_to_wire(&reply, revision, header), &mut lists.into_iter()))
}

/// Builds the response to a delete, which can be large if it returns the deleted keys.
pub(in crate::grpc) fn delete_response(
    mut reply: DeleteRangeReply,
    header: Option<ResponseHeader>,
    chunking: Chunking,
) -> Encoded<DeleteRangeResponse> {
    if !chunking.applies(approximate_len(&reply.prev_kvs)) {
        return Encoded::Whole(delete_reply_to_wire(&reply, header));
    }
    let list = Part::List(DELETE_PREV_KVS, take(&mut reply.prev_kvs).into());
    Encoded::Chunked(ChunkedMessage::of(&delete_reply_to_wire(&reply, header), Some(list)))
}

/// The number of keys that a transaction returns.
pub(in crate::grpc) fn txn_keys(reply: &TxnReply) -> usize {
    sum_lists(reply, <[_]>::len)
}

fn sum_lists(reply: &TxnReply, measure: fn(&[Arc<KeyValue>]) -> usize) -> usize {
    let of_op = |op: &OpReply| match op {
        OpReply::Range(range) => measure(&range.kvs),
        OpReply::Put(put) => measure(put.prev_kv.as_slice()),
        OpReply::DeleteRange(delete) => measure(&delete.prev_kvs),
        OpReply::Txn(nested) => sum_lists(nested, measure),
    };
    reply.replies.iter().map(of_op).sum()
}

fn approximate_len(list: &[Arc<KeyValue>]) -> usize {
    list.iter().map(|kv| kv.key.len() + kv.value.len() + FIELDS_BYTES).sum()
}

/// Moves one list out of each operation, depth first.
fn take_lists(reply: &mut TxnReply, lists: &mut Vec<Part>) {
    for op in &mut reply.replies {
        match op {
            OpReply::Range(range) => lists.push(Part::List(KVS, take(&mut range.kvs).into())),
            OpReply::Put(put) => {
                lists.push(Part::List(PUT_PREV_KV, put.prev_kv.take().into_iter().collect()))
            }
            OpReply::DeleteRange(delete) => {
                lists.push(Part::List(DELETE_PREV_KVS, take(&mut delete.prev_kvs).into()))
            }
            OpReply::Txn(nested) => take_lists(nested, lists),
        }
    }
}

/// Puts one list back into each operation of `skeleton`, depth first.
fn lay_out_txn(mut skeleton: TxnResponse, lists: &mut impl Iterator<Item = Part>) -> ChunkedMessage {
    let ops = take(&mut skeleton.responses);
    let mut txn = ChunkedMessage::of(&skeleton, None);
    for op in ops.into_iter().filter_map(|op| op.response) {
        let op = match op {
            OpResponse::ResponseRange(mut range) => {
                // `more` and `count` follow the keys.
                let head = RangeResponse { header: range.header.take(), ..Default::default() };
                let mut message = ChunkedMessage::of(&head, lists.next());
                message.append(ChunkedMessage::of(&range, None));
                message.into_field(OP_RANGE)
            }
            OpResponse::ResponsePut(put) => ChunkedMessage::of(&put, lists.next()).into_field(OP_PUT),
            OpResponse::ResponseDeleteRange(delete) => {
                ChunkedMessage::of(&delete, lists.next()).into_field(OP_DELETE)
            }
            OpResponse::ResponseTxn(nested) => lay_out_txn(nested, lists).into_field(OP_TXN),
        };
        txn.append(op.into_field(TXN_RESPONSES));
    }
    txn
}

/// A run of consecutive fields.
enum Part {
    Encoded(Vec<u8>),
    /// The `kvs` of a range response.
    Found(Found),
    /// A field number and its keys.
    List(u32, VecDeque<Arc<KeyValue>>),
}

impl Part {
    fn encoded_len(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Found(found) => keys_len(found),
            Self::List(field, list) => {
                list.iter().map(|kv| message::encoded_len(*field, &key_value_to_wire(kv))).sum()
            }
        }
    }

    /// Moves fields into `chunk` until it is full. Returns true if none is left.
    fn encode_into(&mut self, chunk: &mut Vec<u8>) -> bool {
        match self {
            Self::Encoded(bytes) => {
                chunk.append(bytes);
                true
            }
            Self::Found(found) => {
                encode_keys(found, chunk);
                found.contents().len() == 0
            }
            Self::List(field, list) => {
                while chunk.len() < CHUNK_BYTES
                    && let Some(kv) = list.pop_front()
                {
                    let kv = key_value_to_wire(&kv);
                    chunk.reserve(message::encoded_len(*field, &kv));
                    message::encode(*field, &kv, chunk);
                }
                list.is_empty()
            }
        }
    }
}

/// A message whose length is known and whose keys are not encoded yet.
pub(in crate::grpc) struct ChunkedMessage {
    parts: VecDeque<Part>,
    bytes: usize,
    has_begun: bool,
}

impl ChunkedMessage {
    /// The fields of `head`, followed by `list`.
    fn of(head: &impl Message, list: Option<Part>) -> Self {
        let parts: VecDeque<_> = std::iter::once(Part::Encoded(head.encode_to_vec())).chain(list).collect();
        Self { bytes: parts.iter().map(Part::encoded_len).sum(), parts, has_begun: false }
    }

    fn append(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.parts.append(&mut other.parts);
    }

    /// Wraps the message as field number `field` of an enclosing message.
    fn into_field(mut self, field: u32) -> Self {
        let mut prefix = Vec::new();
        begin_field(field, self.bytes, &mut prefix);
        self.bytes += prefix.len();
        self.parts.push_front(Part::Encoded(prefix));
        self
    }
}

impl Chunks for ChunkedMessage {
    fn next_chunk(mut self) -> Result<(Bytes, Option<Self>), Status> {
        let mut chunk = if self.has_begun {
            Vec::with_capacity(CHUNK_BYTES)
        } else {
            begin_message(self.bytes, CHUNK_BYTES)?
        };
        self.has_begun = true;
        while chunk.len() < CHUNK_BYTES
            && self.parts.front_mut().is_some_and(|part| part.encode_into(&mut chunk))
        {
            self.parts.pop_front();
        }
        Ok((chunk.into(), (!self.parts.is_empty()).then_some(self)))
    }
}

#[cfg(test)]
mod tests {
    use kv_types::limits::RequestLimits;
    use kv_types::{Op, PutReply, RangeRequest, Txn};

    use super::super::range::tests::store;
    use super::*;

    const HEADER: Option<ResponseHeader> =
        Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 3 });

    /// Asserts that the response comes in small chunks, which are the bytes of the generated message.
    fn assert_chunked<M: Message + Unpin + 'static>(response: impl Fn(Chunking) -> Encoded<M>) {
        let (whole, _) = response(Chunking::Never).next_chunk().unwrap();
        let (mut rest, mut sent) = (Some(response(Chunking::IfLarge)), Vec::new());
        assert_eq!(rest.as_ref().unwrap().charged_bytes() + 5, whole.len());
        while let Some((chunk, left)) = rest.map(|rest| rest.next_chunk().unwrap()) {
            assert!(chunk.len() <= 2 * CHUNK_BYTES && sent.len() <= whole.len());
            sent.extend(chunk);
            rest = left;
        }
        assert!(sent == whole);
    }

    #[test]
    fn large_responses_are_chunked_and_equal_the_generated_messages() {
        let snapshot = store((0..120).map(|key| key * 200)).snapshot();
        let all = || RangeRequest::prefix("k");
        let ranges = [
            RangeRequest::get("none"),
            all(),
            RangeRequest { limit: 50, ..all() },
            RangeRequest { keys_only: true, ..all() },
            RangeRequest { count_only: true, ..all() },
        ];
        let txn = Txn { success: ranges.map(Op::Range).into(), ..Txn::default() };
        assert_chunked(|chunking| {
            let (succeeded, found) = snapshot.find_txn(&txn, &RequestLimits::default()).unwrap();
            read_txn_response(succeeded, found, 9, HEADER, chunking)
        });

        let kvs = snapshot.range(&all()).unwrap().kvs;
        let delete = DeleteRangeReply { deleted: 120, prev_kvs: kvs.clone() };
        assert_chunked(|chunking| delete_response(delete.clone(), HEADER, chunking));

        let put = |prev_kv| OpReply::Put(PutReply { prev_kv });
        let nested = OpReply::Txn(snapshot.read_txn(&txn, &RequestLimits::default()).unwrap());
        let empty = OpReply::Txn(TxnReply::default());
        let replies = vec![empty, nested, put(None), put(Some(kvs[7].clone())), OpReply::DeleteRange(delete)];
        let reply = TxnReply { succeeded: false, replies };
        assert_chunked(|chunking| txn_response(reply.clone(), 9, HEADER, chunking));
    }
}
