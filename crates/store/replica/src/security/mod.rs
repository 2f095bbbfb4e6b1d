//! Loads a replica's TLS settings, and derives what each of its listen addresses accepts.
//!
//! | module | responsibility |
//! |---|---|
//! | `files` | the certificates of the client and peer sides, and their validation |
//! | `self_signed` | generated certificates |
//! | `rule` | allowed roles and names |
//! | `http_port` | TLS and browser protections of the client and metrics ports |
//! | `peer_port`, `source_address` | the handshake of the peer port |
//! | `replaced_hosts` | the replaced replicas that have connected |
//! | `peer_net` | outgoing peer connections |

mod files;
pub(crate) mod http_port;
mod peer_net;
mod peer_port;
mod replaced_hosts;
mod rule;
mod self_signed;
mod source_address;

use std::sync::Arc;
use std::time::SystemTime;

use consensus::{Listener, Net, RaftOptions};
use serde::Serialize;
use server_runtime::ConfigError;
use server_runtime::security::TlsMode;
use tls_kit::Tls;

use self::files::Files;
pub(crate) use self::files::Generate;
use self::http_port::HttpPort;
use self::peer_net::PeerNet;
use self::peer_port::PeerHandshake;
use self::rule::Rule;
use crate::config::{ReplicaOptions, Socket};
use crate::error::StartError;

/// The TLS settings and access rules of one replica's ports.
pub(crate) struct ReplicaSecurity {
    pub(crate) client_port: Arc<HttpPort>,
    pub(crate) metrics_port: Arc<HttpPort>,
    /// Whether a client address without a scheme is reached over TLS.
    pub(crate) clients_use_tls: bool,
    /// Whether a peer address without a scheme is reached over TLS.
    pub(crate) peers_use_tls: bool,
    /// Why callers other than replicas can use the peer port, if they can.
    pub(crate) peer_exposure: Option<&'static str>,
    is_enabled: bool,
    confines_nodes: bool,
    files: Files,
    peer_rule: Rule,
    peer_handshake: Option<Arc<PeerHandshake>>,
}

/// The JSON in the `metastore-security` metadata of a status response.
#[derive(Serialize)]
struct Report {
    secured: bool,
    tls: &'static str,
    peer_auth: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    node_identity: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_expires: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_expires: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    loaded: Option<[String; 3]>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replaced_hosts: Vec<String>,
}

impl ReplicaOptions {
    /// Rejects options and TLS files with which a replica cannot start.
    pub fn check(&self) -> Result<(), StartError> {
        crate::discovery::check(self)?;
        ReplicaSecurity::load(self, &self.check_keys()?, Generate::No).map(drop)
    }
}

impl ReplicaSecurity {
    /// Validates the settings and loads the files. `raft` has the advertised addresses.
    pub(crate) fn load(
        options: &ReplicaOptions,
        raft: &RaftOptions,
        generate: Generate,
    ) -> Result<Self, StartError> {
        let sockets = [options.connections.client()?, options.connections.metrics()?];
        Self::try_load(options, raft, &sockets, generate).map_err(|error| match error {
            ConfigError::Invalid { key, message } => StartError::Config { key, why: message },
            other => StartError::Config { key: "TLS", why: other.to_string() },
        })
    }

    fn try_load(
        options: &ReplicaOptions,
        raft: &RaftOptions,
        [client_sockets, metrics_sockets]: &[Vec<Socket>; 2],
        generate: Generate,
    ) -> Result<Self, ConfigError> {
        let files = Files::load(options, raft, generate)?;
        let peer_rule = Rule::for_peers(options)?;
        let by_mode = options.security.mode != TlsMode::Allow && !options.tls.etcd_compatible;
        Ok(Self {
            client_port: Arc::new(HttpPort::client(options, raft, &files.client, client_sockets)?),
            metrics_port: Arc::new(HttpPort::metrics(options, raft, &files.client, metrics_sockets)?),
            clients_use_tls: by_mode && options.serves_tls_to_clients(),
            peers_use_tls: by_mode && files.peer.identity().is_some(),
            peer_exposure: peer_port::exposure(options, &files, &peer_rule),
            is_enabled: options.security.enable,
            confines_nodes: options.security.enable && options.security.node_identity,
            peer_handshake: PeerHandshake::new(options, &files.peer, &peer_rule)?.map(Arc::new),
            files,
            peer_rule,
        })
    }

    /// Adds the handshake to the peer port.
    pub(crate) fn peer_listener(&self, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        match &self.peer_handshake {
            Some(handshake) => peer_port::with_handshake(listener, handshake.clone()),
            None => listener,
        }
    }

    /// Adds TLS to the connections to peers.
    pub(crate) fn peer_net(&self, net: Arc<dyn Net>) -> Arc<dyn Net> {
        let (rule, connector) = (self.peer_rule.clone(), self.files.peer.connector());
        let connector = match self.files.peer_is_generated {
            true => connector.without_verification(),
            false => connector.with_rule(move |identity| rule.check(identity)),
        };
        Arc::new(PeerNet::new(net, connector, self.peers_use_tls))
    }

    /// The current state as JSON, for `metactl cluster status`.
    pub(crate) fn report(&self) -> String {
        let expiries: Vec<_> =
            [&self.files.client, &self.files.peer].into_iter().flat_map(Tls::expiries).collect();
        let earliest = |is_ca| {
            let ends = expiries.iter().filter(|expiry| expiry.is_ca == is_ca).map(|expiry| expiry.not_after);
            Some(ends.min()?.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
        };
        let report = Report {
            secured: self.is_enabled,
            node_identity: self.confines_nodes,
            tls: match self.client_port.accepts() {
                (false, _) => "off",
                (true, false) => "require",
                (true, true) if self.clients_use_tls => "prefer",
                (true, true) => "allow",
            },
            peer_auth: self.peer_exposure.is_none(),
            certificate_expires: earliest(false),
            ca_expires: earliest(true),
            loaded: self.files.client.fingerprints().map(|it| [it.certificate, it.ca, it.crl]),
            replaced_hosts: self
                .peer_handshake
                .as_ref()
                .map(|port| port.replaced.recent())
                .unwrap_or_default(),
        };
        serde_json::to_string(&report).unwrap_or_default()
    }
}
