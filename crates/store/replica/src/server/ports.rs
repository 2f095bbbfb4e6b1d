//! Binds a replica's ports. One port may listen on several TCP addresses and Unix sockets.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use connections::{ListenerKind, TcpPort};
use consensus::{BoxFuture, Connection, Incoming, Listener};
use futures_util::future::select_all;
use server_runtime::net::{BindError, Binding, Listen};
use server_runtime::security::TlsMode;

use super::unix_socket::UnixSocket;
use crate::config::{ReplicaOptions, listen_addresses};
use crate::error::StartError;

/// The bound listeners of a replica.
pub struct Ports {
    /// Accepts gRPC and HTTP clients.
    pub client: Box<dyn Listener>,
    /// Accepts the other replicas.
    pub peer: Box<dyn Listener>,
    /// Serves only metrics and probes. `None` if `listen.metrics` and `listen.metrics-sockets` are empty.
    pub metrics: Option<Box<dyn Listener>>,
}

impl Ports {
    /// Binds all configured listen addresses. The sockets of a port come after its TCP addresses.
    pub(crate) async fn bind(options: &ReplicaOptions) -> Result<Self, StartError> {
        let [client, peer, client_also, peer_also, metrics] = listen_addresses(options);
        let mut client = bind_all(options, ListenerKind::Client, [client, client_also].concat()).await?;
        let mut peer = bind_all(options, ListenerKind::Peer, [peer, peer_also].concat()).await?;
        let mut metrics = bind_all(options, ListenerKind::Metrics, metrics).await?;
        for socket in options.connections.client()? {
            client.push(Box::new(UnixSocket::bind(&socket).await?));
        }
        for socket in options.connections.metrics()? {
            metrics.push(Box::new(UnixSocket::bind(&socket).await?));
        }
        Ok(Self {
            client: joined(client.remove(0), client),
            peer: joined(peer.remove(0), peer),
            metrics: (!metrics.is_empty()).then(|| joined(metrics.remove(0), metrics)),
        })
    }
}

/// Binds a port's addresses. Those that require a certificate are not reported as open, and serve every account.
async fn bind_all(
    options: &ReplicaOptions,
    kind: ListenerKind,
    wanted: Vec<Listen>,
) -> Result<Vec<Box<dyn Listener>>, BindError> {
    let mut open: Vec<Box<dyn Listener>> = Vec::new();
    for listen in wanted {
        let is_mutual = requires_certificate(options, kind, listen.addr);
        let is_protected = options.security.enable || options.insecure && is_mutual;
        let binding = Binding::new(listen).protected(is_protected).reuse_port(options.connections.reuse_port);
        let listener = binding.bind().await?;
        let serves_all =
            options.security.enable || options.insecure || is_mutual || kind == ListenerKind::Metrics;
        let port = if serves_all { TcpPort::from(listener) } else { TcpPort::checking_accounts(listener) };
        // A watcher whose reads go unnoticed may be evicted.
        open.push(Box::new(if kind == ListenerKind::Client { port.with_short_send_queues() } else { port }));
    }
    Ok(open)
}

fn requires_certificate(options: &ReplicaOptions, kind: ListenerKind, address: SocketAddr) -> bool {
    let tls = &options.tls;
    // A generated certificate comes without a CA, so its port verifies no caller.
    let is_generated = |auto: bool, cert_file: &Path| auto && cert_file.as_os_str().is_empty();
    let verifies_clients =
        tls.require_client_cert && !is_generated(tls.client_auto, &options.security.cert_file);
    let is_required = match kind {
        ListenerKind::Peer => {
            !tls.peer_ca_file.as_os_str().is_empty()
                && !is_generated(tls.peer_auto, &tls.peer_cert_file)
                && !tls.peer_plaintext.contains(&address)
        }
        ListenerKind::Metrics => verifies_clients && !tls.metrics_plaintext.contains(&address),
        _ => {
            verifies_clients
                && !tls.client_plaintext.contains(&address)
                && !tls.client_mixed.contains(&address)
        }
    };
    is_required && options.security.mode == TlsMode::Require
}

fn joined(first: Box<dyn Listener>, also: Vec<Box<dyn Listener>>) -> Box<dyn Listener> {
    if also.is_empty() { first } else { Box::new(MultiListener { first, also }) }
}

/// Combines several listeners into one port, which reports the address of the first.
struct MultiListener {
    first: Box<dyn Listener>,
    also: Vec<Box<dyn Listener>>,
}

impl Listener for MultiListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.accept_incoming().await?.stream) })
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            // Dropping the other futures loses no connection.
            let accepts = std::iter::once(&self.first).chain(&self.also).map(|port| port.accept_incoming());
            let (incoming, index, _) = select_all(accepts).await;
            let mut incoming = incoming?;
            incoming.address_index = index;
            Ok(incoming)
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.first.local_addr()
    }
}
