//! Implements openraft's network traits: pipelined appends on a persistent connection, votes and checkpoints.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use kv_types::controls::{Control, active};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;

use crate::checkpoint::send::{Push, is_rejection};
use crate::checkpoint::store::{CheckpointData, Checkpoints};
use crate::config::Timing;
use crate::retry;
use crate::seams::net::BoxFuture;
use crate::state::State;
use crate::state::election_hold::ElectionHold;
use crate::transport::link::{Link, LinkError, Pending, SILENT};
use crate::transport::message::{Append, Reply, Request};
use crate::transport::peers::{PeerLinks, Peers};
use crate::types::member::Member;
use crate::types::{LogId, TypeConfig, Vote};

/// Maximum number of appends in flight to one peer. After an error, openraft resumes from the last acknowledged one.
const PIPELINE: usize = 32;

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type AppendStream<'s> =
    std::pin::Pin<Box<dyn Stream<Item = RpcResult<AppendResult<TypeConfig>>> + Send + 's>>;

/// Creates openraft's network clients.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Arc<Peers>,
    pub(crate) timing: Timing,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) state: Arc<State>,
    pub(crate) hold: Arc<ElectionHold>,
}

/// openraft's client for one peer. Heartbeats use a separate client.
pub(crate) struct PeerClient {
    peers: Arc<Peers>,
    heartbeats: bool,
    target: u64,
    /// The address at creation. Until a move is committed, the member may be at its old one, so use [`Self::links`].
    first_addr: String,
    /// Minimum timeout of a call. openraft cancels no vote and no heartbeat, so every call needs its own timeout.
    floor: Duration,
    /// Present while the peer fails to store a checkpoint.
    rejected: Option<retry_policy::Backoff>,
    checkpoints: Arc<Checkpoints>,
    state: Arc<State>,
    hold: Arc<ElectionHold>,
}

impl NetworkFactory {
    fn client(&self, target: u64, node: &Member, heartbeats: bool) -> PeerClient {
        PeerClient {
            peers: self.peers.clone(),
            heartbeats,
            target,
            first_addr: node.peer_addr.clone(),
            floor: self.timing.append_floor,
            rejected: None,
            checkpoints: self.checkpoints.clone(),
            state: self.state.clone(),
            hold: self.hold.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> PeerClient {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> PeerClient {
        self.client(target, node, true)
    }
}

impl PeerClient {
    /// Returns the connections to the peer's current address.
    fn links(&self) -> Arc<PeerLinks> {
        self.peers.links(self.target, &self.first_addr)
    }

    fn append_link(&self, links: &PeerLinks) -> Arc<Link> {
        if self.heartbeats { links.heartbeats.clone() } else { links.appends.clone() }
    }

    fn deadline(&self, option: &RPCOption) -> Duration {
        option.soft_ttl().max(self.floor)
    }

    /// The timeout of a call whose response waits for the peer's disk. Sending it again would not speed that up, so it
    /// lasts as long as the connection does.
    fn sync_deadline(&self, option: &RPCOption) -> Duration {
        self.deadline(option).max(SILENT)
    }

    fn append_deadline(&self, option: &RPCOption) -> Duration {
        if self.heartbeats { self.deadline(option) } else { self.sync_deadline(option) }
    }

    /// Sends a checkpoint. If the peer cannot store it, this waits before it fails, because openraft retries at once.
    async fn push(&mut self, vote: Vote, data: CheckpointData) -> std::io::Result<Vote> {
        let (checkpoints, to) = (&*self.checkpoints, self.target);
        let generation = data.generation.as_ref().map(|generation| generation.number);
        let (peers, workers, receivers) = (&*self.peers, &*checkpoints.workers, &checkpoints.receivers);
        let push = Push { peers, workers, receivers, to, first_addr: &self.first_addr, vote, data };
        let pushed = checkpoints.storage.readers.unless_released(generation, push.run()).await;
        if let Some(error) = pushed.as_ref().err().filter(|error| is_rejection(error)) {
            // The log after that checkpoint is of no use to it.
            receivers.lock().remove(&to);
            let backoff = self.rejected.get_or_insert_with(|| {
                tracing::warn!(member = format!("{to:x}"), %error, "member cannot catch up; retrying with backoff");
                retry::REJECTED_TRANSFER.start_seeded(peers.me.member_id ^ to)
            });
            tokio::time::sleep(backoff.next_delay()).await;
        }
        pushed.inspect(|_| self.rejected = None)
    }

    async fn control(&self, request: Request, timeout: Duration) -> RpcResult<Reply> {
        let links = self.links();
        let reply = links.control.call(request, vec![], timeout).await;
        reply.map_err(rpc_error).inspect_err(|_| links.mark_failed())
    }

    /// Requests a vote or a pre-vote.
    async fn campaign(&self, request: Request, timeout: Duration) -> RpcResult<VoteResponse<TypeConfig>> {
        if let Some(reason) = self.state.why_not_leader() {
            return Err(Unreachable::from_string(reason).into());
        }
        match self.control(request, timeout).await? {
            Reply::Vote(response) => Ok(response.into()),
            other => Err(unexpected(&other)),
        }
    }
}

/// Returns the last entry that a peer has once it accepts the request.
fn last_of(rpc: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)
}

/// Ends a stream that keeps the log from being purged: openraft postpones a purge while a stream reads below it, so
/// a follower that is slower than the writes would let the log grow without bound. It gets a checkpoint instead.
fn check_lag(acknowledged: Option<LogId>, checkpoints: &Checkpoints) -> RpcResult<()> {
    let overdue = checkpoints.purge_overdue.load(Ordering::Relaxed);
    if acknowledged.is_some_and(|last| last.index < overdue) {
        return Err(Unreachable::from_string("the member is too far behind to catch up from the log").into());
    }
    Ok(())
}

async fn start_append(link: &Link, rpc: AppendEntriesRequest<TypeConfig>) -> RpcResult<Pending> {
    let (append, payloads) = Append::split(rpc).map_err(|e| RPCError::Unreachable(Unreachable::new(&e)))?;
    link.start(Request::Append(append), payloads).await.map_err(rpc_error)
}

async fn await_append(pending: Pending, timeout: Duration) -> RpcResult<AppendResult<TypeConfig>> {
    match pending.wait(timeout).await.map_err(rpc_error)? {
        Reply::Append(result) => Ok(result.into()),
        other => Err(unexpected(&other)),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = CheckpointData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let pending = start_append(&self.append_link(&self.links()), rpc).await?;
        await_append(pending, self.append_deadline(&option)).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<AppendStream<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let timeout = self.append_deadline(&option);
        let links = self.links();
        let link = self.append_link(&links);
        let checkpoints: &'s Checkpoints = &self.checkpoints;
        // `then` sends the requests strictly in order; only the waits for responses overlap.
        let started = input.then(move |rpc| {
            let link = link.clone();
            async move { (last_of(&rpc), rpc.entries.is_empty(), start_append(&link, rpc).await) }
        });
        let responses = started.map(move |(last, is_heartbeat, started)| async move {
            let response = match started {
                Ok(pending) => await_append(pending, timeout).await,
                Err(error) => Err(error),
            };
            if !is_heartbeat && matches!(response, Ok(Ok(_))) {
                check_lag(last, checkpoints)?;
            }
            // Injected bug: a missing response counts as an acknowledgement.
            if response.is_err() && active(Control::AckBeforeQuorum) { Ok(Ok(last)) } else { response }
        });
        let responses = responses.buffered(PIPELINE).inspect(move |result| {
            if result.is_err() {
                links.mark_failed();
            }
        });
        Box::pin(async move { Ok(Box::pin(responses) as AppendStream<'s>) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.campaign(Request::Vote(rpc.into()), self.sync_deadline(&option)).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if self.hold.is_held() {
            // A rejection from term 0 changes nothing, whereas openraft would log an error as an unreachable peer.
            return Ok(VoteResponse::new(Vote::new(0, self.target), None, false));
        }
        let response = self.campaign(Request::PreVote(rpc.into()), self.deadline(&option));
        self.hold.requesting(self.target, response).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, CheckpointData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            done = self.push(vote, snapshot.snapshot) => match done {
                Ok(vote) => Ok(SnapshotResponse { vote }),
                Err(error) => Err(Unreachable::new(&error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        match self.control(Request::TransferLeader(req.into()), self.deadline(&option)).await? {
            Reply::TransferLeader(None) => Ok(Ok(())),
            Reply::TransferLeader(Some(reason)) => Err(NetworkError::from_string(reason).into()),
            other => Err(unexpected(&other)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(retry::REPLICATION.start_seeded(self.peers.me.member_id ^ self.target)))
    }
}

fn rpc_error(error: LinkError) -> RPCError<TypeConfig> {
    match error {
        LinkError::Unreachable { .. } => Unreachable::new(&error).into(),
        LinkError::NoResponse(_) => NetworkError::new(&error).into(),
    }
}

fn unexpected(reply: &Reply) -> RPCError<TypeConfig> {
    Unreachable::from_string(format!("unexpected response from the peer: {reply:?}")).into()
}
