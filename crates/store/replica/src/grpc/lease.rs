//! Implements the Lease service. Keep-alives from all streams are batched, and acknowledged once they are applied.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::lease_server::Lease;
use etcd_api::status::{NO_LEADER, SERVER_STOPPED, rejection_to_status};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use kv_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use kv_types::{Access, Command, LeaseId, Rejection, Response as Applied, Revision};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::context::Context;
use crate::metrics::Rpc;
use crate::rpc::Reply;
use crate::rpc::deadline::{Deadline, requires_leader};
use crate::rpc::size_limit::too_large_in_stream;

/// Capacity of the queue of renewals that wait for the next log entry.
const RENEWAL_QUEUE: usize = 16_384;
/// Maximum number of renewals in one log entry.
const RENEWALS_PER_ENTRY: usize = 1_024;
/// Maximum number of renewals that one stream has in flight. etcd's clients renew all their leases on one stream.
const RENEWALS_PER_STREAM: usize = 4_096;
/// How long a batch of renewals waits for the previous one. On a slow disk, waiting for its commit would double the latency.
const MAX_BATCH_WAIT: Duration = Duration::from_millis(100);
/// Responses that a keep-alive stream buffers for a client that reads slowly.
const RESPONSE_BUFFER: usize = 16;

/// Handles `etcdserverpb.Lease`.
#[derive(Clone)]
pub(crate) struct LeaseService {
    context: Arc<Context>,
    renewals: mpsc::Sender<Renewal>,
}

/// The revision and the TTL, which is 0 for an unknown lease.
type Renewed = Result<(Revision, i64), Status>;

/// A queued renewal.
struct Renewal {
    id: LeaseId,
    reply: oneshot::Sender<Renewed>,
}

impl LeaseService {
    /// Creates the service and spawns the task that batches renewals until shutdown.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let (renewals, waiting) = mpsc::channel(RENEWAL_QUEUE);
        tokio::spawn(renew_all(context.clone(), waiting));
        Self { context, renewals }
    }

    fn lease_id(&self, requested: LeaseId) -> LeaseId {
        if requested != 0 {
            return requested;
        }
        loop {
            let id = (self.context.rng.next_u64() >> 1) as LeaseId;
            if id != 0 {
                return id;
            }
        }
    }
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Reply<pb::LeaseGrantResponse> {
        let context = &self.context;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = Caller::of(&request);
            let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
            if ttl > MAX_LEASE_TTL_S {
                return Err(rejection_to_status(&Rejection::LeaseTtlTooLarge));
            }
            let command = Command::LeaseGrant { id: self.lease_id(id), ttl: ttl.max(MIN_LEASE_TTL_S) };
            let (revision, applied) = context.propose_for(caller, command, deadline).await?;
            let Applied::LeaseGrant { id, ttl } = applied else {
                return Err(Status::internal("the state machine returned an unexpected response type"));
            };
            let header = context.header(revision);
            Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl, error: String::new() }))
        };
        context.timed(Rpc::LeaseGrant, call).await
    }

    async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Reply<pb::LeaseRevokeResponse> {
        let context = &self.context;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = Caller::of(&request);
            let command = Command::LeaseRevoke { id: request.into_inner().id };
            let (revision, _) = context.propose_for(caller, command, deadline).await?;
            Ok(Response::new(pb::LeaseRevokeResponse { header: context.header(revision) }))
        };
        context.timed(Rpc::LeaseRevoke, call).await
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        self.context.admit(&request)?;
        // A lease with a long TTL is renewed less often than a token expires.
        let caller = self.context.long_running_caller(&request);
        let required = requires_leader(request.metadata());
        let (responses, out) = mpsc::channel(RESPONSE_BUFFER);
        tokio::spawn(keep_alive(self.clone(), caller, request.into_inner(), responses));
        Ok(Response::new(self.context.while_leader_is_known(required, ReceiverStream::new(out).boxed())))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        let context = &self.context;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = Caller::of(&request);
            let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
            context.read_index(&deadline).await?;
            let need = if keys { Need::Lease(id, Access::Read) } else { Need::Authenticated };
            let core = context.authorize(&caller, "LeaseTimeToLive", need)?;
            let header = context.header(core.revision());
            let response = match core.lease(id) {
                Some(lease) => pb::LeaseTimeToLiveResponse {
                    header,
                    id,
                    ttl: i64::try_from(lease.remaining_ms / 1000).unwrap_or(i64::MAX),
                    granted_ttl: lease.ttl_s,
                    keys: if keys { lease.keys } else { Vec::new() },
                },
                None => pb::LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() },
            };
            Ok(Response::new(response))
        };
        context.timed(Rpc::LeaseTimeToLive, call).await
    }

    async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Reply<pb::LeaseLeasesResponse> {
        let context = &self.context;
        let call = async {
            let deadline = context.admit(&request)?;
            context.read_index(&deadline).await?;
            let core = context.authorize(&Caller::of(&request), "LeaseLeases", Need::AllLeases)?;
            let leases = core.leases().into_iter().map(|id| pb::LeaseStatus { id }).collect();
            Ok(Response::new(pb::LeaseLeasesResponse { header: context.header(core.revision()), leases }))
        };
        context.timed(Rpc::LeaseLeases, call).await
    }
}

/// Serves one keep-alive stream. Responds to each request in order, after its renewal is applied.
async fn keep_alive(
    service: LeaseService,
    caller: Caller,
    requests: Streaming<pb::LeaseKeepAliveRequest>,
    responses: mpsc::Sender<Result<pb::LeaseKeepAliveResponse, Status>>,
) {
    let mut renewals = service.responses(&caller, requests);
    loop {
        let response = tokio::select! {
            () = service.context.shutdown.cancelled() => {
                // A full buffer means that the client is not reading. It will find the stream closed.
                let _ = responses.try_send(Err(Status::unavailable(SERVER_STOPPED)));
                return;
            }
            () = responses.closed() => return,
            response = renewals.next() => response,
        };
        let Some(response) = response else { return };
        let ends = response.is_err();
        if responses.send(response).await.is_err() || ends {
            return;
        }
    }
}

impl LeaseService {
    /// Only one request at a time waits for the shared queue. While the client does not read, this stream is not polled,
    /// and every waiting request would keep its slot from the other streams.
    fn responses<'a>(
        &'a self,
        caller: &'a Caller,
        requests: Streaming<pb::LeaseKeepAliveRequest>,
    ) -> BoxStream<'a, Result<pb::LeaseKeepAliveResponse, Status>> {
        // After an error, tonic would decode the same message again at every poll.
        let requests = stream::unfold(Some(requests), async |requests| {
            let mut requests = requests?;
            let request = requests.next().await?;
            let rest = request.is_ok().then_some(requests);
            Some((request, rest))
        });
        requests.then(move |request| self.enqueue(caller, request)).buffered(RENEWALS_PER_STREAM).boxed()
    }

    /// Queues a request's renewal, and returns the future of its response.
    async fn enqueue<'a>(
        &'a self,
        caller: &Caller,
        request: Result<pb::LeaseKeepAliveRequest, Status>,
    ) -> BoxFuture<'a, Result<pb::LeaseKeepAliveResponse, Status>> {
        let queued = match request {
            Ok(pb::LeaseKeepAliveRequest { id }) => {
                Ok((id, self.context.begin(Rpc::LeaseKeepAlive), self.renew(caller, id).await))
            }
            Err(status) => Err(too_large_in_stream(status)),
        };
        Box::pin(async move {
            let (id, call, reply) = queued?;
            let renewed = async { reply?.await.map_err(|_| Status::unavailable(SERVER_STOPPED))? };
            let (revision, ttl) = call.ended(renewed.await)?;
            Ok(pb::LeaseKeepAliveResponse { header: self.context.header(revision), id, ttl })
        })
    }

    /// Authorizes and queues a renewal. The state machine cannot authorize it, because many callers share a command.
    async fn renew(&self, caller: &Caller, id: LeaseId) -> Result<oneshot::Receiver<Renewed>, Status> {
        self.context.authorize(caller, "LeaseKeepAlive", Need::Lease(id, Access::Write)).map(drop)?;
        let (reply, renewed) = oneshot::channel();
        self.renewals.send(Renewal { id, reply }).await.map_err(|_| Status::unavailable(SERVER_STOPPED))?;
        Ok(renewed)
    }
}

/// Proposes the queued renewals as one command. Those that arrive while it is in flight form the next batch.
async fn renew_all(context: Arc<Context>, mut waiting: mpsc::Receiver<Renewal>) {
    loop {
        let mut batch = Vec::new();
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            taken = waiting.recv_many(&mut batch, RENEWALS_PER_ENTRY) => if taken == 0 { return },
        }
        // The batch goes on after the timeout.
        let _ = tokio::time::timeout(MAX_BATCH_WAIT, tokio::spawn(renew_batch(context.clone(), batch))).await;
    }
}

async fn renew_batch(context: Arc<Context>, batch: Vec<Renewal>) {
    let ids: Vec<_> = batch.iter().map(|renewal| renewal.id).collect();
    // Sending a reply fails only if its stream has ended.
    match context.propose(None, &Command::LeaseKeepAlive { ids }, Deadline::SERVER).await {
        Ok((revision, Applied::LeaseKeepAlive { ttls })) if ttls.len() == batch.len() => {
            for (renewal, ttl) in batch.into_iter().zip(ttls) {
                let _ = renewal.reply.send(Ok((revision, ttl)));
            }
        }
        other => {
            let status = other.err().unwrap_or_else(|| Status::unavailable(NO_LEADER));
            for renewal in batch {
                let _ = renewal.reply.send(Err(status.clone()));
            }
        }
    }
}
