//! Creates the gRPC channel to one endpoint: a TCP address or a Unix socket, with or without TLS.

use std::fmt::Display;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use connections::dns;
use etcd_api::socket_url::SocketUrl;
use hyper_util::rt::TokioIo;
use tls_kit::{ALPN_GRPC, Connector, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Uri};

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
        return Ok(lazy(endpoint(SocketDialer::AUTHORITY, options)?, dialer, options.connect_timeout));
    }
    if !is_https(name) {
        return Ok(lazy(endpoint(name, options)?, TcpDialer, options.connect_timeout));
    }
    let origin = name.parse::<Uri>().map_err(|error| invalid(&error))?;
    let endpoint = endpoint(&name[HTTPS.len()..], options)?.origin(origin);
    // TLS 1.2 adds two round trips to that of TCP.
    Ok(lazy(endpoint, TlsDialer::new(connector.clone()), options.connect_timeout.saturating_mul(3)))
}

/// Applies the timeout inside the dialer. tonic does not report its own as a connect error, so a write that was never
/// sent would have an unknown outcome.
fn lazy<D, S>(endpoint: Endpoint, dialer: D, timeout: Duration) -> Channel
where
    D: Service<Uri, Response = TokioIo<S>, Future = BoxFuture<TokioIo<S>, io::Error>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    endpoint.connect_timeout(Duration::MAX).connect_with_connector_lazy(WithTimeout { dialer, timeout })
}

struct WithTimeout<D> {
    dialer: D,
    timeout: Duration,
}

impl<D, T: 'static> Service<Uri> for WithTimeout<D>
where
    D: Service<Uri, Response = T, Future = BoxFuture<T, io::Error>>,
{
    type Response = T;
    type Error = io::Error;
    type Future = BoxFuture<T, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connected = tokio::time::timeout(self.timeout, self.dialer.call(uri));
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "timed out while connecting");
        Box::pin(async move { connected.await.map_err(timed_out)? })
    }
}

async fn connect(uri: &Uri, default_port: u16) -> io::Result<TcpStream> {
    let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port));
    let stream = dns::connect(&format!("{host}:{port}")).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens plain connections for tonic's `Endpoint::connect_with_connector`. Unlike tonic's own, it tolerates slow DNS.
#[derive(Debug, Clone, Copy)]
pub struct TcpDialer;

impl Service<Uri> for TcpDialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(async move { connect(&uri, 80).await.map(TokioIo::new) })
    }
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
            let stream = connect(&uri, 443).await?;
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

#[cfg(test)]
mod tests {
    use kv_types::PutRequest;

    use super::*;
    use crate::{EtcdKv, Kv};

    #[tokio::test(start_paused = true)]
    async fn a_write_is_not_sent_if_its_connection_times_out() {
        // The kernel accepts the connection, and nothing responds to the TLS handshake.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = EtcdOptions { call_timeout: Duration::from_millis(3200), ..EtcdOptions::default() };
        let kv = EtcdKv::connect([format!("https://{}", silent.local_addr().unwrap())], options).unwrap();
        let error = kv.put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.unwrap_err();
        assert!(matches!(error, KvError::NotSent(_)), "{error:?}");
    }
}
