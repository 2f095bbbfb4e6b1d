//! Builds the response to a range whose values are on disk. A large one is read as the client receives it.

use etcd_api::convert::key_value_into_wire;
use etcd_api::pb::etcdserverpb as pb;
use futures_util::{Stream, TryStreamExt as _};
use state_machine::Lookup;
use tonic::Status;

use super::fast_path::chunked::Chunking;
use super::fast_path::range::{LazyRangeResponse, encoded_key_len};
use crate::auth::caller::Caller;
use crate::context::Context;
use crate::rpc::deadline::Deadline;
use crate::rpc::response_budget::LARGE_RESPONSE_BYTES;

/// The result of a range that is not complete without I/O.
pub(super) struct StoredRange {
    header: Option<pb::ResponseHeader>,
    lookup: Lookup,
    /// The encoded size of the keys, unless the values decide which keys are returned.
    keys_len: Option<usize>,
    /// The size of the values that are on disk.
    stored_bytes: usize,
}

impl StoredRange {
    /// Returns the response if all its values are in memory. This visits every key.
    pub(super) fn unless_in_memory(
        header: Option<pb::ResponseHeader>,
        lookup: Lookup,
    ) -> Result<LazyRangeResponse, Box<Self>> {
        match lookup.in_memory() {
            Ok(found) => Ok(LazyRangeResponse::new(header, found)),
            Err(lookup) => {
                let (keys_len, stored_bytes) =
                    (lookup.measure(encoded_key_len), lookup.stored_bytes() as usize);
                Err(Box::new(Self { header, lookup, keys_len, stored_bytes }))
            }
        }
    }

    pub(super) async fn response(
        self,
        context: &Context,
        caller: &Caller,
        chunking: Chunking,
        deadline: &Deadline,
    ) -> Result<LazyRangeResponse, Status> {
        match self.keys_len.filter(|len| chunking == Chunking::IfLarge && *len >= LARGE_RESPONSE_BYTES) {
            Some(len) => {
                LazyRangeResponse::in_parts(
                    self.header,
                    len,
                    self.stored_bytes,
                    context.load_in_parts(self.lookup),
                )
                .await
            }
            None => {
                Ok(LazyRangeResponse::new(self.header, context.load(caller, self.lookup, deadline).await?))
            }
        }
    }

    /// Returns the messages of a `RangeStream` call. The last carries the header, `more` and `count`.
    pub(super) fn stream(
        self,
        context: &Context,
    ) -> impl Stream<Item = Result<pb::RangeStreamResponse, Status>> + use<> {
        let header = self.header;
        context.load_in_parts(self.lookup).map_ok(move |(part, is_last)| {
            let last = pb::RangeResponse { header, kvs: Vec::new(), more: part.more, count: part.count };
            let kvs = part.key_values().map(key_value_into_wire).collect();
            let range_response =
                Some(pb::RangeResponse { kvs, ..if is_last { last } else { Default::default() } });
            pb::RangeStreamResponse { range_response }
        })
    }
}
