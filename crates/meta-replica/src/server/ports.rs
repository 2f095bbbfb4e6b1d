//! Binds a replica's ports. One port may listen on several TCP addresses and Unix sockets.

use std::io;
use std::net::SocketAddr;

use futures_util::future::select_all;
use meta_raft::{BoxFuture, Connection, Incoming, Listener};
use process_kit::net::{BindError, Binding, Listen};
use process_kit::security::TlsMode;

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
        let tls = &options.tls;
        let open_to_clients = [&tls.client_plaintext[..], &tls.client_mixed].concat();
        let has_peer_ca = !tls.peer_ca_file.as_os_str().is_empty();
        let client = [client, client_also].concat();
        let mut client = bind_all(options, client, tls.require_client_cert, &open_to_clients).await?;
        let mut peer =
            bind_all(options, [peer, peer_also].concat(), has_peer_ca, &tls.peer_plaintext).await?;
        let mut metrics = bind_all(options, metrics, tls.require_client_cert, &tls.metrics_plaintext).await?;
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

/// Binds a port's addresses. If it `requires_cert`, only its `plaintext` addresses are reported as open.
async fn bind_all(
    options: &ReplicaOptions,
    wanted: Vec<Listen>,
    requires_cert: bool,
    plaintext: &[SocketAddr],
) -> Result<Vec<Box<dyn Listener>>, BindError> {
    let is_mutual = options.insecure && requires_cert && options.security.mode == TlsMode::Require;
    let mut open: Vec<Box<dyn Listener>> = Vec::new();
    for listen in wanted {
        let is_protected = options.security.enable || is_mutual && !plaintext.contains(&listen.addr);
        let binding = Binding::new(listen).protected(is_protected).reuse_port(options.connections.reuse_port);
        open.push(Box::new(binding.bind().await?));
    }
    Ok(open)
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
