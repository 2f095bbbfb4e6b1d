//! Derives the TLS policy and the browser protections for each address of the client and metrics ports.

use std::net::SocketAddr;
use std::sync::Arc;

use consensus::{RaftOptions, without_scheme};
use etcd_api::socket_url::SocketUrl;
use server_runtime::ConfigError;
use server_runtime::browser::BrowserGuard;
use tls_kit::{AcceptPolicy, Acceptor, ClientAuth, Tls};

use super::files::allows_plain;
use super::rule::Rule;
use crate::config::{ReplicaOptions, Socket};

/// The addresses of one port, in the order in which they are bound.
pub(crate) struct HttpPort(Vec<HttpAddress>);

/// What one address accepts.
pub(crate) struct HttpAddress {
    /// `None` if it serves only plain text.
    pub(crate) acceptor: Option<Acceptor>,
    plain_guard: Arc<BrowserGuard>,
    tls_guard: Arc<BrowserGuard>,
}

impl HttpAddress {
    /// The guard of a connection. TLS needs no `Host` check: a browser rejects the certificate of a rebound name.
    pub(crate) fn guard(&self, is_tls: bool) -> Arc<BrowserGuard> {
        if is_tls { self.tls_guard.clone() } else { self.plain_guard.clone() }
    }
}

impl HttpPort {
    pub(super) fn client(
        options: &ReplicaOptions,
        raft: &RaftOptions,
        tls: &Tls,
        sockets: &[Socket],
    ) -> Result<Self, ConfigError> {
        // A job on this host may be able to open the socket, so its permissions cannot replace a credential.
        if let Some(socket) = sockets.iter().find(|socket| options.security.enable && socket.serves_plain) {
            let why = format!(
                "{:?} allows plain text, which security.enable forbids; use unixs://",
                socket.url.path()
            );
            return Err(ConfigError::invalid(socket.key, why));
        }
        let keys = &options.tls;
        let port = Settings { name: "client", options, raft, tls, sockets };
        port.build(&options.client_addresses(), &keys.client_plaintext, &keys.client_mixed)
    }

    pub(super) fn metrics(
        options: &ReplicaOptions,
        raft: &RaftOptions,
        tls: &Tls,
        sockets: &[Socket],
    ) -> Result<Self, ConfigError> {
        let port = Settings { name: "metrics", options, raft, tls, sockets };
        // `Replica::start_with` may be given a metrics port that the options do not list.
        let unlisted = [options.listen_client];
        match options.listen_metrics.is_empty() && sockets.is_empty() {
            true => port.build(&unlisted, &options.tls.client_plaintext, &[]),
            false => port.build(&options.listen_metrics, &options.tls.metrics_plaintext, &[]),
        }
    }

    /// The address with this index, or the first.
    pub(crate) fn address(&self, index: usize) -> &HttpAddress {
        self.0.get(index).unwrap_or(&self.0[0])
    }

    /// Whether any address accepts TLS, and whether any accepts plain text.
    pub(super) fn accepts(&self) -> (bool, bool) {
        let acceptors = || self.0.iter().map(|address| address.acceptor.as_ref());
        (
            acceptors().any(|it| it.is_some()),
            acceptors().any(|it| it.is_none_or(|it| it.policy().allow_plain)),
        )
    }
}

struct Settings<'a> {
    name: &'static str,
    options: &'a ReplicaOptions,
    raft: &'a RaftOptions,
    tls: &'a Tls,
    sockets: &'a [Socket],
}

impl Settings<'_> {
    fn build(
        &self,
        addresses: &[SocketAddr],
        plaintext: &[SocketAddr],
        mixed: &[SocketAddr],
    ) -> Result<HttpPort, ConfigError> {
        let (guard, options) = (self.guard()?, self.options);
        // etcd applies its list on every address.
        let is_listed = options.tls.etcd_compatible && !options.security.allowed_hosts.is_empty();
        let address = |address: &SocketAddr| {
            let allow_plain = allows_plain(options) || mixed.contains(address);
            Ok(HttpAddress {
                acceptor: if plaintext.contains(address) { None } else { self.acceptor(allow_plain)? },
                plain_guard: Arc::new(guard.clone().checking_host(is_listed || address.ip().is_loopback())),
                tls_guard: Arc::new(guard.clone()),
            })
        };
        // A browser cannot connect to a socket, so there is no DNS rebinding, and clients make up the host name.
        let socket = |socket: &Socket| {
            Ok(HttpAddress {
                acceptor: self.socket_acceptor(socket)?,
                plain_guard: Arc::new(guard.clone().checking_host(is_listed)),
                tls_guard: Arc::new(guard.clone()),
            })
        };
        let all = addresses.iter().map(address).chain(self.sockets.iter().map(socket));
        all.collect::<Result<_, _>>().map(HttpPort)
    }

    fn socket_acceptor(&self, socket: &Socket) -> Result<Option<Acceptor>, ConfigError> {
        if !socket.serves_tls {
            return Ok(None);
        }
        if self.tls.identity().is_none() && !self.options.tls.client_auto {
            return Err(ConfigError::invalid(socket.key, "a unixs URL needs tls.cert-file and tls.key-file"));
        }
        self.acceptor(socket.serves_plain || allows_plain(self.options))
    }

    fn acceptor(&self, allow_plain: bool) -> Result<Option<Acceptor>, ConfigError> {
        let keys = &self.options.tls;
        let rule = Rule::for_clients(self.options)?;
        let client_auth = match (keys.require_client_cert || rule.restricts(), self.tls.options().ca.is_set())
        {
            (true, _) => ClientAuth::Required,
            (false, true) => ClientAuth::Optional,
            (false, false) => ClientAuth::None,
        };
        // With `tls.client.auto`, a config check has no certificate yet.
        if self.tls.identity().is_none() && (client_auth != ClientAuth::Required || keys.client_auto) {
            return Ok(None);
        }
        let mut policy = AcceptPolicy::new(self.name, client_auth).with_rule(move |it| rule.check(it));
        policy.allow_plain = allow_plain;
        let grants_access = self.options.security.enable
            || self.options.client_cert_auth
            || client_auth == ClientAuth::Required;
        policy.reverifies_users = grants_access && !keys.etcd_compatible;
        Ok(Some(self.tls.acceptor(policy)?))
    }

    fn guard(&self) -> Result<BrowserGuard, ConfigError> {
        let security = &self.options.security;
        let guard = match self.options.tls.etcd_compatible {
            true => BrowserGuard::new(
                ("--cors", &security.allowed_origins),
                ("--host-whitelist", &security.allowed_hosts),
            ),
            false => security.browser_guard(),
        };
        let advertised = self.raft.client_addr.split(',').chain([self.raft.peer_addr.as_str()]);
        let advertised = advertised.filter(|address| SocketUrl::of(address).is_none());
        Ok(advertised.map(without_scheme).fold(guard?, BrowserGuard::advertising))
    }
}
