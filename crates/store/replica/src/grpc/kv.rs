//! Implements the KV service: reads, writes, transactions and compaction.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use consensus::blocking;
use etcd_api::convert::{
    delete_request_from_wire, key_value_into_wire, put_reply_to_wire, put_request_from_wire,
    range_request_from_wire, txn_from_wire,
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_server::Kv;
use etcd_api::status::{SERVER_STOPPED, rejection_to_status};
use futures_util::{Stream, StreamExt, stream};
use kv_types::{Command, Op, RangeRequest, Response as Applied, SortOrder, SortTarget, Txn};
use prost::Message;
use state_machine::Found;
use tonic::{Request, Response, Status};

use super::fast_path::body_slot::BodySlot;
use super::fast_path::chunked::{self, Chunking, Encoded};
use super::fast_path::range::LazyRangeResponse;
use super::stored_range::StoredRange;
use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::context::Context;
use crate::context::values::{is_local, txn_in_memory};
use crate::metrics::Rpc;
use crate::rpc::Reply;
use crate::rpc::deadline::{Deadline, outcome_unknown, requires_leader};
use crate::rpc::response_budget::{LARGE_RESPONSE_BYTES, with_permit};

/// A read that visits more keys than this is done on a thread that may block.
const INLINE_KEYS: usize = 2_000;
/// Size limit of a chunk of a streamed range. A larger key is sent alone.
const CHUNK_BYTES: usize = 512 * 1024;
/// Interval at which a physical compaction checks whether the compacted history has been freed.
const SWEEP_POLL: Duration = Duration::from_millis(10);

/// Handles `etcdserverpb.KV`.
#[derive(Clone)]
pub(crate) struct KvService(pub(crate) Arc<Context>);

/// A range request that passed admission. It is not authorized yet.
struct AdmittedRead {
    range: RangeRequest,
    caller: Caller,
    deadline: Deadline,
    /// True for a serializable read, which the local state may serve even if it is stale.
    is_local: bool,
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let (slot, chunking) = BodySlot::of(&request);
        let response = self.range_response(request, chunking).await?;
        if chunking == Chunking::IfLarge && response.get_ref().bytes() >= LARGE_RESPONSE_BYTES {
            return Ok(response.map(|chunks| slot.put(chunks)));
        }
        self.visit(response.get_ref().keys(), move || response.map(LazyRangeResponse::into_message)).await
    }

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        let call = self.0.begin(Rpc::RangeStream);
        let required = requires_leader(request.metadata());
        let response = call.ended(self.read_stream(request).await)?;
        Ok(response.map(|chunks| self.0.while_leader_is_known(required, chunks)))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        let context = &self.0;
        let proposed = self.admit(&request).map(|(caller, deadline)| {
            let command = Command::Put(put_request_from_wire(request.into_inner()));
            context.propose_for(caller, command, deadline)
        });
        let call = context.begin(Rpc::Put);
        let response = async {
            let (revision, applied) = proposed?.await?;
            let Applied::Put(reply) = applied else { return Err(unexpected_response()) };
            Ok(Response::new(put_reply_to_wire(&reply, context.header(revision))))
        }
        .await;
        call.ended(response)
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Reply<pb::DeleteRangeResponse> {
        let (slot, chunking) = BodySlot::of(&request);
        Ok(self.delete_response(request, chunking).await?.map(|response| slot.message(response)))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        let (slot, chunking) = BodySlot::of(&request);
        Ok(self.txn_response(request, chunking).await?.map(|response| slot.message(response)))
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        let context = &self.0;
        let pb::CompactionRequest { revision, physical } = *request.get_ref();
        let proposed = self
            .admit(&request)
            .map(|(caller, deadline)| context.propose_for(caller, Command::Compact(revision), deadline));
        let call = context.begin(Rpc::Compact);
        let response = async {
            let (revision, _) = proposed?.await?;
            if physical {
                self.swept().await?;
            }
            Ok(Response::new(pb::CompactionResponse { header: context.header(revision) }))
        }
        .await;
        call.ended(response)
    }
}

impl KvService {
    /// Runs a range request, and returns its result without encoding it.
    pub(super) async fn range_response(
        &self,
        request: Request<pb::RangeRequest>,
        chunking: Chunking,
    ) -> Reply<LazyRangeResponse> {
        let call = self.0.begin(Rpc::Range);
        let response = match self.admit_read(request) {
            Ok(admitted) => self.read(admitted, chunking).await,
            Err(status) => Err(status),
        };
        call.ended(response)
    }

    /// Deletes a range through the log. The response is chunked if it is large and `chunking` allows it.
    pub(super) async fn delete_response(
        &self,
        request: Request<pb::DeleteRangeRequest>,
        chunking: Chunking,
    ) -> Reply<Encoded<pb::DeleteRangeResponse>> {
        let context = &self.0;
        let proposed = self.admit(&request).map(|(caller, deadline)| {
            let command = Command::DeleteRange(delete_request_from_wire(request.into_inner()));
            (context.propose_for(caller.clone(), command, deadline), caller, deadline)
        });
        let call = context.begin(Rpc::DeleteRange);
        let response = async {
            let (proposed, caller, deadline) = proposed?;
            let (revision, applied) = proposed.await?;
            let Applied::DeleteRange(reply) = applied else { return Err(unexpected_response()) };
            let (keys, header) = (reply.prev_kvs.len(), context.header(revision));
            self.after_write(&caller, keys, &deadline, move || {
                chunked::delete_response(reply, header, chunking)
            })
            .await
        }
        .await;
        call.ended(response)
    }

    /// Runs a transaction: on a snapshot if it only reads, otherwise through the log.
    pub(super) async fn txn_response(
        &self,
        request: Request<pb::TxnRequest>,
        chunking: Chunking,
    ) -> Reply<Encoded<pb::TxnResponse>> {
        let context = &self.0;
        let admitted = self.admit(&request).and_then(|(caller, deadline)| {
            Ok((caller, deadline, txn_from_wire(request.into_inner(), context.limits.txn_ops)?))
        });
        let call = context.begin(Rpc::Txn);
        let response = async {
            let (caller, deadline, txn) = admitted?;
            if txn.is_read_only() {
                let response = self.read_txn(&caller, txn, &deadline, chunking).await?;
                return self.charge(&caller, response, &deadline).await;
            }
            let (revision, applied) =
                context.propose_for(caller.clone(), Command::Txn(txn), deadline).await?;
            let Applied::Txn(reply) = applied else { return Err(unexpected_response()) };
            let (keys, header) = (chunked::txn_keys(&reply), context.header(revision));
            self.after_write(&caller, keys, &deadline, move || {
                chunked::txn_response(reply, revision, header, chunking)
            })
            .await
        }
        .await;
        call.ended(response)
    }

    /// Builds the response to an applied write. A failure is reported as an unknown outcome, because "too many
    /// requests" would tell the client that it is safe to retry.
    async fn after_write<M: Send + 'static>(
        &self,
        caller: &Caller,
        keys: usize,
        deadline: &Deadline,
        build: impl FnOnce() -> Encoded<M> + Send + 'static,
    ) -> Reply<Encoded<M>> {
        let response = self.visit(keys, build).await.map_err(|_| outcome_unknown())?;
        self.charge(caller, response, deadline).await.map_err(|_| outcome_unknown())
    }

    /// Waits for the response's share of the response budget.
    async fn charge<M>(
        &self,
        caller: &Caller,
        response: Encoded<M>,
        deadline: &Deadline,
    ) -> Reply<Encoded<M>> {
        let permit = self.0.reserve_response(caller, response.charged_bytes(), deadline).await?;
        Ok(with_permit(response, permit))
    }

    /// Runs `work`, which visits `keys` keys. Large work moves to a blocking thread, so that it delays no other
    /// request.
    async fn visit<T: Send + 'static>(
        &self,
        keys: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        if keys <= INLINE_KEYS {
            return Ok(work());
        }
        blocking(&*self.0.workers, work).await.map_err(|_| Status::internal("the read task failed"))
    }

    /// Waits until the compaction task has freed this replica's compacted history. That takes time in proportion to
    /// the history, so only the client's own deadline limits the wait.
    async fn swept(&self) -> Result<(), Status> {
        // A budget of 0 frees nothing and reports whether work remains.
        let is_swept = || self.0.core.write().sweep(0);
        while !is_swept() {
            if self.0.shutdown.is_cancelled() {
                return Err(Status::unavailable(SERVER_STOPPED));
            }
            tokio::time::sleep(SWEEP_POLL).await;
        }
        Ok(())
    }

    /// Admits a write or a transaction, checks its size, and returns its caller and deadline.
    fn admit(&self, request: &Request<impl Message>) -> Result<(Caller, Deadline), Status> {
        let deadline = self.0.admit(request)?;
        self.0.check_size(request.get_ref())?;
        Ok((Caller::of(request), deadline))
    }

    /// Admits a range request. A learner serves only serializable ones.
    fn admit_read(&self, request: Request<pb::RangeRequest>) -> Result<AdmittedRead, Status> {
        let is_local = request.get_ref().serializable;
        let deadline = if is_local { self.0.admit_local(&request)? } else { self.0.admit(&request)? };
        let caller = Caller::of(&request);
        Ok(AdmittedRead { range: range_request_from_wire(request.into_inner())?, caller, deadline, is_local })
    }

    async fn read(&self, admitted: AdmittedRead, chunking: Chunking) -> Reply<LazyRangeResponse> {
        self.0.confirm_read(admitted.is_local, &admitted.deadline).await?;
        let AdmittedRead { range: request, caller, deadline, .. } = admitted;
        let response = if request.range.is_single() {
            let (revision, lookup) = {
                let core = self.0.authorize(&caller, "Range", Need::Read(&request.range))?;
                (core.revision(), core.lookup(&request).map_err(|rejection| rejection_to_status(&rejection))?)
            };
            StoredRange::unless_in_memory(self.0.header(revision), lookup)
        } else {
            Box::pin(self.read_many(&caller, request)).await?
        };
        let response = match response {
            Ok(response) => response,
            Err(stored) => Box::pin(stored.response(&self.0, &caller, chunking, &deadline)).await?,
        };
        // A request that waits for the budget holds no copy of the values that are in memory.
        let permit = self.0.reserve_response(&caller, response.charged_bytes(), &deadline).await?;
        Ok(with_permit(response, permit))
    }

    /// Reads a range from a snapshot, so that the read does not block writes.
    async fn read_many(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Result<LazyRangeResponse, Box<StoredRange>>, Status> {
        let snapshot = self.0.authorize(caller, "Range", Need::Read(&request.range))?.snapshot();
        let (header, keys) = (self.0.header(snapshot.revision()), snapshot.keys_to_visit(&request));
        let read =
            move || snapshot.lookup(&request).map(|lookup| StoredRange::unless_in_memory(header, lookup));
        self.visit(keys, read).await?.map_err(|rejection| rejection_to_status(&rejection))
    }

    async fn read_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Reply<<Self as Kv>::RangeStreamStream> {
        let range = request.get_ref();
        range_request_from_wire(range.clone())?;
        let by_key =
            range.sort_target == SortTarget::Key as i32 && range.sort_order == SortOrder::Ascend as i32;
        if !by_key && range.sort_order != SortOrder::None as i32 {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        let bounds = [
            range.min_mod_revision,
            range.max_mod_revision,
            range.min_create_revision,
            range.max_create_revision,
        ];
        if bounds.iter().any(|bound| *bound != 0) {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let admitted = self.admit_read(request)?;
        self.0.confirm_read(admitted.is_local, &admitted.deadline).await?;
        Ok(Response::new(match self.read_many(&admitted.caller, admitted.range).await? {
            Ok(response) => {
                let (last, found) = response.into_parts();
                chunks(found, last).boxed()
            }
            Err(stored) => stored.stream(&self.0).boxed(),
        }))
    }

    async fn read_txn(
        &self,
        caller: &Caller,
        txn: Txn,
        deadline: &Deadline,
        chunking: Chunking,
    ) -> Result<Encoded<pb::TxnResponse>, Status> {
        self.0.confirm_read(is_local(&txn), deadline).await?;
        let snapshot = self.0.authorize(caller, "Txn", Need::Txn(&txn))?.snapshot();
        let keys = |op: &Op| if let Op::Range(range) = op { snapshot.keys_to_visit(range) } else { 0 };
        let (revision, keys, limits) = (snapshot.revision(), txn.ops().map(keys).sum(), self.0.limits);
        let header = self.0.header(revision);
        let respond = move |(succeeded, found)| {
            chunked::read_txn_response(succeeded, found, revision, header, chunking)
        };
        let read = move || {
            Ok::<_, Status>(txn_in_memory(&snapshot, &txn, &limits)?.map(respond).ok_or((snapshot, txn)))
        };
        match self.visit(keys, read).await?? {
            Ok(response) => Ok(response),
            Err((snapshot, txn)) => {
                let found = Box::pin(self.0.txn_from_disk(caller, snapshot, txn, deadline)).await?;
                self.visit(keys, move || respond(found)).await
            }
        }
    }
}

/// Splits the keys into chunks as the client reads them. The last chunk carries the header, `more` and `count`.
fn chunks(
    found: Found,
    last: pb::RangeResponse,
) -> impl Stream<Item = Result<pb::RangeStreamResponse, Status>> {
    let mut rest = found.key_values().map(key_value_into_wire).peekable();
    let mut last = Some(last);
    stream::iter(std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(kv) = rest.next_if(|kv| bytes == 0 || bytes + kv.encoded_len() <= CHUNK_BYTES) {
            bytes += kv.encoded_len();
            chunk.push(kv);
        }
        let mut response = pb::RangeResponse::default();
        if rest.peek().is_none() {
            response = last.take()?;
        }
        response.kvs = chunk;
        Some(Ok(pb::RangeStreamResponse { range_response: Some(response) }))
    }))
}

/// The error for a response whose type does not match its command. That would be a bug, but is no reason to panic.
fn unexpected_response() -> Status {
    Status::internal("the state machine returned an unexpected response type")
}
