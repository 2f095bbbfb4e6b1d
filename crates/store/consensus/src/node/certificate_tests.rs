//! Tests that a caller with a certificate can act only as the member that the certificate names.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::forwarding_tests::{SOON, alone_on};
use crate::bootstrap::discovery::Candidate;
use crate::bootstrap::paxos::{self, Ballot};
use crate::membership::admission::{AdmissionRequest, AdmissionResponse, call};
use crate::seams::net::Named;
use crate::transport::frame::MAX_SHORT_BYTES;
use crate::transport::link;
use crate::transport::message::{Append, Hello, Purpose, Request};
use crate::transport::peer_error::PeerError;
use crate::transport::peers::{LocalIdentity, Peers};
use crate::types::Vote;
use crate::types::member_record::MemberV1;
use crate::{
    BoxFuture, Connection, Handshake, Incoming, Listener, MemberChange, Net, RaftHandle, Secured, TcpNet,
};

/// Gives the next callers a certificate of this name.
struct NextCaller(Mutex<&'static str>);

impl Handshake for NextCaller {
    fn run(&self, incoming: Incoming, _: Vec<String>) -> BoxFuture<'_, io::Result<Secured>> {
        let certificate = Arc::new(Named(*self.0.lock()));
        Box::pin(std::future::ready(Ok(Secured { stream: incoming.stream, certificate: Some(certificate) })))
    }
}

struct Port(Box<dyn Listener>, Arc<NextCaller>);

impl Listener for Port {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        self.0.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn handshake(&self) -> Option<Arc<dyn Handshake>> {
        Some(self.1.clone())
    }
}

/// The cluster of member `r1`.
struct Rig {
    handle: RaftHandle,
    addr: String,
    caller: Arc<NextCaller>,
    me: LocalIdentity,
}

impl Rig {
    async fn start() -> Self {
        let caller = Arc::new(NextCaller(Mutex::new("r1")));
        let (handle, addr) =
            alone_on(Box::new(Port(TcpNet.bind("127.0.0.1:0").await.unwrap(), caller.clone()))).await;
        let status = handle.status().borrow().clone();
        let me = LocalIdentity {
            cluster_id: status.cluster_id,
            cluster_name: "test".into(),
            member_id: status.member_id,
        };
        Self { handle, addr, caller, me }
    }

    async fn discovery(&self) -> link::Stream {
        let hello = self.me.hello(Purpose::Discovery, 0);
        link::open(&TcpNet, &hello, &self.addr, SOON).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_hello_of_an_unsupported_protocol_or_of_another_cluster_is_rejected() {
    let rig = Rig::start().await;
    let rejection =
        async |hello: Hello| link::open(&TcpNet, &hello, &rig.addr, SOON).await.map(drop).unwrap_err();
    let hello = |purpose| Hello { protocol: 1, ..rig.me.hello(purpose, rig.me.member_id) };
    for purpose in [Purpose::Discovery, Purpose::Checkpoint, Purpose::FetchCheckpoint] {
        let error = rejection(hello(purpose)).await;
        assert!(error.to_string().contains("peer protocol 1 is not supported"), "{error}");
    }
    let supported = rig.me.hello(Purpose::Discovery, rig.me.member_id);
    let error = rejection(Hello { cluster_name: "other".into(), ..supported }).await;
    assert!(matches!(PeerError::of(&error), Some(PeerError::OtherCluster(..))), "{error}");
    rig.handle.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_sends_no_request_in_another_name() {
    let rig = Rig::start().await;
    let id = rig.me.member_id;
    let requests = |sender, name: &str| {
        let vote = Vote::new_committed(0, sender);
        let append = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        let campaign =
            || VoteRequest { vote: Vote::new(0, sender), last_log_id: None, leadership_transfer_from: None };
        let member = |name: &str| MemberV1 {
            name: name.into(),
            peer_addr: rig.addr.clone(),
            client_addr: "client".into(),
        };
        [
            Request::Append(Append::split(append).unwrap().0),
            Request::Vote(campaign().into()),
            Request::PreVote(campaign().into()),
            Request::Announce { id: sender, member: member("r1") },
            Request::Announce { id, member: member(name) },
        ]
    };
    for (requests, is_served) in [(requests(id, "r1"), true), (requests(99, "r2"), false)] {
        for (index, request) in requests.into_iter().enumerate() {
            let peers = Peers::new(Arc::new(TcpNet), rig.me.clone(), SOON);
            let response = peers.links(id, &rig.addr).control.call(request, vec![], SOON).await;
            assert_eq!(response.is_ok(), is_served, "request {index}: {response:?}");
        }
    }
    rig.handle.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_certificate_for_its_name_and_host_probes_and_claims_a_slot() {
    let rig = Rig::start().await;
    let add = MemberChange::Add { id: 2, peer_addr: "r2:1".into(), learner: true };
    rig.handle.change_members(add, SOON).await.unwrap();
    for (certificate, claims, is_admitted) in
        [("r3", "r2", false), ("r3", "r3", false), ("r2", "r4", false), ("r2", "r2", true)]
    {
        *rig.caller.0.lock() = certificate;
        let advertised =
            MemberV1 { name: claims.into(), peer_addr: "r2:1".into(), client_addr: String::new() };
        let caller = Candidate { id: 5, member: advertised.clone(), initial: vec![] };
        // The encoding of `FormationRequest::Probe`.
        let probed = link::ask(&mut rig.discovery().await, &(0u32, &caller, 0u64, 0u32)).await;
        assert_eq!(probed.is_ok(), certificate == claims);
        let request = AdmissionRequest::Admit { nonce: 5, advertised, level: u32::MAX };
        let response =
            call(&TcpNet, rig.me.hello(Purpose::Discovery, 0), &rig.addr, SOON, &request).await.unwrap();
        assert_eq!(
            matches!(response, AdmissionResponse::Member { .. }),
            is_admitted,
            "{certificate}: {response:?}"
        );
    }
    rig.handle.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_an_initial_member_proposes_a_formation() {
    let rig = Rig::start().await;
    for (certificate, is_served) in [("r1", true), ("r2", false)] {
        *rig.caller.0.lock() = certificate;
        // The encoding of `FormationRequest::Vote`.
        let vote = (1u32, rig.me.member_id, paxos::Request::Prepare(Ballot { round: 1, proposer: 5 }));
        let response = link::ask(&mut rig.discovery().await, &vote).await;
        assert_eq!(response.is_ok(), is_served, "{certificate}");
    }
    rig.handle.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_oversized_discovery_request_is_rejected_before_its_body_arrives() {
    let rig = Rig::start().await;
    let mut stream = rig.discovery().await;
    // The paused clock stands still while a blocking task runs, so the handshake deadline cannot close the connection.
    let (done, waiting) = std::sync::mpsc::channel::<()>();
    let time_limit = tokio::task::spawn_blocking(move || waiting.recv_timeout(SOON));
    stream.write_all(&(MAX_SHORT_BYTES as u64 + 1).to_le_bytes()).await.unwrap();
    tokio::select! {
        read = stream.read_u8() => assert!(read.is_err()),
        _ = time_limit => panic!("the connection is still open"),
    }
    drop(done);
    rig.handle.shutdown().await;
}
