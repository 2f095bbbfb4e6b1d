//! Admits a replica with an empty data directory to its member slot, and queries a peer's feature level and members.
//!
//! A connection carries one request and one response.

use std::io;
use std::time::Duration;

use kv_types::limits::{FEATURE_LEVEL, MIN_FEATURE_LEVEL};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use super::forwarder::ChangeForwarder;
use crate::seams::net::{MemberCertificate, Net};
use crate::transport::certificate::{reject, require_name};
use crate::transport::frame::{self, Outgoing};
use crate::transport::link::{self, Stream, ask};
use crate::transport::message::{Admission, Hello, PROTOCOL_OF_ADMISSION, Purpose};
use crate::types::member_record::MemberV1;

/// Timeout for committing a slot claim.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the response: [`ADMIT_TIMEOUT`] plus network time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// A request from a joining replica, or a feature level query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdmissionRequest {
    /// A replica with an empty data directory claims its member slot.
    Admit {
        /// The temporary id that the replica generated.
        nonce: u64,
        /// Its name and addresses.
        advertised: MemberV1,
        /// The highest feature level that its binary supports.
        level: u32,
    },
    /// Asks for the highest feature level that the receiver supports.
    Level,
    /// Asks for the name of a member. Only replicas of a secured cluster send it.
    MemberName {
        /// The caller's cluster.
        cluster_id: u64,
        /// The member's id.
        id: u64,
    },
}

/// The response to an [`AdmissionRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdmissionResponse {
    /// The claim succeeded.
    Member {
        /// The replica's permanent member id.
        id: u64,
        /// The id of the cluster that it joined.
        cluster_id: u64,
    },
    /// The replica should retry: it has no slot yet, no leader responded, or its certificate does not match the slot.
    Wait(String),
    /// The claim is rejected permanently, for this reason.
    Rejected(String),
    /// The highest feature level that the receiver supports.
    Level(u32),
    /// The member's name, if the receiver lists it.
    MemberName(Option<String>),
}

/// Sends a request to a peer. `hello` identifies the caller; its protocol and purpose are overwritten.
pub(crate) async fn call(
    net: &dyn Net,
    hello: Hello,
    addr: &str,
    connect: Duration,
    request: &AdmissionRequest,
) -> io::Result<AdmissionResponse> {
    let hello = Hello { protocol: PROTOCOL_OF_ADMISSION, purpose: Purpose::Discovery, ..hello };
    let mut stream = link::open(net, &hello, addr, connect).await?;
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, ask(&mut stream, request)).await;
    response.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??.head()
}

/// Returns the highest feature level that a member supports.
pub(crate) async fn level_of(net: &dyn Net, hello: Hello, addr: &str, connect: Duration) -> io::Result<u32> {
    match call(net, hello, addr, connect, &AdmissionRequest::Level).await {
        Ok(AdmissionResponse::Level(level)) => Ok(level),
        Err(error) => Err(error),
        Ok(other) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("unexpected response: {other:?}")))
        }
    }
}

/// Responds to a peer's request. `forwarder` is `None` until this replica is a running member.
pub(crate) async fn respond(
    stream: &mut Stream,
    cluster_id: u64,
    forwarder: Option<&ChangeForwarder>,
    certificate: Option<&dyn MemberCertificate>,
) -> io::Result<()> {
    let Some(frame) = frame::read_short(stream).await? else { return Ok(()) };
    let response = match frame.head::<AdmissionRequest>()? {
        AdmissionRequest::Level => AdmissionResponse::Level(FEATURE_LEVEL),
        AdmissionRequest::MemberName { cluster_id: asked, id } => {
            let forwarder = forwarder.filter(|_| asked == cluster_id);
            let member = forwarder.and_then(|it| Some(it.status.borrow().member(id)?.member.clone()));
            AdmissionResponse::MemberName(member.filter(|it| !it.is_vacant()).map(|it| it.name))
        }
        AdmissionRequest::Admit { nonce, advertised, level } => {
            match (check_claim(certificate, &advertised), forwarder) {
                (Err(error), _) => AdmissionResponse::Wait(error.to_string()),
                (Ok(()), None) => AdmissionResponse::Wait("the member is still starting".into()),
                (Ok(()), Some(forwarder)) => admit(forwarder, cluster_id, nonce, &advertised, level).await,
            }
        }
    };
    frame::write(stream, &Outgoing::new(&response, vec![])?).await?;
    stream.flush().await
}

/// A slot is added by its address, so only a certificate for that host may claim it.
fn check_claim(certificate: Option<&dyn MemberCertificate>, advertised: &MemberV1) -> io::Result<()> {
    require_name(certificate, &advertised.name)?;
    match certificate.filter(|certificate| !certificate.covers(&advertised.peer_addr)) {
        None => Ok(()),
        Some(certificate) => Err(reject(
            certificate,
            &format!("the certificate is not valid for the slot at {:?}", advertised.peer_addr),
        )),
    }
}

async fn admit(
    forwarder: &ChangeForwarder,
    cluster_id: u64,
    nonce: u64,
    advertised: &MemberV1,
    level: u32,
) -> AdmissionResponse {
    let needed = forwarder.handler.state.feature_level().max(MIN_FEATURE_LEVEL);
    if level < needed {
        return AdmissionResponse::Rejected(format!(
            "the cluster has feature level {needed}, but this version of metastored supports only {level}: \
             use a newer version"
        ));
    }
    match forwarder.admit(nonce, advertised, ADMIT_TIMEOUT).await {
        Admission::Member(id) => AdmissionResponse::Member { id, cluster_id },
        Admission::NoSlot => AdmissionResponse::Wait(format!(
            "a cluster already exists; waiting to be added to it: run metactl member add {} --peer {}",
            advertised.name, advertised.peer_addr
        )),
        Admission::Rejected(reason) => AdmissionResponse::Rejected(reason),
    }
}
