//! Implements the wait queue behind locks and elections.
//!
//! Each waiter has a key under a common prefix, attached to its lease, and the oldest key is first. etcd's client
//! libraries use the same layout, so both kinds of waiter can share a queue.
//!
//! The queue is an in-process client of the KV and Lease services, and uses the caller's credentials.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::convert::txn_to_wire;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_server::Kv;
use etcd_api::pb::etcdserverpb::lease_server::Lease;
use etcd_api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::pb::etcdserverpb::response_op::Response as Reply;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::pb::mvccpb::KeyValue;
use etcd_api::status::{DEADLINE_EXCEEDED, SERVER_STOPPED};
use futures_util::{StreamExt, stream};
use kv_types::controls::{Control, active};
use kv_types::kv::prefix_end;
use kv_types::{Compare, LeaseId, Op, Revision, Txn};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use crate::auth::caller::Caller;
use crate::context::Context;
use crate::grpc::kv::KvService;
use crate::grpc::lease::LeaseService;
use crate::rpc::deadline::client_timeout;
use crate::watch::Responses;

/// TTL in seconds of the lease that is granted to a caller that passes none.
const DEFAULT_LEASE_TTL_S: i64 = 60;

/// Operations on the wait queues of locks and elections.
#[derive(Clone)]
pub(crate) struct WaitQueues {
    pub(crate) context: Arc<Context>,
    pub(crate) kv: KvService,
    pub(crate) lease: LeaseService,
}

/// The metadata and credentials that a call passes on to its in-process requests.
#[derive(Clone)]
pub(crate) struct Call {
    metadata: MetadataMap,
    caller: Caller,
}

/// A caller's entry in a wait queue.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    /// The key that represents the waiter. Deleting it removes the waiter from the queue.
    pub(crate) key: Bytes,
    pub(crate) lease: LeaseId,
    /// The key's create revision, which orders the queue: the lowest is first.
    pub(crate) revision: Revision,
    /// The key's value when the waiter joined.
    pub(crate) value: Bytes,
    /// The header of the transaction that created or found the key.
    pub(crate) header: Option<pb::ResponseHeader>,
    prefix: Bytes,
    /// True if this call created the key, false if another call with the same lease did.
    is_new: bool,
    is_first: bool,
}

impl WaitQueues {
    /// Splits a request into its call and its message.
    pub(crate) fn begin<T>(&self, request: Request<T>) -> (Call, T) {
        let caller = self.context.long_running_caller(&request);
        let (metadata, _, message) = request.into_parts();
        (Call { metadata, caller }, message)
    }

    /// Joins the queue `name`, or returns the waiter that the lease already has in it.
    pub(crate) async fn join(
        &self,
        call: &Call,
        name: &Bytes,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Waiter, Status> {
        let lease = if lease == 0 { self.grant(call).await? } else { lease };
        let prefix = prefix(name);
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from([&prefix[..], format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
        let mut request = txn_to_wire(Txn {
            compare: vec![Compare::absent(key.clone())],
            success: vec![Op::put_leased(key.clone(), value.clone(), lease)],
            failure: vec![Op::get(key.clone())],
        });
        let oldest = pb::request_op::Request::RequestRange(oldest(&prefix));
        let oldest = pb::RequestOp { request: Some(oldest) };
        request.success.push(oldest.clone());
        request.failure.push(oldest);
        let response = self.kv.txn(request_for(call, request)).await?.into_inner();
        let is_new = response.succeeded;
        let mut ranges = response.responses.into_iter().filter_map(|reply| match reply.response {
            Some(Reply::ResponseRange(range)) => Some(range.kvs.into_iter().next()),
            _ => None,
        });
        let known = if is_new { None } else { ranges.next().flatten() };
        let (revision, value) = match known {
            Some(known) => (known.create_revision, known.value),
            None => (response.header.map_or(0, |header| header.revision), value),
        };
        let is_first = ranges.next().flatten().is_none_or(|oldest| oldest.create_revision >= revision);
        Ok(Waiter { key, lease, revision, value, header: response.header, prefix, is_new, is_first })
    }

    async fn grant(&self, call: &Call) -> Result<LeaseId, Status> {
        let request = pb::LeaseGrantRequest { ttl: DEFAULT_LEASE_TTL_S, id: 0 };
        Ok(self.lease.lease_grant(request_for(call, request)).await?.into_inner().id)
    }

    /// Waits until all earlier waiters have left the queue. Returns false if this waiter's key was deleted meanwhile.
    /// If the wait is cancelled or fails, a key that this call created is deleted.
    pub(crate) async fn wait(&self, call: &Call, waiter: &Waiter) -> Result<bool, Status> {
        // Injected bug: every caller gets the lock immediately.
        if waiter.is_first || active(Control::LockOutOfTurn) {
            return Ok(true);
        }
        let mut waiting = LeaveOnDrop {
            queues: self,
            call,
            waiter: waiter.is_new.then(|| (waiter.key.clone(), waiter.revision)),
        };
        let limit = client_timeout(&call.metadata).unwrap_or(Duration::MAX);
        let waited = tokio::time::timeout(limit, self.wait_for_turn(call, waiter)).await;
        let kept = waited.map_err(|_| Status::deadline_exceeded(DEADLINE_EXCEEDED))??;
        waiting.waiter = None;
        Ok(kept)
    }

    async fn wait_for_turn(&self, call: &Call, waiter: &Waiter) -> Result<bool, Status> {
        loop {
            let request = pb::RangeRequest {
                max_create_revision: waiter.revision - 1,
                sort_order: SortOrder::Descend.into(),
                ..oldest(&waiter.prefix)
            };
            let (header, before) = self.range_first(call, request).await?;
            let Some(before) = before else { break };
            self.wait_for_delete(call, before.key, header.map_or(0, |header| header.revision)).await?;
        }
        let request = pb::RangeRequest { key: waiter.key.clone(), ..pb::RangeRequest::default() };
        let (_, own) = self.range_first(call, request).await?;
        Ok(own.is_some_and(|own| own.create_revision == waiter.revision))
    }

    /// Returns the oldest key of the queue `name`, which is the lock holder or the leader.
    pub(crate) async fn first(
        &self,
        call: &Call,
        name: &Bytes,
    ) -> Result<(Option<pb::ResponseHeader>, Option<KeyValue>), Status> {
        self.range_first(call, oldest(&prefix(name))).await
    }

    async fn range_first(
        &self,
        call: &Call,
        request: pb::RangeRequest,
    ) -> Result<(Option<pb::ResponseHeader>, Option<KeyValue>), Status> {
        let response = self.kv.range(request_for(call, request)).await?.into_inner();
        Ok((response.header, response.kvs.into_iter().next()))
    }

    /// Waits until `key`, which existed at `revision`, is deleted.
    async fn wait_for_delete(&self, call: &Call, key: Bytes, revision: Revision) -> Result<(), Status> {
        let no_puts = pb::watch_create_request::FilterType::Noput.into();
        let create = pb::WatchCreateRequest {
            key,
            start_revision: revision + 1,
            filters: vec![no_puts],
            ..pb::WatchCreateRequest::default()
        };
        let mut responses = self.watch(call, create);
        while let Some(response) = responses.next().await {
            if !changes(response?)?.is_empty() {
                return Ok(());
            }
        }
        Err(Status::unavailable(SERVER_STOPPED))
    }

    /// Opens an in-process watch with the caller's permissions.
    pub(crate) fn watch(&self, call: &Call, create: pb::WatchCreateRequest) -> Responses {
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The request stream stays open, so the watch lasts until the responses are dropped.
        let requests = stream::iter([Ok(create)]).chain(stream::pending());
        self.context.serve_watches(call.caller.clone(), requests.boxed(), false, None)
    }

    /// Applies `change` in a transaction whose precondition is that `key` still has the create revision `revision`.
    pub(crate) async fn change(
        &self,
        call: &Call,
        (key, revision): (Bytes, Revision),
        change: Op,
    ) -> Result<pb::TxnResponse, Status> {
        let txn = Txn {
            compare: vec![Compare::created_at(key, revision)],
            success: vec![change],
            ..Txn::default()
        };
        Ok(self.kv.txn(request_for(call, txn_to_wire(txn))).await?.into_inner())
    }
}

/// Deletes a waiter's key when dropped, unless the wait completed. This covers a client that disconnects or times out.
struct LeaveOnDrop<'a> {
    queues: &'a WaitQueues,
    call: &'a Call,
    waiter: Option<(Bytes, Revision)>,
}

impl Drop for LeaveOnDrop<'_> {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        let (queues, mut call) = (self.queues.clone(), self.call.clone());
        // The caller's deadline may have passed, so the delete uses the server's timeout.
        call.metadata.remove("grpc-timeout");
        tokio::spawn(async move {
            let delete = Op::delete(waiter.0.clone());
            if let Err(status) = queues.change(&call, waiter, delete).await {
                tracing::debug!(%status, "failed to delete the key of a cancelled waiter; it expires with its lease");
            }
        });
    }
}

/// Returns the events of a watch response, or an error if the watch was denied or its history was compacted.
pub(crate) fn changes(response: pb::WatchResponse) -> Result<Vec<etcd_api::pb::mvccpb::Event>, Status> {
    match response {
        pb::WatchResponse { canceled: true, cancel_reason, .. } if !cancel_reason.is_empty() => {
            Err(Status::permission_denied(cancel_reason))
        }
        pb::WatchResponse { canceled: true, .. } => Err(Status::unavailable(
            "metastore: the history was compacted during the wait; retry the request",
        )),
        pb::WatchResponse { events, .. } => Ok(events),
    }
}

/// Returns the key prefix of the queue `name`.
pub(crate) fn prefix(name: &Bytes) -> Bytes {
    [&name[..], b"/"].concat().into()
}

fn oldest(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..pb::RangeRequest::default()
    }
}

fn request_for<T>(call: &Call, message: T) -> Request<T> {
    let mut extensions = Extensions::default();
    extensions.insert(call.caller.clone());
    Request::from_parts(call.metadata.clone(), extensions, message)
}

/// Maps rejections to `UNKNOWN`, as etcd's Lock and Election services do. Retryable errors keep their code.
pub(crate) fn as_etcd(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::PermissionDenied
        | Code::Unauthenticated => Status::unknown(status.message()),
        _ => status,
    }
}
