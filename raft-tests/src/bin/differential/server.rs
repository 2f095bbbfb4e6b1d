//! Sends a call to etcd or Metastore, and normalizes the response for comparison.

use std::time::Duration;

use anyhow::{Context as _, Result};
use etcd_api::pb::etcdserverpb as pb;
use futures_util::StreamExt as _;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::watching::{EventsByWatch, WatchStream};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A request that is sent to both stores.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    Range(pb::RangeRequest),
    RangeStream(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    Grant(pb::LeaseGrantRequest),
    /// Grants a lease with this TTL, whose id the server chooses, and revokes it.
    GrantWithServerId(i64),
    KeepAlive(pb::LeaseKeepAliveRequest),
    Revoke(pb::LeaseRevokeRequest),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    Leases,
    HashKv(pb::HashKvRequest),
    /// Lists the members. The field is the request's `linearizable` flag.
    Members(bool),
    Status,
    Alarm(pb::AlarmRequest),
    /// Replaces the watch stream with a new one.
    OpenWatchStream,
    Watch(pb::WatchCreateRequest),
    CancelWatch(i64),
    /// Collects what the watches have delivered since the last collection.
    CollectEvents,
}

/// A response without its server-specific fields: ids, terms and times.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    Grant(pb::LeaseGrantResponse),
    KeepAlive(Option<pb::LeaseKeepAliveResponse>),
    Revoke(pb::LeaseRevokeResponse),
    TimeToLive(pb::LeaseTimeToLiveResponse),
    Leases(pb::LeaseLeasesResponse),
    HashKv(pb::HashKvResponse),
    Alarm(pb::AlarmResponse),
    /// For `Members` and `Status`, whose values differ between stores: the comparable facts as text, and the revision.
    Summary(String, i64),
    Events(EventsByWatch),
}

impl Reply {
    pub(crate) fn revision(&self) -> Option<i64> {
        let header = match self {
            Self::Range(r) => &r.header,
            Self::Put(r) => &r.header,
            Self::DeleteRange(r) => &r.header,
            Self::Txn(r) => &r.header,
            Self::Compact(r) => &r.header,
            Self::Grant(r) => &r.header,
            Self::KeepAlive(r) => &r.as_ref()?.header,
            Self::Revoke(r) => &r.header,
            Self::TimeToLive(r) => &r.header,
            Self::Leases(r) => &r.header,
            Self::HashKv(r) => &r.header,
            Self::Alarm(r) => &r.header,
            Self::Summary(_, revision) => return Some(*revision),
            Self::Events(_) => return None,
        };
        header.as_ref().map(|header| header.revision)
    }
}

/// A response, or an error's gRPC code and message.
pub(crate) type CallResult = Result<Reply, (tonic::Code, String)>;

pub(crate) struct Server {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    cluster: ClusterClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    watch_stream: WatchStream,
}

/// Makes a unary call, and keeps only the revision in the response's header.
macro_rules! unary {
    ($client:expr, $method:ident, $request:expr) => {{
        let mut reply = $client.$method($request.clone()).await?.into_inner();
        normalize_header(&mut reply.header);
        reply
    }};
}

fn normalize_header(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        *header = pb::ResponseHeader { revision: header.revision, ..Default::default() };
    }
}

impl Server {
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
        let channel = endpoint.connect().await.with_context(|| format!("connecting to {address}"))?;
        Ok(Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            watch_stream: WatchStream::new(channel),
        })
    }

    /// Sends the call. A timeout is returned as an error.
    pub(crate) async fn call(&mut self, call: &Call) -> CallResult {
        let response = tokio::time::timeout(CALL_TIMEOUT, self.send(call)).await;
        let response =
            response.unwrap_or_else(|_| Err(Status::unknown(format!("no response in {CALL_TIMEOUT:?}"))));
        if let Some(revision) = response.as_ref().ok().and_then(Reply::revision) {
            self.watch_stream.revision = revision;
        }
        response.map_err(|status| (status.code(), status.message().to_owned()))
    }

    async fn send(&mut self, call: &Call) -> Result<Reply, Status> {
        Ok(match call {
            Call::Range(r) => Reply::Range(unary!(self.kv, range, r)),
            Call::RangeStream(r) => Reply::Range(self.range_stream(r).await?),
            Call::Put(r) => Reply::Put(unary!(self.kv, put, r)),
            Call::DeleteRange(r) => Reply::DeleteRange(unary!(self.kv, delete_range, r)),
            Call::Txn(r) => Reply::Txn(unary!(self.kv, txn, r)),
            Call::Compact(r) => Reply::Compact(unary!(self.kv, compact, r)),
            Call::Grant(r) => Reply::Grant(unary!(self.lease, lease_grant, r)),
            Call::GrantWithServerId(ttl) => self.grant_with_server_id(*ttl).await?,
            Call::KeepAlive(r) => Reply::KeepAlive(self.keep_alive(r).await?),
            Call::Revoke(r) => Reply::Revoke(unary!(self.lease, lease_revoke, r)),
            Call::TimeToLive(r) => {
                let mut reply = unary!(self.lease, lease_time_to_live, r);
                // etcd returns the keys in map order.
                reply.keys.sort();
                Reply::TimeToLive(reply)
            }
            Call::Leases => {
                let mut reply = unary!(self.lease, lease_leases, pb::LeaseLeasesRequest {});
                reply.leases.sort_by_key(|lease| lease.id);
                Reply::Leases(reply)
            }
            Call::HashKv(r) => Reply::HashKv(unary!(self.maintenance, hash_kv, r)),
            Call::Members(linearizable) => self.members(*linearizable).await?,
            Call::Status => self.status().await?,
            Call::Alarm(r) => Reply::Alarm(unary!(self.maintenance, alarm, r)),
            Call::OpenWatchStream => Reply::Events(self.watch_stream.open().await?),
            Call::Watch(r) => Reply::Events(self.watch_stream.create(r).await?),
            Call::CancelWatch(id) => Reply::Events(self.watch_stream.cancel(*id).await?),
            Call::CollectEvents => Reply::Events(self.watch_stream.collect_events().await?),
        })
    }

    async fn range_stream(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let mut chunks = self.kv.range_stream(request.clone()).await?.into_inner();
        let mut merged = pb::RangeResponse::default();
        while let Some(chunk) = chunks.next().await {
            let mut chunk = chunk?.range_response.unwrap_or_default();
            merged.kvs.append(&mut chunk.kvs);
            merged = pb::RangeResponse { kvs: merged.kvs, ..chunk };
        }
        normalize_header(&mut merged.header);
        Ok(merged)
    }

    async fn grant_with_server_id(&mut self, ttl: i64) -> Result<Reply, Status> {
        let mut granted = unary!(self.lease, lease_grant, pb::LeaseGrantRequest { ttl, id: 0 });
        self.lease.lease_revoke(pb::LeaseRevokeRequest { id: granted.id }).await?;
        granted.id = granted.id.signum(); // The stores choose different ids, so compare only the sign.
        Ok(Reply::Grant(granted))
    }

    async fn keep_alive(
        &mut self,
        request: &pb::LeaseKeepAliveRequest,
    ) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
        let requests = futures_util::stream::iter([*request]);
        let mut responses = self.lease.lease_keep_alive(requests).await?.into_inner();
        let mut response = responses.message().await?;
        response.iter_mut().for_each(|response| normalize_header(&mut response.header));
        Ok(response)
    }

    async fn members(&mut self, linearizable: bool) -> Result<Reply, Status> {
        let list = unary!(self.cluster, member_list, pb::MemberListRequest { linearizable });
        let members = list.members.iter().map(|member| {
            let urls = (member.peer_ur_ls.len(), member.client_ur_ls.len());
            format!("{} id {} urls {urls:?} learner {}", member.name, member.id != 0, member.is_learner)
        });
        Ok(Reply::Summary(members.collect::<Vec<_>>().join("; "), revision_of(list.header)))
    }

    async fn status(&mut self) -> Result<Reply, Status> {
        let status = self.maintenance.status(pb::StatusRequest {}).await?.into_inner();
        let header = status.header.unwrap_or_default();
        let text = format!(
            "leads {} term {} applied {} learner {} errors {:?} sizes {}",
            status.leader == header.member_id,
            status.raft_term == header.raft_term,
            (1..=status.raft_index).contains(&status.raft_applied_index),
            status.is_learner,
            status.errors,
            // The stores' sizes differ, so compare only whether the used size is within the total size.
            (0..=status.db_size).contains(&status.db_size_in_use),
        );
        Ok(Reply::Summary(text, header.revision))
    }
}

fn revision_of(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
