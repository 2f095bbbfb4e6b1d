//! Accepts peer connections, validates their hello and serves their requests.
//!
//! The port opens before this replica has a cluster, so that replicas can discover each other. Until openraft runs,
//! only discovery requests and copies of records are served. Appends on one connection are passed to openraft and
//! acknowledged in arrival order; all other requests run concurrently.
//!
//! If the port's handshake yields a certificate, the caller may act only as the member that it names.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use connections::{Activity, HANDSHAKE_TIMEOUT, Limiter, ListenerKind};
use kv_types::Revision;
use openraft::raft::AppendEntriesRequest;
use parking_lot::RwLock;
use raft_storage::Wal;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc};
use tokio::task::JoinSet;

use super::caller_check::CallerCheck;
use super::record_server::RecordServer;
use super::{checkpoint_server, elections};
use crate::adapter::Raft;
use crate::adapter::log_store::QUEUE_BYTES;
use crate::bootstrap::discovery::{self, Discovery};
use crate::checkpoint::store::Checkpoints;
use crate::leader::clocks::ClockService;
use crate::leader::handler::LeaderHandler;
use crate::leader::read_index::ReadQueue;
use crate::membership::admission;
use crate::membership::forwarder::ChangeForwarder;
use crate::monitor::suspicion::Suspicion;
use crate::seams::net::{BoxFuture, Handshake, Incoming, Listener, MemberCertificate, Secured};
use crate::transport::beacon::Beacons;
use crate::transport::certificate::{reject, require_name};
use crate::transport::frame::{self, Frame, Outgoing};
use crate::transport::idle;
use crate::transport::link::{Call, Stream, buffered, progress_report, write_frames};
use crate::transport::message::{
    Forwarded, Hello, HelloReply, MAGIC, MembershipResponse, NotLeader, PROTOCOL_OF_ADMISSION,
    PROTOCOL_OF_REPAIR, Purpose, Reply, Request,
};
use crate::transport::peer_error::{OTHER_CLUSTER, REMOVED, REPLACED};
use crate::types::TypeConfig;

/// A connection that is idle for this long is closed. A live peer reconnects.
const IDLE: Duration = Duration::from_secs(300);
/// Per-connection limit on requests in flight, and on responses waiting to be written.
const MAX_IN_FLIGHT: usize = 256;
/// Per-connection limit on the entries that await their acknowledgement: one sync in progress, and a full queue.
const MAX_UNSYNCED_BYTES: usize = 2 * QUEUE_BYTES;

/// The components that serve peers once openraft is running.
pub(crate) struct Running {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) raft: Raft,
    pub(crate) wal: Arc<Wal>,
    pub(crate) handler: LeaderHandler,
    pub(crate) members: ChangeForwarder,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) installer: checkpoint_server::Installer,
    /// Notified whenever a connection from the leader closes.
    pub(crate) leader_left: Arc<Notify>,
    pub(crate) suspicion: Arc<Suspicion>,
    pub(crate) beacons: Beacons,
    pub(crate) callers: CallerCheck,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) clocks: Arc<ClockService>,
}

/// The server on the peer port.
pub(crate) struct PeerServer {
    /// Changes once if this replica takes the name of the cluster that it joins.
    pub(crate) cluster_name: RwLock<String>,
    pub(crate) discovery: Arc<Discovery>,
    /// Set once this replica is a member.
    pub(crate) records: OnceLock<RecordServer>,
    pub(crate) running: RwLock<Option<Arc<Running>>>,
}

impl PeerServer {
    /// Accepts connections until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, listener: Box<dyn Listener>) {
        let mut connections = JoinSet::new();
        let limiter = Limiter::new(ListenerKind::Peer);
        loop {
            let (incoming, permit) = limiter.accept(|| listener.accept_incoming()).await;
            while connections.try_join_next().is_some() {}
            let (server, handshake) = (self.clone(), listener.handshake());
            connections.spawn(async move {
                let served = Box::pin(server.serve(incoming, handshake, permit.activity()));
                if let Some(Err(error)) = permit.run(HANDSHAKE_TIMEOUT, served).await {
                    tracing::debug!(%error, "failed to serve a peer connection");
                }
            });
        }
    }

    async fn serve(
        &self,
        incoming: Incoming,
        handshake: Option<Arc<dyn Handshake>>,
        activity: Activity,
    ) -> io::Result<()> {
        if let Some(stranger) = &incoming.stranger {
            // A port check closes its socket at once, which leaves no account to name.
            if stranger.uid().is_some() {
                tracing::warn!(
                    reason = stranger.rejection(),
                    "rejected a peer connection of another account"
                );
            }
            return Ok(());
        }
        let Secured { stream, certificate } = match handshake {
            Some(handshake) => handshake.run(incoming, self.discovery.peer_addresses()).await?,
            None => Secured { stream: incoming.stream, certificate: None },
        };
        let certificate = certificate.as_deref();
        let mut stream = buffered(stream);
        let Some(frame) = frame::read_short(&mut stream).await? else { return Ok(()) };
        let hello = frame.head::<Hello>()?;
        let running = self.running.read().clone();
        let changes = self.discovery.subscribe();
        let mut rejection = match certificate.filter(|certificate| certificate.is_revoked()) {
            Some(revoked) => Some(reject_revoked(revoked, &hello, running.as_deref()).await),
            None => self.check_hello(&hello, running.as_deref()),
        };
        // Discovery is open to replicas that are not members; its requests are checked one by one.
        let member = running.as_deref().zip(certificate).filter(|_| hello.purpose != Purpose::Discovery);
        if let (None, Some((running, certificate))) = (&rejection, member) {
            let verified = running.callers.verify(hello.from, certificate).await;
            rejection = verified.inspect_err(|reason| certificate.log_rejection(reason)).err();
        }
        let reply = rejection.clone().map_or(HelloReply::Welcome, HelloReply::Rejected);
        frame::write(&mut stream, &Outgoing::new(&reply, vec![])?).await?;
        stream.flush().await?;
        if let Some(reason) = rejection {
            tracing::debug!(from = hello.from, reason, "rejected a peer connection");
            return Ok(());
        }
        // Discovery is one short exchange that its caller retries, so the handshake deadline covers all of it.
        if hello.purpose != Purpose::Discovery {
            activity.establish();
            if let Some(running) = &running {
                running.members.peers.count_traffic(&mut stream, hello.from);
            }
        }
        let served = self.serve_purpose(stream, &hello, running.clone(), certificate);
        let Some((running, certificate)) = member else { return served.await };
        tokio::select! {
            served = served => served,
            () = running.callers.removed(hello.from, changes) => {
                Err(reject(certificate, &format!("{:x} is no longer a member", hello.from)))
            }
        }
    }

    async fn serve_purpose(
        &self,
        mut stream: Stream,
        hello: &Hello,
        running: Option<Arc<Running>>,
        certificate: Option<&dyn MemberCertificate>,
    ) -> io::Result<()> {
        match (hello.purpose, running) {
            (Purpose::Discovery, running) if hello.protocol == PROTOCOL_OF_ADMISSION => {
                let cluster_id = running.as_ref().map_or(0, |running| running.cluster_id);
                let members = running.as_ref().map(|running| &running.members);
                admission::respond(&mut stream, cluster_id, members, certificate).await
            }
            (Purpose::Discovery, _) => discovery::respond(&mut stream, &self.discovery, certificate).await,
            (Purpose::FetchCheckpoint, Some(running))
                if !*running.members.handler.state.is_trusted.borrow() =>
            {
                Ok(())
            }
            (Purpose::FetchCheckpoint, running) if hello.protocol == PROTOCOL_OF_REPAIR => {
                let Some(records) = self.records.get() else { return Ok(()) };
                if let (None, Some(certificate)) = (&running, certificate) {
                    records.verify(hello.from, certificate).await?;
                }
                let state = running.map(|running| running.members.handler.state.core.read().snapshot());
                records.serve(stream, state).await
            }
            (Purpose::Calls, Some(running)) => {
                let served = serve_calls(stream, running.clone(), hello.from, certificate).await;
                if running.members.status.borrow().leader == Some(hello.from) {
                    running.leader_left.notify_one();
                }
                served
            }
            (Purpose::Checkpoint, Some(running)) => running.installer.serve(stream).await,
            (Purpose::FetchCheckpoint, Some(running)) => {
                checkpoint_server::serve_fetch(stream, &running.checkpoints).await
            }
            (Purpose::Beacons, Some(running)) => running.beacons.serve(stream).await,
            (_, None) => Ok(()),
        }
    }

    fn check_hello(&self, hello: &Hello, running: Option<&Running>) -> Option<String> {
        if hello.magic != MAGIC {
            return Some("this port is for metastore replicas".into());
        }
        let Hello { purpose, protocol, .. } = *hello;
        if !purpose.protocols().contains(&protocol) {
            return Some(format!(
                "peer protocol {protocol} is not supported for {purpose:?}; this replica uses {:?}: upgrade the older replica",
                purpose.protocols()
            ));
        }
        let cluster_name = self.cluster_name.read();
        if hello.cluster_name != *cluster_name {
            return Some(format!("{OTHER_CLUSTER}{:?}, not {:?}", *cluster_name, hello.cluster_name));
        }
        if purpose == Purpose::Discovery {
            return None;
        }
        let is_repair = protocol == PROTOCOL_OF_REPAIR;
        if is_repair && self.records.get().is_some_and(|records| records.cluster_id == hello.cluster_id) {
            return None;
        }
        let Some(running) = running else { return Some("this replica has not joined a cluster yet".into()) };
        if hello.cluster_id != running.cluster_id {
            return Some(format!(
                "this replica belongs to cluster {:x}, not {:x}",
                running.cluster_id, hello.cluster_id
            ));
        }
        if hello.to != running.member_id && hello.purpose != Purpose::FetchCheckpoint {
            return Some(format!("this is member {:x}, not {:x}", running.member_id, hello.to));
        }
        None
    }
}

/// Returns the reason for the holder of a revoked certificate. [`crate::monitor::removal`] acts on it.
async fn reject_revoked(
    certificate: &dyn MemberCertificate,
    hello: &Hello,
    running: Option<&Running>,
) -> String {
    const REVOKED: &str = "the certificate is revoked";
    /// The caller has no right to follow the store's activity. A recovery raises the revision by far more than this.
    const REVISION_STEP: Revision = 1_000_000;
    /// Below the time for which a replica that boots waits for the response.
    const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
    certificate.log_rejection(REVOKED);
    let Some(running) = running.filter(|_| hello.cluster_id != 0) else { return REVOKED.to_owned() };
    if running.cluster_id != hello.cluster_id {
        certificate.report_replaced();
        let state = &running.members.handler.state;
        if running.reads.read(state.applied(), QUORUM_TIMEOUT).await.is_err() {
            return REVOKED.to_owned();
        }
        let revision = state.core.read().revision();
        return format!("{REPLACED}{}", revision - revision % REVISION_STEP);
    }
    let status = running.members.status.borrow().clone();
    if status.members.is_empty() || status.member(hello.from).is_some() {
        return REVOKED.to_owned();
    }
    certificate.report_replaced();
    REMOVED.to_owned()
}

async fn serve_calls(
    stream: Stream,
    running: Arc<Running>,
    from: u64,
    certificate: Option<&dyn MemberCertificate>,
) -> io::Result<()> {
    let (mut reader, writer) = tokio::io::split(stream);
    let (replies, to_writer) = mpsc::channel(MAX_IN_FLIGHT);
    let unsynced = Semaphore::new(MAX_UNSYNCED_BYTES);
    let (appends, appended) = mpsc::channel(MAX_IN_FLIGHT);
    let mut others = JoinSet::new();
    let read = async {
        let mut received = 0;
        loop {
            // A full queue holds responses, which show progress as well.
            let report = || drop(progress_report(received).map(|report| replies.try_send(report)));
            let Some(frame) = idle::read_reporting(&mut reader, IDLE, report).await? else { break };
            let Call { id, body } = frame.head::<Call<Request>>()?;
            received = id;
            if let Some(certificate) = certificate {
                check_sender(&body, from, certificate)?;
            }
            if let Request::Append(append) = body {
                running.suspicion.on_append();
                let bytes = frame.tail.len().min(MAX_UNSYNCED_BYTES) as u32;
                let capacity = unsynced.acquire_many(bytes).await.map_err(io::Error::other)?;
                let pending = start_append(&running, append.join(frame.tail)?).await;
                if appends.send((id, pending, capacity)).await.is_err() {
                    break;
                }
                continue;
            }
            while others.len() >= MAX_IN_FLIGHT {
                others.join_next().await;
            }
            while others.try_join_next().is_some() {}
            let (running, replies) = (running.clone(), replies.clone());
            others.spawn(async move {
                let reply = handle(&running, from, body, frame).await;
                send(&replies, id, reply).await;
            });
        }
        Ok(())
    };
    tokio::select! {
        read = read => read,
        written = write_frames(writer, to_writer, Some) => written,
        () = respond_to_appends(appended, replies.clone()) => Ok(()),
    }
}

/// Rejects an append, a vote request or an announcement in the name of another member.
fn check_sender(request: &Request, from: u64, certificate: &dyn MemberCertificate) -> io::Result<()> {
    let sender = match request {
        Request::Append(append) => append.vote.member(),
        Request::Vote(rpc) | Request::PreVote(rpc) => rpc.vote.member(),
        Request::Announce { id, member } => require_name(Some(certificate), &member.name).map(|()| *id)?,
        _ => from,
    };
    if sender == from {
        return Ok(());
    }
    Err(reject(certificate, &format!("member {from:x} sent a request in the name of {sender:x}")))
}

type AppendResponse = BoxFuture<'static, Reply>;

/// Passes an append to openraft before the next frame is read, and returns a future for its response.
async fn start_append(running: &Running, rpc: AppendEntriesRequest<TypeConfig>) -> AppendResponse {
    if let Err(reason) = elections::check_committed(&running.wal, &rpc) {
        running.members.handler.state.mark_failed(reason);
        return Box::pin(std::future::ready(Reply::Stopped));
    }
    let raft = running.raft.clone();
    let mut pending: AppendResponse = Box::pin(async move {
        match raft.append_entries(rpc).await {
            Ok(response) => Reply::Append(response.into()),
            Err(_) => Reply::Stopped,
        }
    });
    // The first poll enqueues the append. `unconstrained` keeps tokio's cooperative budget from deferring that.
    let polled = tokio::task::unconstrained(std::future::poll_fn(|cx| {
        std::task::Poll::Ready(pending.as_mut().poll(cx))
    }));
    match polled.await {
        std::task::Poll::Ready(reply) => Box::pin(std::future::ready(reply)),
        std::task::Poll::Pending => pending,
    }
}

async fn respond_to_appends(
    mut appended: mpsc::Receiver<(u64, AppendResponse, SemaphorePermit<'_>)>,
    replies: mpsc::Sender<Outgoing>,
) {
    while let Some((id, pending, _capacity)) = appended.recv().await {
        send(&replies, id, pending.await).await;
    }
    // The reader has ended, and its result ends the connection.
    std::future::pending().await
}

async fn send(replies: &mpsc::Sender<Outgoing>, id: u64, body: Reply) {
    match Outgoing::new(&Call { id, body }, vec![]) {
        // Sending fails only if the connection has closed.
        Ok(frame) => drop(replies.send(frame).await),
        Err(error) => tracing::error!(%error, "failed to encode a response to a peer"),
    }
}

async fn handle(running: &Running, from: u64, request: Request, frame: Frame) -> Reply {
    let Running { handler, members, .. } = running;
    // Reject a removed member's writes and reads, so that it detects its removal.
    let not_leader = || NotLeader { leader: None };
    let is_member = || members.status.borrow().member(from).is_some();
    let state = &members.handler.state;
    let gate = &state.votes;
    match request {
        Request::Append(_) => unreachable!("serve_calls handles appends itself, in order"),
        Request::Vote(rpc) => elections::vote(handler, gate, rpc).await,
        Request::PreVote(rpc) => elections::pre_vote(handler, gate, rpc.into()).await,
        Request::TransferLeader(rpc) => elections::transfer(handler, state, rpc.into()).await,
        Request::Forward if !is_member() => Reply::Forward(Forwarded::NotAppended(not_leader())),
        Request::ReadIndex if !is_member() => Reply::ReadIndex(Err(not_leader())),
        Request::Forward => match handler.propose_forwarded(BytesMut::from(frame.tail)).await {
            Some(forwarded) => Reply::Forward(forwarded),
            // This replica is stopping, but another leader may still commit the entry.
            None => Reply::Forward(Forwarded::Discarded),
        },
        Request::ReadIndex => match handler.read_index().await {
            Ok(index) => Reply::ReadIndex(index),
            Err(_) => Reply::ReadIndex(Err(NotLeader { leader: None })),
        },
        Request::Announce { id, member } => {
            Reply::Announce(match members.handler.announce(id, &member).await {
                MembershipResponse::Done => None,
                other => Some(format!("{other:?}")),
            })
        }
        // A peer that reaches no third member would see a tie, and raise the CORRUPT alarm.
        Request::StateHashes if !*state.is_trusted.borrow() => Reply::StateHashes(Vec::new()),
        Request::StateHashes => Reply::StateHashes(state.recent_hashes()),
        Request::Suspects { term } => Reply::Suspects(running.suspicion.holds(term)),
        Request::Clock(_) if !is_member() => Reply::Clock(None),
        Request::Clock(query) => running.clocks.respond_to_peer(&query),
        Request::Members(request) => Reply::Members(members.handler.handle(&request).await),
    }
}
