//! Creates the gRPC channel to one endpoint, over TLS for an `https` URL.

use std::io;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tls_kit::{ALPN_GRPC, Connector, Stream};
use tokio::net::TcpStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Uri};

use super::connection::{EtcdOptions, endpoint};
use crate::kv::KvError;

const HTTPS: &str = "https://";

pub(super) fn is_https(name: &str) -> bool {
    name.get(..HTTPS.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(HTTPS))
}

/// A channel that connects at its first use: through `connector` to `https://HOST:PORT`, otherwise in plain text.
pub fn channel(name: &str, options: &EtcdOptions, connector: &Connector) -> Result<Channel, KvError> {
    if !is_https(name) {
        return Ok(endpoint(name, options)?.connect_lazy());
    }
    let origin =
        name.parse().map_err(|error| KvError::NotSent(format!("{name} is not a valid endpoint: {error}")))?;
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
