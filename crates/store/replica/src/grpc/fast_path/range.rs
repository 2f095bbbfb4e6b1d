//! Encodes a range response directly from the state, in chunks, as the client reads it.
//!
//! Building a large response first would allocate a message for each key, megabytes in total. Protobuf allows
//! chunks because fields are concatenated; only the total length must be known in advance.

use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes};
use etcd_api::convert::key_value_into_wire;
use etcd_api::pb::etcdserverpb::{RangeResponse, ResponseHeader};
use futures_util::{StreamExt as _, TryStreamExt as _};
use prost::encoding::{WireType, encode_key, encode_varint, int64, key_len, message};
use prost::{Message as _, length_delimiter_len};
use state_machine::{Content, Found};
use tonic::Status;

use super::unary::Chunks;
use crate::context::values::Parts;
use crate::rpc::framing::begin_message;
use crate::rpc::response_budget::LARGE_RESPONSE_BYTES;

/// Maximum size of a chunk, unless a single key is larger. Encoding one takes tens of microseconds.
pub(super) const CHUNK_BYTES: usize = 32 * 1024;

// Field numbers of `RangeResponse` in `rpc.proto` and of `KeyValue` in `kv.proto`.
const HEADER: u32 = 1;
pub(super) const KVS: u32 = 2;
const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

/// A range response that is encoded as it is sent.
pub(in crate::grpc) struct LazyRangeResponse {
    header: Option<ResponseHeader>,
    /// The keys that are not sent yet.
    found: Found,
    /// The keys after those, whose values are still on disk.
    later: Option<Parts>,
    bytes: usize,
    /// The size of the values that are read from disk one part at a time.
    stored_bytes: usize,
    has_begun: bool,
}

impl LazyRangeResponse {
    /// Computes the encoded size, which visits every key.
    pub(in crate::grpc) fn new(header: Option<ResponseHeader>, found: Found) -> Self {
        let bytes = keys_len(&found) + RangeResponse { header, ..trailing_fields(&found) }.encoded_len();
        Self { header, found, later: None, bytes, stored_bytes: 0, has_begun: false }
    }

    /// Waits for the first of `parts`, whose keys together take `keys_len` bytes. The response can only be sent in chunks.
    pub(in crate::grpc) async fn in_parts(
        header: Option<ResponseHeader>,
        keys_len: usize,
        stored_bytes: usize,
        mut parts: Parts,
    ) -> Result<Self, Status> {
        let (found, is_last) = parts.try_next().await?.ok_or_else(ended_early)?;
        let bytes = keys_len + RangeResponse { header, ..trailing_fields(&found) }.encoded_len();
        Ok(Self { header, found, later: (!is_last).then_some(parts), bytes, stored_bytes, has_begun: false })
    }

    /// Returns the encoded size of the whole message.
    pub(in crate::grpc) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes to charge to the response budget. Of the values on disk, only a part is in memory at a time.
    pub(in crate::grpc) fn charged_bytes(&self) -> usize {
        self.bytes - self.stored_bytes.saturating_sub(LARGE_RESPONSE_BYTES).min(self.bytes)
    }

    /// Returns the number of keys that are not sent yet.
    pub(in crate::grpc) fn keys(&self) -> usize {
        self.found.contents().len()
    }

    /// Splits the response into the message without its keys, and the keys.
    pub(in crate::grpc) fn into_parts(self) -> (RangeResponse, Found) {
        (RangeResponse { header: self.header, ..trailing_fields(&self.found) }, self.found)
    }

    /// Builds the complete message in memory, for tonic or an in-process caller.
    pub(in crate::grpc) fn into_message(self) -> RangeResponse {
        let (rest, found) = self.into_parts();
        RangeResponse { kvs: found.key_values().map(key_value_into_wire).collect(), ..rest }
    }
}

impl Chunks for LazyRangeResponse {
    fn next_chunk(mut self) -> Result<(Bytes, Option<Self>), Status> {
        let capacity = self.bytes.min(CHUNK_BYTES);
        let mut chunk =
            if self.has_begun { Vec::with_capacity(capacity) } else { begin_message(self.bytes, capacity)? };
        self.has_begun = true;
        if let Some(header) = self.header.take() {
            message::encode(HEADER, &header, &mut chunk);
        }
        encode_keys(&mut self.found, &mut chunk);
        if self.keys() > 0 || self.later.is_some() {
            return Ok((chunk.into(), Some(self)));
        }
        trailing_fields(&self.found).encode_raw(&mut chunk);
        Ok((chunk.into(), None))
    }

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if self.keys() == 0
            && let Some(later) = &mut self.later
        {
            let is_last;
            (self.found, is_last) = ready!(later.poll_next_unpin(context)).ok_or_else(ended_early)??;
            self.later.take_if(|_| is_last);
        }
        Poll::Ready(Ok(()))
    }
}

fn ended_early() -> Status {
    Status::internal("the range ended before its last part")
}

/// Encoded size of one key, as an element of the `kvs` of a range response.
pub(in crate::grpc) fn encoded_key_len(content: &Content<'_>) -> usize {
    field_len(KVS, key_value_len(content))
}

/// Encoded size of the keys, as the `kvs` of a range response.
pub(super) fn keys_len(found: &Found) -> usize {
    found.contents().map(|content| encoded_key_len(&content)).sum()
}

/// Moves as many keys into `chunk` as fit, and at least one.
pub(super) fn encode_keys(found: &mut Found, chunk: &mut Vec<u8>) {
    let mut taken = 0;
    for content in found.contents() {
        let len = key_value_len(&content);
        if taken > 0 && chunk.len() + field_len(KVS, len) > CHUNK_BYTES {
            break;
        }
        chunk.reserve(field_len(KVS, len));
        begin_field(KVS, len, chunk);
        put_key_value(&content, chunk);
        taken += 1;
    }
    found.advance(taken);
}

/// Returns the fields that follow the keys on the wire: `more` and `count`.
fn trailing_fields(found: &Found) -> RangeResponse {
    RangeResponse { header: None, kvs: Vec::new(), more: found.more, count: found.count }
}

/// Returns the encoded size of a length-delimited field with `len` bytes of content.
fn field_len(field: u32, len: usize) -> usize {
    key_len(field) + length_delimiter_len(len) + len
}

pub(super) fn begin_field(field: u32, len: usize, to: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, to);
    encode_varint(len as u64, to);
}

/// Returns the number of bytes that [`put_key_value`] writes.
fn key_value_len(content: &Content<'_>) -> usize {
    let bytes = |field, len| if len == 0 { 0 } else { field_len(field, len) };
    let number = |field, number: i64| if number == 0 { 0 } else { int64::encoded_len(field, &number) };
    bytes(KEY, content.key.len())
        + number(CREATE_REVISION, content.create_revision)
        + number(MOD_REVISION, content.mod_revision)
        + number(VERSION, content.version)
        + bytes(VALUE, content.value_len())
        + number(LEASE, content.lease)
}

/// Encodes the fields of a `KeyValue`. As in proto3, empty and zero fields are omitted.
fn put_key_value(content: &Content<'_>, to: &mut Vec<u8>) {
    let bytes = |field, bytes: &[u8], to: &mut Vec<u8>| {
        if !bytes.is_empty() {
            begin_field(field, bytes.len(), to);
            to.put_slice(bytes);
        }
    };
    let number = |field, number: i64, to: &mut Vec<u8>| {
        if number != 0 {
            int64::encode(field, &number, to);
        }
    };
    bytes(KEY, content.key, to);
    number(CREATE_REVISION, content.create_revision, to);
    number(MOD_REVISION, content.mod_revision, to);
    number(VERSION, content.version, to);
    bytes(VALUE, content.value, to);
    number(LEASE, content.lease, to);
}

#[cfg(test)]
pub(super) mod tests {
    use kv_types::{Batch, Command, Origin, PutRequest, RangeRequest, Sequenced};
    use state_machine::{Core, EntryPosition};

    use super::*;
    use crate::rpc::framing::encode;

    /// Keys `k0000` and so on with values of these lengths; some have a second version, with a lease.
    pub(in crate::grpc::fast_path) fn store(lengths: impl Iterator<Item = usize>) -> Core {
        let mut commands = vec![Command::RegisterOrigin, Command::LeaseGrant { id: -7, ttl: 60 }];
        for (number, length) in lengths.enumerate() {
            let (key, value) = (format!("k{number:04}").into(), vec![number as u8; length].into());
            let put = PutRequest { key, value, ..PutRequest::default() };
            commands.push(Command::Put(put.clone()));
            commands.extend((number % 3 == 0).then_some(Command::Put(PutRequest { lease: -7, ..put })));
        }
        let mut core = Core::new();
        for (seq, command) in (1..).zip(commands) {
            let commands = vec![Sequenced { seq, command }];
            let batch =
                Batch { origin: Origin { member: 1, boot: 1 }, low_water: seq, stamp: None, commands };
            assert!(core.apply(EntryPosition { index: seq, term: 1 }, batch).outcomes[0].1.result.is_ok());
        }
        core
    }

    fn answer(core: &Core, request: &RangeRequest) -> LazyRangeResponse {
        let header = ResponseHeader { revision: core.revision(), ..ResponseHeader::default() };
        LazyRangeResponse::new(Some(header), core.find(request).unwrap())
    }

    fn pieces(answer: LazyRangeResponse) -> Vec<Bytes> {
        let (most, mut rest) = (answer.keys() + 1, Some(answer));
        let next = || {
            let (piece, left) = rest.take()?.next_chunk().unwrap();
            rest = left;
            Some(piece)
        };
        std::iter::from_fn(next).take(most).collect()
    }

    #[test]
    fn the_pieces_are_the_bytes_of_the_generated_message() {
        let core = store((0..600).chain([16_383, 16_384, CHUNK_BYTES, 3 * CHUNK_BYTES, 0]));
        let all = || RangeRequest::prefix("k");
        let requests = [
            all(),
            RangeRequest { limit: 500, ..all() },
            RangeRequest { keys_only: true, ..all() },
            RangeRequest { count_only: true, ..all() },
            RangeRequest::get("k0603"),
            RangeRequest::get("none"),
        ];
        for request in requests {
            let whole = encode(&answer(&core, &request).into_message()).unwrap();
            assert!(pieces(answer(&core, &request)).concat() == whole, "{request:?}");
        }
    }

    #[test]
    fn a_long_answer_is_never_made_at_once() {
        let pieces = pieces(answer(&store(0..1000), &RangeRequest::prefix("k")));
        let (_, before_the_last) = pieces.split_last().unwrap();
        assert!(before_the_last.len() > 10);
        assert!(before_the_last.iter().all(|piece| (CHUNK_BYTES / 2..=CHUNK_BYTES).contains(&piece.len())));
    }
}
