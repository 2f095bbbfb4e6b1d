//! Creates the gRPC channel to one endpoint: a TCP address or a Unix socket, with or without TLS.

use std::fmt::Display;
use std::io;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use meta_api::socket_url::SocketUrl;
use tls_kit::{ALPN_GRPC, Connector, Stream};
use tokio::net::{TcpStream, UnixStream};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Uri};

use super::connection::{EtcdOptions, endpoint};
use crate::kv::KvError;

const HTTPS: &str = "https://";

fn is_https(name: &str) -> bool {
    name.get(..HTTPS.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(HTTPS))
}

/// Whether `name` is an `https` or a `unixs` URL.
pub(super) fn uses_tls(name: &str) -> bool {
    is_https(name) || SocketUrl::of(name).is_some_and(|socket| socket.is_tls())
}

/// A channel that connects at its first use: through `connector` to `https://HOST:PORT` and `unixs://PATH`, otherwise
/// in plain text.
pub fn channel(name: &str, options: &EtcdOptions, connector: &Connector) -> Result<Channel, KvError> {
    let invalid = |error: &dyn Display| KvError::NotSent(format!("{name} is not a valid endpoint: {error}"));
    if let Some(socket) = SocketUrl::parse(name).map_err(|error| invalid(&error))? {
        let dialer = SocketDialer::new(socket, connector.clone());
        return Ok(endpoint(SocketDialer::AUTHORITY, options)?.connect_with_connector_lazy(dialer));
    }
    if !is_https(name) {
        return Ok(endpoint(name, options)?.connect_lazy());
    }
    let origin = name.parse::<Uri>().map_err(|error| invalid(&error))?;
    let endpoint = endpoint(&name[HTTPS.len()..], options)?.origin(origin);
    // TLS 1.2 adds two round trips to that of TCP.
    let endpoint = endpoint.connect_timeout(options.connect_timeout.saturating_mul(3));
    Ok(endpoint.connect_with_connector_lazy(TlsDialer::new(connector.clone())))
}

/// Opens TLS connections for tonic's `Endpoint::connect_with_connector`, whatever the scheme of the endpoint.
#[derive(Debug, Clone)]
pub struct TlsDialer(Connector);

impl TlsDialer {
    /// Uses `connector` for each handshake.
    pub fn new(connector: Connector) -> Self {
        Self(connector)
    }
}

impl Service<Uri> for TlsDialer {
    type Response = TokioIo<Stream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
            stream.set_nodelay(true)?;
            connector.connect(host, ALPN_GRPC, stream).await.map(TokioIo::new)
        })
    }
}

/// Connects to a Unix socket for tonic's `Endpoint::connect_with_connector`, whatever the address of the endpoint.
#[derive(Debug, Clone)]
pub struct SocketDialer {
    socket: SocketUrl,
    connector: Connector,
}

impl SocketDialer {
    /// The host to give the endpoint, because a path is not a valid HTTP/2 authority.
    pub const AUTHORITY: &str = "localhost";

    /// Uses `connector` for each handshake if the scheme is `unixs`.
    pub fn new(socket: SocketUrl, connector: Connector) -> Self {
        Self { socket, connector }
    }
}

impl Service<Uri> for SocketDialer {
    type Response = TokioIo<Stream<UnixStream>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { socket, connector } = self.clone();
        Box::pin(async move {
            let stream = UnixStream::connect(socket.path()).await?;
            Ok(TokioIo::new(match socket.is_tls() {
                true => connector.connect(socket.server_name(), ALPN_GRPC, stream).await?,
                false => Stream::plain(stream),
            }))
        })
    }
}
