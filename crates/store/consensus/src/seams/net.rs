//! Defines the [`Net`] seam for connections between replicas, its TCP implementation, and the [`Handshake`] through
//! which a caller adds TLS.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use connections::{Stranger, TcpPort, configure_tcp, dns};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::net::unix::UCred;

/// A boxed future that can move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A byte stream between two replicas.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// A listening port.
pub trait Listener: Send + Sync + 'static {
    /// Waits for the next connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>>;
    /// Returns the bound address.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Like [`Self::accept`], but also returns the caller's address.
    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move { Ok(Incoming::new(self.accept().await?, None)) })
    }

    /// The handshake that each connection of a peer port must complete first.
    fn handshake(&self) -> Option<Arc<dyn Handshake>> {
        None
    }
}

/// Opens ports and connections. The simulator provides its own implementation.
pub trait Net: Send + Sync + 'static {
    /// Listens on `addr`.
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Connects to a peer address: `host:port`, or `https://host:port` for a member that is listed with TLS.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;
}

/// The [`Net`] implementation over plain TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(addr).await?;
            Ok(Box::new(listener) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let stream = dns::connect(addr).await?;
            configure_tcp(&stream)?;
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.accept_incoming().await?.stream) })
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, remote) = TcpListener::accept(self).await?;
            configure_tcp(&stream)?;
            Ok(Incoming::new(Box::new(stream), Some(remote)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

impl Listener for TcpPort {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.accept_incoming().await?.stream) })
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, remote, stranger) = TcpPort::accept(self).await?;
            Ok(Incoming { stranger, ..Incoming::new(Box::new(stream), Some(remote)) })
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpPort::local_addr(self)
    }
}

/// An accepted connection, before any handshake.
pub struct Incoming {
    /// The raw stream.
    pub stream: Box<dyn Connection>,
    /// The caller's address, if the network has one.
    pub remote: Option<SocketAddr>,
    /// The calling process, if the connection is to a Unix socket.
    pub process: Option<UCred>,
    /// Set if the port serves only its own account and root, and the caller is neither.
    pub stranger: Option<Stranger>,
    /// Index of the listen address that accepted the connection, if the port has several.
    pub address_index: usize,
}

impl Incoming {
    /// Wraps a connection to a port's first address.
    pub fn new(stream: Box<dyn Connection>, remote: Option<SocketAddr>) -> Self {
        Self { stream, remote, process: None, stranger: None, address_index: 0 }
    }
}

/// A connection after its handshake.
pub struct Secured {
    /// The stream that carries the peer protocol.
    pub stream: Box<dyn Connection>,
    /// If set, the caller may act only as the member that this certificate names.
    pub certificate: Option<Arc<dyn MemberCertificate>>,
}

/// Secures the connections of a peer port. It runs in each connection's task, under the handshake deadline.
pub trait Handshake: Send + Sync + 'static {
    /// Runs the handshake. `peers` are the peer addresses in the membership and in `cluster.initial`.
    fn run(&self, incoming: Incoming, peers: Vec<String>) -> BoxFuture<'_, io::Result<Secured>>;
}

/// A replica's verified certificate.
pub trait MemberCertificate: Send + Sync + 'static {
    /// Returns the `node.name` that the certificate was issued to.
    fn name(&self) -> &str;
    /// Returns true if the certificate is valid for the host of a peer address.
    fn covers(&self, peer_addr: &str) -> bool;
    /// Returns true if the operator has allowed this name, so that it need not be in the membership.
    fn is_trusted(&self) -> bool;
    /// Reports that the caller was rejected.
    fn log_rejection(&self, reason: &str);

    /// Returns true if the certificate is revoked. The caller is then only told why it is rejected.
    fn is_revoked(&self) -> bool {
        false
    }

    /// Reports that the caller is a replica that the cluster has replaced or removed.
    fn report_replaced(&self) {}
}

/// A certificate for tests, valid for the host of its own name.
#[cfg(test)]
pub(crate) struct Named(pub(crate) &'static str);

#[cfg(test)]
impl MemberCertificate for Named {
    fn name(&self) -> &str {
        self.0
    }

    fn covers(&self, peer_addr: &str) -> bool {
        peer_addr.split(':').next() == Some(self.0)
    }

    fn is_trusted(&self) -> bool {
        false
    }

    fn log_rejection(&self, _: &str) {}
}
