//! Implements [`Kv`] for [`EtcdKv`] with etcd's gRPC calls.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_api::convert;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest, Revision,
    Txn, TxnReply,
};
use tonic::{Request, Response, Status};

use super::EtcdKv;
use super::activity::{Activity, Observed};
use super::connection::{Repeat, timed};
use super::login::Line;
use crate::inspect::Inspect;
use crate::kv::{Kv, KvError, LeaseGranted, Revisioned, Usage, WatchRequest, Watcher};

/// gRPC's NOT_FOUND.
const NOT_FOUND: i32 = 5;
/// gRPC's FAILED_PRECONDITION, which etcd returns if a lease already exists.
const FAILED_PRECONDITION: i32 = 9;

fn kv_client(channel: Line) -> KvClient<Line> {
    KvClient::new(channel).max_decoding_message_size(usize::MAX)
}

fn revision(header: Option<pb::ResponseHeader>) -> Revision {
    header.map_or(0, |header| header.revision)
}

/// Maps a response that violates the protocol to an unknown outcome.
fn bad_response(error: convert::BadResponse) -> KvError {
    KvError::Unknown(error.to_string())
}

impl EtcdKv {
    /// Makes a unary call. `send` runs once for each attempt.
    pub(super) async fn unary<M: Clone + Sync, T, F>(
        &self,
        repeat: Repeat,
        message: M,
        send: impl Fn(Line, Request<M>) -> F + Sync,
    ) -> Result<T, KvError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let call = |line, limit| send(line, timed(message.clone(), limit));
        Ok(self.connections.call(repeat, call).await?.into_inner())
    }

    /// Makes a unary call whose response can have any size, and so times out only when no more of it arrives.
    async fn observed<M: Clone + Sync, T, F>(
        &self,
        repeat: Repeat,
        message: M,
        send: impl Fn(KvClient<Observed>, Request<M>) -> F + Sync,
    ) -> Result<T, KvError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let activity = Activity::default();
        let client = |line| KvClient::new(activity.observe(line)).max_decoding_message_size(usize::MAX);
        let call = |line, limit| send(client(line), timed(message.clone(), limit));
        Ok(self.connections.call_observed(repeat, &activity, call).await?.into_inner())
    }
}

#[async_trait]
impl Kv for EtcdKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let send = |mut client: KvClient<_>, request| async move { client.range(request).await };
        let reply = self.observed(Repeat::Always, convert::range_request_to_wire(request), send).await?;
        Ok(Revisioned { revision: revision(reply.header), value: convert::range_reply_from_wire(reply) })
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        let send = |line, request| async move { kv_client(line).put(request).await };
        let reply = self.unary(Repeat::IfNotSent, convert::put_request_to_wire(request), send).await?;
        Ok(Revisioned { revision: revision(reply.header), value: convert::put_reply_from_wire(reply) })
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        let send = |mut client: KvClient<_>, request| async move { client.delete_range(request).await };
        let reply = self.observed(Repeat::IfNotSent, convert::delete_request_to_wire(request), send).await?;
        Ok(Revisioned { revision: revision(reply.header), value: convert::delete_reply_from_wire(reply) })
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let repeat = if txn.is_read_only() { Repeat::Always } else { Repeat::IfNotSent };
        let send = |mut client: KvClient<_>, request| async move { client.txn(request).await };
        let reply = self.observed(repeat, convert::txn_to_wire(txn), send).await?;
        let revision = revision(reply.header);
        let value = convert::txn_reply_from_wire(reply).map_err(bad_response)?;
        Ok(Revisioned { revision, value })
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        let send = |line, request| async move { kv_client(line).compact(request).await };
        self.unary(Repeat::IfNotSent, pb::CompactionRequest { revision, physical: false }, send)
            .await
            .map(drop)
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        // Choosing the id here makes the grant safe to retry: "lease already exists" means that an attempt succeeded.
        let chosen = if id != 0 { id } else { (self.connections.rng().next_u64() >> 1).max(1) as LeaseId };
        let message = pb::LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: chosen };
        let send = |line, request| async move { LeaseClient::new(line).lease_grant(request).await };
        let repeat = if id == 0 { Repeat::Overlapping } else { Repeat::IfNotSent };
        match self.unary(repeat, message, send).await {
            Ok(reply) => Ok(LeaseGranted { id: reply.id, ttl: Duration::from_secs(reply.ttl.max(0) as u64) }),
            Err(KvError::Rejected { code: FAILED_PRECONDITION, .. }) if id == 0 => {
                let left = self.lease_keep_alive(chosen).await?;
                let gone = || KvError::Unknown("the lease was granted but has already expired".into());
                Ok(LeaseGranted { id: chosen, ttl: left.ok_or_else(gone)? })
            }
            Err(error) => Err(error),
        }
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let call = |channel: Line, limit| async move {
            let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
            let mut responses =
                LeaseClient::new(channel).lease_keep_alive(timed(requests, limit)).await?.into_inner();
            responses.message().await?.ok_or_else(|| Status::unavailable("the keep-alive stream ended"))
        };
        let reply = self.connections.call(Repeat::Overlapping, call).await?;
        Ok((reply.ttl > 0).then(|| Duration::from_secs(reply.ttl as u64)))
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        let mut tries = 0;
        let call = |channel: Line, limit| {
            tries += 1;
            let request = timed(pb::LeaseRevokeRequest { id }, limit);
            async move { LeaseClient::new(channel).lease_revoke(request).await }
        };
        match self.connections.call(Repeat::Overlapping, call).await {
            Ok(_) => Ok(()),
            // An earlier attempt whose response was lost may have revoked it. Either way, the lease is gone.
            Err(KvError::Rejected { code: NOT_FOUND, .. }) if tries > 1 => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let send = |line, request| async move { LeaseClient::new(line).lease_time_to_live(request).await };
        let reply = self.unary(Repeat::Always, pb::LeaseTimeToLiveRequest { id, keys: false }, send).await?;
        Ok((reply.ttl >= 0).then(|| Duration::from_secs(reply.ttl as u64)))
    }

    async fn usage(&self) -> Result<Option<Revisioned<Usage>>, KvError> {
        let send = |line, request| async move { MaintenanceClient::new(line).status(request).await };
        let reply = self.unary(Repeat::Always, pb::StatusRequest {}, send).await?;
        // etcd has no feature level. Its size includes old versions, so deleting keys does not reduce it.
        let is_reported = reply.feature_level > 0 && reply.db_size_quota > 0;
        let value =
            Usage { used: reply.db_size_in_use.unsigned_abs(), quota: reply.db_size_quota.unsigned_abs() };
        Ok(is_reported.then(|| Revisioned { revision: revision(reply.header), value }))
    }

    fn inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }

    fn endpoints(&self) -> Vec<String> {
        self.connections.endpoints()
    }

    fn apart(&self) -> Option<Arc<dyn Kv>> {
        Some(Arc::new(Self { connections: Arc::new(self.connections.apart()?) }))
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        super::watch::start(std::sync::Arc::clone(&self.connections), request).await
    }
}
