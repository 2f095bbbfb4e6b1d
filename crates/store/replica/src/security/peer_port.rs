//! Runs the TLS handshake of the peer port, and passes the caller's certificate on to the peer server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use consensus::{BoxFuture, Connection, Handshake, Incoming, Listener, MemberCertificate, Secured};
use server_runtime::ConfigError;
use server_runtime::browser::host_of;
use tls_kit::{AcceptPolicy, Accepted, Acceptor, ClientAuth, Identity, Tls, log_rejection};

use super::files::{Files, allows_plain};
use super::peer_net::buffered;
use super::replaced_hosts::ReplacedHosts;
use super::rule::Rule;
use super::source_address;
use crate::config::ReplicaOptions;

const LISTENER: &str = "peer";

/// The handshake of a peer port with TLS on at least one address.
pub(super) struct PeerHandshake {
    acceptor: Acceptor,
    /// For each address, whether it serves without TLS.
    is_plain: Vec<bool>,
    verifies_address: bool,
    /// With `security.enable`, the value of `security.trusted-peers`.
    trusted: Option<Vec<String>>,
    pub(super) replaced: Arc<ReplacedHosts>,
}

impl PeerHandshake {
    /// Returns `None` if the port has no TLS.
    pub(super) fn new(options: &ReplicaOptions, tls: &Tls, rule: &Rule) -> Result<Option<Self>, ConfigError> {
        let keys = &options.tls;
        let is_plain: Vec<_> =
            options.peer_addresses().iter().map(|it| keys.peer_plaintext.contains(it)).collect();
        // A restriction without a certificate and a CA would have no effect, so the acceptor reports it.
        let is_restricted = rule.restricts() || !keys.peer_ca_file.as_os_str().is_empty();
        if !is_plain.contains(&false) || tls.identity().is_none() && !is_restricted {
            return Ok(None);
        }
        let verifies = tls.options().ca.is_set() || rule.restricts();
        let (client_auth, rule) =
            (if verifies { ClientAuth::Required } else { ClientAuth::None }, rule.clone());
        let mut policy = AcceptPolicy::new(LISTENER, client_auth).with_rule(move |it| rule.check(it));
        (policy.allow_plain, policy.alpn) = (allows_plain(options), &[]);
        if options.security.enable {
            policy = policy.admitting_revoked();
        }
        Ok(Some(Self {
            replaced: Arc::default(),
            acceptor: tls.acceptor(policy)?,
            is_plain,
            verifies_address: keys.verify_peer_address,
            trusted: options.security.enable.then(|| keys.trusted_peers.clone()),
        }))
    }

    async fn secure(&self, incoming: Incoming, peers: &[String]) -> Option<Secured> {
        let Incoming { stream, remote, address_index, .. } = incoming;
        if self.is_plain.get(address_index) == Some(&true) {
            return Some(Secured { stream, certificate: None });
        }
        let Accepted { stream, identity, is_revoked, .. } =
            self.acceptor.accept(buffered(stream), remote).await?;
        if let Some(identity) = identity.as_ref().filter(|_| self.verifies_address) {
            let verified = source_address::verify(identity, remote?.ip(), peers).await;
            verified.inspect_err(|reason| log_rejection(LISTENER, remote, reason)).ok()?;
        }
        let Some(trusted) = &self.trusted else {
            return Some(Secured { stream: Box::new(stream), certificate: None });
        };
        let identity = identity?;
        let (is_trusted, replaced) = (trusted.contains(&identity.common_name), self.replaced.clone());
        let certificate = Certificate { identity, remote, is_trusted, is_revoked, replaced };
        Some(Secured { stream: Box::new(stream), certificate: Some(Arc::new(certificate)) })
    }
}

impl Handshake for PeerHandshake {
    fn run(&self, incoming: Incoming, peers: Vec<String>) -> BoxFuture<'_, io::Result<Secured>> {
        Box::pin(async move {
            self.secure(incoming, &peers).await.ok_or_else(|| io::Error::other("the TLS handshake failed"))
        })
    }
}

struct Certificate {
    identity: Arc<Identity>,
    remote: Option<SocketAddr>,
    is_trusted: bool,
    is_revoked: bool,
    replaced: Arc<ReplacedHosts>,
}

impl MemberCertificate for Certificate {
    fn name(&self) -> &str {
        &self.identity.common_name
    }

    fn covers(&self, peer_addr: &str) -> bool {
        self.identity.covers(&host_of(peer_addr))
    }

    fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    fn log_rejection(&self, reason: &str) {
        log_rejection(LISTENER, self.remote, reason);
    }

    fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    fn report_replaced(&self) {
        // The source address may be that of a gateway.
        let source = || self.remote.map(|remote| remote.ip().to_string());
        let host = self.identity.hosts().into_iter().next().or_else(source);
        self.replaced.record(self.name(), &host.unwrap_or_default());
    }
}

/// Why callers other than replicas can use the peer port, if they can.
pub(super) fn exposure(options: &ReplicaOptions, files: &Files, rule: &Rule) -> Option<&'static str> {
    let (keys, ca) = (&options.tls, &files.peer.options().ca);
    if files.peer.identity().is_none() || allows_plain(options) || !keys.peer_plaintext.is_empty() {
        Some("it accepts plain text")
    } else if !ca.is_set() {
        Some("it requires no certificate")
    } else if ca.path == files.client.options().ca.path && !rule.restricts() {
        Some("it accepts the certificates of clients")
    } else {
        None
    }
}

pub(super) fn with_handshake(
    listener: Box<dyn Listener>,
    handshake: Arc<PeerHandshake>,
) -> Box<dyn Listener> {
    Box::new(PeerListener { listener, handshake })
}

struct PeerListener {
    listener: Box<dyn Listener>,
    handshake: Arc<PeerHandshake>,
}

impl Listener for PeerListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        self.listener.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        self.listener.accept_incoming()
    }

    fn handshake(&self) -> Option<Arc<dyn Handshake>> {
        Some(self.handshake.clone())
    }
}
