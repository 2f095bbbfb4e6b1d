//! Implements the Election service. The first waiter in a queue is the leader, and its key holds the proclaimed value.

use std::pin::Pin;

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::mvccpb::event::EventType;
use etcd_api::pb::v3electionpb::election_server::Election;
use etcd_api::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use futures_util::{Stream, StreamExt};
use kv_types::kv::prefix_end;
use kv_types::{LeaseId, Op, PutRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::wait_queue::{Call, WaitQueues, as_etcd, changes, prefix};
use crate::rpc::Reply;
use crate::rpc::deadline::requires_leader;

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const NO_KEY: &str = "\"leader\" field must be provided";
/// Responses that are buffered for an observer that reads slowly.
const OBSERVE_BUFFER: usize = 16;

/// Handles `v3electionpb.Election`.
#[derive(Clone)]
pub(crate) struct ElectionService(pub(crate) WaitQueues);

impl ElectionService {
    async fn run_campaign(&self, request: Request<CampaignRequest>) -> Result<CampaignResponse, Status> {
        let (call, CampaignRequest { name, lease, value }) = self.0.begin(request);
        let waiter = self.0.join(&call, &name, lease, value.clone()).await?;
        if waiter.value != value {
            self.set_value(&call, (waiter.key.clone(), waiter.revision), waiter.lease, value).await?;
        }
        if !self.0.wait(&call, &waiter).await? {
            return Err(Status::unknown(NOT_LEADER));
        }
        let leader = LeaderKey { name, key: waiter.key, rev: waiter.revision, lease: waiter.lease };
        Ok(CampaignResponse { header: waiter.header, leader: Some(leader) })
    }

    /// Replaces a candidate's value and attaches its key to `lease`. With lease 0 the key keeps its lease.
    async fn set_value(
        &self,
        call: &Call,
        waiter: (Bytes, i64),
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let put = PutRequest {
            key: waiter.0.clone(),
            value,
            lease,
            ignore_lease: lease == 0,
            ..PutRequest::default()
        };
        let response = self.0.change(call, waiter, Op::Put(put)).await?;
        if response.succeeded { Ok(response.header) } else { Err(Status::unknown(NOT_LEADER)) }
    }
}

/// Sends each leader's key and proclaimed values to `out`, until the client disconnects or a request fails.
async fn observe(
    queues: &WaitQueues,
    call: &Call,
    name: &Bytes,
    out: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<!, Status> {
    let send = async |header, kv| {
        let sent = out.send(Ok(LeaderResponse { header, kv: Some(kv) })).await;
        sent.map_err(|_| Status::cancelled("the observer disconnected"))
    };
    loop {
        let (header, leader) = queues.first(call, name).await?;
        let start_revision = header.map_or(0, |header| header.revision) + 1;
        let (key, range_end) = match &leader {
            Some(leader) => (leader.key.clone(), Bytes::new()),
            None => {
                let all = prefix(name);
                let end = prefix_end(&all);
                (all, end)
            }
        };
        let has_leader = leader.is_some();
        if let Some(leader) = leader {
            send(header, leader).await?;
        }
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut responses = queues.watch(call, create);
        'led: while let Some(response) = responses.next().await {
            let response = response?;
            let header = response.header;
            for event in changes(response)? {
                let proclaimed = event.kv.filter(|_| has_leader && event.r#type == i32::from(EventType::Put));
                let Some(proclaimed) = proclaimed else { break 'led };
                send(header, proclaimed).await?;
            }
        }
    }
}

#[tonic::async_trait]
impl Election for ElectionService {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Reply<CampaignResponse> {
        self.run_campaign(request).await.map(Response::new).map_err(as_etcd)
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Reply<ProclaimResponse> {
        let (call, ProclaimRequest { leader, value }) = self.0.begin(request);
        let leader = leader.ok_or_else(|| Status::unknown(NO_KEY))?;
        let header =
            self.set_value(&call, (leader.key, leader.rev), leader.lease, value).await.map_err(as_etcd)?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Reply<LeaderResponse> {
        let (call, LeaderRequest { name }) = self.0.begin(request);
        let (header, kv) = self.0.first(&call, &name).await.map_err(as_etcd)?;
        let kv = Some(kv.ok_or_else(|| Status::unknown(NO_LEADER))?);
        Ok(Response::new(LeaderResponse { header, kv }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Reply<Self::ObserveStream> {
        let context = &self.0.context;
        context.admit(&request).map_err(as_etcd)?;
        let required = requires_leader(request.metadata());
        let (call, LeaderRequest { name }) = self.0.begin(request);
        let (out, responses) = mpsc::channel(OBSERVE_BUFFER);
        let queues = self.0.clone();
        tokio::spawn(async move {
            let Err(status) = tokio::select! {
                ended = observe(&queues, &call, &name, &out) => ended,
                () = out.closed() => return,
            };
            // Sending fails only if the client has disconnected.
            let _ = out.send(Err(as_etcd(status))).await;
        });
        Ok(Response::new(context.while_leader_is_known(required, ReceiverStream::new(responses).boxed())))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Reply<ResignResponse> {
        let (call, ResignRequest { leader }) = self.0.begin(request);
        let LeaderKey { key, rev, .. } = leader.ok_or_else(|| Status::unknown(NO_KEY))?;
        let delete = Op::delete(key.clone());
        let response = self.0.change(&call, (key, rev), delete).await.map_err(as_etcd)?;
        Ok(Response::new(ResignResponse { header: response.header }))
    }
}
