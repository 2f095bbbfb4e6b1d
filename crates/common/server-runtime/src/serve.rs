//! Serves HTTP to clients that may be slow, silent or many. Connections are limited, request heads have a deadline,
//! and a connection that breaks or cannot be accepted affects no other.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use connections::{HANDSHAKE_TIMEOUT, Limiter, ListenerKind, Permit, Stranger, TcpPort};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use retry_policy::Policy;
use tls_kit::{Acceptor, Identity, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::unix::UCred;
use tokio::sync::SetOnce;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::{Service, ServiceExt as _};

use crate::http_activity::{track_preface, track_requests};
use crate::outgoing::{Buffered, drive};

/// Time from an HTTP/1 response to the end of the next request head. The first request has [`HANDSHAKE_TIMEOUT`].
///
/// Load balancers reuse an idle connection for 60 s to 600 s, and respond with 502 if the server closes it first. An
/// idle connection is evicted when another needs its place.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// Interval between HTTP/2 pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// A request body may be silent for this many ping intervals. Handlers with a deadline of their own (60 s) report a
/// better error first.
const BODY_SILENCE_FACTOR: u32 = 3;
/// At shutdown, the time that a newly connected client has to send its first request.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// Length of the listen backlog that tokio requests.
const BACKLOG: usize = 1024;
/// At shutdown, how long to wait for the next connection in the backlog.
const BACKLOG_POLL_TIMEOUT: Duration = Duration::from_millis(5);

/// Serves until `end` is cancelled, then stops accepting connections and completes the requests in flight. The caller
/// must bound the time for that.
///
/// The connections count as those of `kind`, and use TLS if there is an `acceptor`. Every request has a [`Peer`] among its
/// extensions.
pub async fn serve_with<S>(
    kind: ListenerKind,
    listener: impl Into<TcpPort>,
    acceptor: Option<Acceptor>,
    service: S,
    end: CancellationToken,
) where
    S: Service<Request, Response = Response, Error = !> + Clone + Send + 'static,
    S::Future: Send,
{
    serve_within(Limiter::new(kind), listener.into(), acceptor, service, end, IDLE_TIMEOUT).await;
}

/// The other side of a connection.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// Its address, if the transport has one.
    pub address: Option<SocketAddr>,
    /// Its process, if the connection is to a Unix socket. This identifies a client in logs, and grants nothing.
    pub process: Option<UCred>,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// The holder of its verified certificate.
    pub identity: Option<Arc<Identity>>,
    /// Set if the port checks accounts, and the client runs neither as root nor as this process's account.
    pub other_account: Option<Stranger>,
}

impl Peer {
    /// Returns the client if its account is not known to belong to the cluster. See [`crate::accounts`].
    pub fn stranger(&self) -> Option<&Stranger> {
        self.other_account.as_ref().filter(|stranger| !stranger.is_admitted())
    }
}

/// Performs the TLS handshake if there is an `acceptor`. Returns `None` if it fails, or is not complete shortly after
/// `end`. The caller imposes the deadline, as [`limited_handshake`] does.
pub async fn handshake<C: AsyncRead + AsyncWrite + Unpin>(
    acceptor: Option<Acceptor>,
    stream: C,
    address: Option<SocketAddr>,
    end: CancellationToken,
) -> Option<(Stream<C>, Peer)> {
    let Some(acceptor) = acceptor else {
        return Some((Stream::plain(stream), Peer { address, ..Peer::default() }));
    };
    let accepted = tokio::select! {
        biased;
        accepted = acceptor.accept(stream, address) => accepted?,
        () = end.cancelled().then(|()| tokio::time::sleep(FIRST_REQUEST_GRACE)) => return None,
    };
    let peer =
        Peer { address, is_tls: accepted.stream.is_tls(), identity: accepted.identity, ..Peer::default() };
    Some((accepted.stream, peer))
}

async fn serve_within<S>(
    limiter: Limiter,
    listener: TcpPort,
    acceptor: Option<Acceptor>,
    service: S,
    end: CancellationToken,
    idle_timeout: Duration,
) where
    S: Service<Request, Response = Response, Error = !> + Clone + Send + 'static,
    S::Future: Send,
{
    let ping_interval = idle_timeout.min(PING_INTERVAL);
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(idle_timeout);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(ping_interval);
    let service_for = move |peer: Peer| {
        service.map_request(move |mut request: http::Request<Incoming>| {
            request.extensions_mut().insert(peer.clone());
            request.map(|body| limit_silence(Body::new(body), ping_interval * BODY_SILENCE_FACTOR))
        })
    };
    let connections = TaskTracker::new();
    let handshake_timeout = idle_timeout.min(HANDSHAKE_TIMEOUT);
    let next = || listener.accept();
    let begin = |((stream, address, other_account), permit)| {
        let (builder, service_for, end) = (builder.clone(), service_for.clone(), end.clone());
        let opened = handshake(acceptor.clone(), stream, Some(address), end.clone());
        let opened = opened
            .map(|opened| opened.map(|(stream, peer)| (stream, service_for(Peer { other_account, ..peer }))));
        connections.spawn(limited_handshake(permit, handshake_timeout, builder, opened, end, Duration::MAX));
    };
    accept(|| limiter.accept(next).map(Ok), begin, &end).await;
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Fails a request body that sends nothing for `timeout`. A request in flight protects its connection from eviction,
/// so it must not wait forever.
fn limit_silence(body: Body, timeout: Duration) -> Body {
    if hyper::body::Body::is_end_stream(&body) {
        return body;
    }
    let chunks = stream::try_unfold(body.into_data_stream(), move |mut chunks| async move {
        let silent = |_| axum::Error::new(format!("the request body stalled: no data for {timeout:?}"));
        let chunk = tokio::time::timeout(timeout, chunks.next()).await.map_err(silent)?.transpose()?;
        Ok::<_, axum::Error>(chunk.map(|chunk| (chunk, chunks)))
    });
    Body::from_stream(chunks)
}

/// Passes each connection to `begin` until `end` is cancelled, and then those still in the backlog. Closing the port
/// would reset them after they have sent a request, and their clients would not know its outcome.
pub async fn accept<C, F>(next: impl Fn() -> F, mut begin: impl FnMut(C), end: &CancellationToken)
where
    F: Future<Output = io::Result<C>>,
{
    // The seed is fixed because simulated replicas run this loop, and no other process retries on this socket.
    let mut backoff = Policy::CONNECTION.start_seeded(0);
    loop {
        let accepted = tokio::select! {
            () = end.cancelled() => break,
            accepted = next() => accepted,
        };
        match accepted {
            Ok(connection) => {
                backoff.reset();
                begin(connection);
            }
            Err(error) => back_off(&error, backoff.next_delay()).await,
        }
    }
    for _ in 0..BACKLOG {
        match tokio::time::timeout(BACKLOG_POLL_TIMEOUT, next()).await {
            Ok(Ok(connection)) => begin(connection),
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

async fn back_off(error: &io::Error, delay: Duration) {
    tracing::warn!(%error, "failed to accept a connection; retrying");
    tokio::time::sleep(delay).await;
}

/// Like [`connection`], for a stream and a service that `opened` yields after a [`handshake`]. Closes the connection if
/// it is evicted or has not sent a request head or an HTTP/2 preface within `handshake_timeout`. The handshake counts
/// towards that timeout.
pub async fn limited_handshake<C, S, B>(
    permit: Permit,
    handshake_timeout: Duration,
    builder: auto::Builder<TokioExecutor>,
    opened: impl Future<Output = Option<(C, S)>>,
    end: CancellationToken,
    drain: Duration,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<http::Request<Incoming>, Response = http::Response<B>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
    B: hyper::body::Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    let activity = permit.activity();
    let served = async move {
        let Some((stream, service)) = opened.await else { return };
        let (stream, service) = (track_preface(stream, activity.clone()), track_requests(service, activity));
        connection(builder, stream, service, end, drain).await;
    };
    permit.run(handshake_timeout, Box::pin(served)).await;
}

/// Serves one connection until `end` is cancelled, then completes its requests in flight for at most `drain`.
pub async fn connection<C, S, B>(
    builder: auto::Builder<TokioExecutor>,
    stream: C,
    service: S,
    end: CancellationToken,
    drain: Duration,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<http::Request<Incoming>, Response = http::Response<B>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
    B: hyper::body::Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    let first_request_deadline = Instant::now() + FIRST_REQUEST_GRACE;
    let has_request = Arc::new(SetOnce::new());
    let first = has_request.clone();
    let service = service.map_request(move |request: http::Request<Incoming>| {
        if !first.initialized() {
            // An error means that a concurrent request has already set it.
            let _ = first.set(());
        }
        request
    });
    let (stream, outgoing) = Buffered::new(stream);
    let served = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
    tokio::pin!(served);
    let ended = tokio::select! {
        ended = drive(served.as_mut(), &outgoing) => ended,
        () = end.cancelled() => {
            // During the handshake, hyper's graceful shutdown drops the connection and any request already sent.
            let first_request = tokio::time::timeout_at(first_request_deadline, has_request.wait());
            tokio::select! {
                ended = drive(served.as_mut(), &outgoing) => ended,
                _ = first_request => {
                    served.as_mut().graceful_shutdown();
                    let served = drive(served, &outgoing);
                    tokio::time::timeout(drain, served).await.unwrap_or(Ok(Ok(())))
                }
            }
        }
    };
    let broken = match ended {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::debug!(error = broken, "client connection failed");
}

#[cfg(test)]
mod tests;
