//! Serves gRPC and HTTP/1 on one port: accepts and drains connections, and responds to unknown paths and to requests
//! that arrive before the replica has joined its cluster.
//!
//! gRPC's balancers use a connection once the server's HTTP/2 settings arrive, and etcd's clients do not retry a write. So
//! a replica that cannot serve yet, or is stopping, withholds its settings. A client that sends a request regardless, such as a probe of
//! `/livez`, is served at once.

pub(crate) mod etcd_paths;
mod http2;
pub(crate) mod ports;
mod strangers;
mod unix_socket;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse;
use axum::routing::get;
use connections::{HANDSHAKE_TIMEOUT, Limiter, ListenerKind, Permit};
use consensus::Listener;
use futures_util::FutureExt as _;
use http::{HeaderMap, Request, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto;
use parking_lot::RwLock;
use server_runtime::browser::{BrowserGuard, Verdict};
use server_runtime::serve::{Peer, accept, handshake, limited_handshake};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tower::{Service, ServiceExt as _};

use self::http2::Inspection;
use crate::config::ConnectionOptions;
use crate::gateway;
use crate::grpc::{KV_PATH, KvService, serve_kv};
use crate::http::extension::Mounted;
use crate::metrics::traffic::{self, CountedRequest, CountedResponse, Traffic};
use crate::rpc::response_budget::{first_frame, permit_of};
use crate::rpc::size_limit::too_large_as_etcd;
use crate::security::http_port::HttpPort;
use crate::watch::with_frames;

/// Time that a call waits for the replica to join its cluster. It is short, so that the client can try another replica.
const JOIN_WAIT: Duration = Duration::from_millis(200);
/// The same on a Unix socket, whose client has no other replica to try.
const SOCKET_JOIN_WAIT: Duration = Duration::from_secs(5);
/// The same for a gRPC client that does not wait for the settings, such as tonic, and would not repeat a rejected write.
const GRPC_JOIN_WAIT: Duration = Duration::from_secs(30);
/// Time that calls in flight have to finish during shutdown.
const DRAIN: Duration = Duration::from_secs(2);
/// Time that a client which connects during shutdown has to send a request.
const LAST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// Shortest interval between HTTP/2 keep-alive pings, as in gRPC.
const MIN_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Longest keep-alive interval and timeout. hyper adds them to an `Instant`, which must not overflow.
const MAX_KEEP_ALIVE: Duration = Duration::from_secs(365 * 24 * 3600);
/// Time from an HTTP/1 response to the end of the next request head. It is longer than the usual polling intervals, such
/// as Patroni's 10 s, because a request fails if it is sent just as its connection is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(7 * 60);
/// Time from an HTTP/1 request head to the response head. Every handler has a shorter deadline, so this only ends
/// requests whose body stalls.
const HTTP1_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP/2 flow-control window of one stream, in bytes.
const STREAM_WINDOW: u32 = 2 * 1024 * 1024;
/// Streams that a client may reset before they are accepted. Above this, its connection is closed as abusive. The
/// limit is high because a client cancels many calls at once when their deadlines pass while this replica is slow.
const RESET_STREAMS: usize = 16_384;
/// HTTP/2 flow-control window of one connection, in bytes.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// The routes of a port. They are replaced once the replica has joined its cluster, without closing connections.
#[derive(Clone)]
pub(crate) struct Routes {
    served: Arc<RwLock<Served>>,
    /// Cancelled once the replica may join its clients' balancing.
    available: CancellationToken,
}

struct Served {
    router: Router,
    /// Bypasses the router: most calls are KV calls, and routing would cost a tenth of a small read.
    kv: Option<KvService>,
    extension: Option<Mounted>,
    /// Present until the routes are replaced. It is cancelled when the start has succeeded or failed.
    started: Option<CancellationToken>,
}

impl Served {
    fn extension_for(&self, path: &str) -> Option<&Mounted> {
        self.extension.as_ref().filter(|mounted| mounted.extension.serves(path))
    }

    fn route(&self, request: Request<CountedRequest<Incoming>>) -> BoxFuture<Response<Body>, !> {
        if let Some(kv) = &self.kv
            && request.uri().path().starts_with(KV_PATH)
        {
            return serve_kv(kv.clone(), request);
        }
        let request = request.map(axum::body::Body::new);
        if let Some(extension) = self.extension_for(request.uri().path()) {
            return Box::pin(extension.respond(request).map(|response| Ok(response.map(Body::new))));
        }
        let router = self.router.clone();
        Box::pin(async move { Ok(router.oneshot(request).await?.map(Body::new)) })
    }
}

impl Routes {
    /// Returns the routes of a replica that has not joined its cluster yet: live, but not ready. Calls wait briefly for
    /// `started`, which the caller cancels after [`Self::change`].
    pub(crate) fn until(started: CancellationToken, available: CancellationToken) -> Self {
        let router = Router::new().route("/livez", get(|| async { "ok\n" })).fallback(reject_until_joined);
        let served = Served { router, kv: None, extension: None, started: Some(started) };
        Self { served: Arc::new(RwLock::new(served)), available }
    }

    /// Replaces the routes for all later requests.
    pub(crate) fn change(&self, router: Router, kv: Option<KvService>, extension: Option<Mounted>) {
        *self.served.write() = Served { router, kv, extension, started: None };
    }

    fn route(&self, request: Request<CountedRequest<Incoming>>) -> BoxFuture<Response<Body>, !> {
        let served = self.served.read();
        let is_call = || is_grpc(request.headers()) || gateway::serves(request.uri().path());
        let Some(started) = served.started.as_ref().filter(|_| is_call()).cloned() else {
            return served.route(request);
        };
        let (wait, routes) = (join_wait(&request), self.clone());
        Box::pin(async move {
            let _ = tokio::time::timeout(wait, started.cancelled()).await;
            let response = routes.served.read().route(request);
            response.await
        })
    }
}

/// Returns how long a call waits for a replica that is starting, before it is rejected.
fn join_wait<B>(request: &Request<B>) -> Duration {
    let headers = request.headers();
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let is_own_client = agent.starts_with(etcd_api::USER_AGENT);
    let requires_leader = headers.get("hasleader").is_some_and(|value| value == "true");
    if is_grpc(headers) && !is_own_client && !requires_leader {
        GRPC_JOIN_WAIT
    } else if request.extensions().get::<Peer>().is_some_and(|peer| peer.process.is_some()) {
        SOCKET_JOIN_WAIT
    } else {
        JOIN_WAIT
    }
}

/// Serves a port until shutdown. Closes the listener before draining, so that new clients go to another replica.
///
/// The future is boxed, so that the HTTP server is compiled here and not in each crate that starts a replica.
#[inline(never)]
pub(crate) fn serve(
    kind: ListenerKind,
    listener: Box<dyn Listener>,
    port: Arc<HttpPort>,
    options: ConnectionOptions,
    routes: Routes,
    traffic: Arc<Traffic>,
    shutdown: CancellationToken,
) -> futures_util::future::BoxFuture<'static, ()> {
    Box::pin(async move {
        let builder = builder(&options);
        let connections = TaskTracker::new();
        let limiter = Limiter::new(kind);
        let inspection = Inspection::start(options.keepalive_min_time);
        let begin = |(incoming, permit): (consensus::Incoming, Permit)| {
            let (port, routes, traffic, end) =
                (port.clone(), routes.clone(), traffic.clone(), shutdown.clone());
            let inspection = inspection.clone();
            let close = CancellationToken::new();
            let closed = close.clone();
            let opened = async move {
                let address = port.address(incoming.address_index);
                let (stream, mut peer) =
                    handshake(address.acceptor.clone(), incoming.stream, incoming.remote, end.clone())
                        .await?;
                peer.process = incoming.process;
                peer.other_account = incoming.stranger;
                let mut stream = inspection.of(stream, peer.address);
                let is_offered = async {
                    if end.is_cancelled() {
                        std::future::pending().await
                    } else {
                        routes.available.cancelled().await
                    }
                };
                tokio::select! {
                    biased;
                    () = is_offered => {}
                    () = stream.until_request() => {}
                    () = end.cancelled().then(|()| tokio::time::sleep(LAST_REQUEST_GRACE)) => return None,
                }
                let (guard, http1_sent) = (address.guard(peer.is_tls), stream.http1_sent.clone());
                let caller = Caller { listener: kind.name(), guard, peer, close, http1_sent };
                Some((stream, counted(Arc::new(caller), routes, traffic)))
            };
            let (builder, end) = (builder.clone(), shutdown.clone());
            let served = limited_handshake(permit, HANDSHAKE_TIMEOUT, builder, opened, end, DRAIN);
            connections.spawn(closed.run_until_cancelled_owned(served));
        };
        accept(|| limiter.accept(|| listener.accept_incoming()).map(Ok), begin, &shutdown).await;
        drop(listener);
        connections.close();
        connections.wait().await;
    })
}

fn builder(options: &ConnectionOptions) -> auto::Builder<TokioExecutor> {
    let (interval, timeout) = (options.keepalive_interval, options.keepalive_timeout);
    let sends_pings = !interval.is_zero() && !timeout.is_zero();
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(Some(options.max_streams).filter(|max| *max > 0))
        .max_pending_accept_reset_streams(RESET_STREAMS)
        .max_local_error_reset_streams(RESET_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(sends_pings.then(|| interval.clamp(MIN_KEEP_ALIVE, MAX_KEEP_ALIVE)))
        .keep_alive_timeout(timeout.min(MAX_KEEP_ALIVE))
        // Like etcd and most gRPC servers, send no `Date` header.
        .auto_date_header(false);
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder
}

/// The client of one connection, and the browser guard that applies to it.
struct Caller {
    listener: &'static str,
    guard: Arc<BrowserGuard>,
    peer: Peer,
    /// Cancel it to close the connection.
    close: CancellationToken,
    /// The bytes sent, if the connection is HTTP/1.
    http1_sent: Arc<AtomicU64>,
}

impl Caller {
    /// Adds the [`Peer`] to a request, and routes it unless the browser guard responds.
    fn respond(
        &self,
        routes: &Routes,
        mut request: Request<CountedRequest<Incoming>>,
    ) -> BoxFuture<Response<Body>, !> {
        request.extensions_mut().insert(self.peer.clone());
        let verdict = self.guard.check(&request);
        if verdict == Verdict::Allow {
            return self.route(routes, request);
        }
        let forbidden = |reason| (StatusCode::FORBIDDEN, format!("{reason}\n")).into_response();
        if let Some(response) = verdict.response(&request, self.listener, forbidden) {
            return Box::pin(std::future::ready(Ok(response.map(Body::new))));
        }
        request.extensions_mut().insert(verdict.clone());
        let response = self.route(routes, request);
        Box::pin(async move {
            let mut response = response.await?;
            verdict.set_headers(response.headers_mut());
            Ok(response)
        })
    }

    fn route(
        &self,
        routes: &Routes,
        request: Request<CountedRequest<Incoming>>,
    ) -> BoxFuture<Response<Body>, !> {
        match self.peer.stranger() {
            Some(stranger) if !strangers::is_open(request.uri().path()) => {
                Box::pin(strangers::respond(routes.clone(), stranger.clone(), request).map(Ok))
            }
            _ => routes.route(request),
        }
    }
}

/// Builds the service of one connection, which routes and counts its calls.
fn counted(
    caller: Arc<Caller>,
    routes: Routes,
    traffic: Arc<Traffic>,
) -> impl Service<Request<Incoming>, Response = Response<CountedResponse>, Error = !, Future: Send> + Clone {
    tower::service_fn(move |request: Request<Incoming>| {
        let call = traffic.begin(&request);
        // The gateway and an extension set their own deadlines, because they serve locks and long polls.
        let is_gateway = gateway::serves(request.uri().path());
        let has_timeout = request.version() < Version::HTTP_2
            && !is_gateway
            && routes.served.read().extension_for(request.uri().path()).is_none();
        let gateway_caller = is_gateway.then(|| caller.clone());
        let response = caller.respond(&routes, traffic::count_request(request, call.as_ref()));
        let response = if has_timeout { with_request_timeout(response) } else { response };
        async move {
            let response = with_frames(too_large_as_etcd(response.await?));
            if let Some(caller) = gateway_caller
                && let Some(gateway::GatewayWatch(watch)) = response.extensions().get()
            {
                watch.follow_connection(caller.http1_sent.clone());
                watch.on_eviction(move || caller.close.cancel());
            }
            let (response, first) = match permit_of(&response) {
                Some(permit) => Box::pin(first_frame(response, permit)).await,
                None => (response, None),
            };
            Ok::<_, !>(traffic::count_response(response, first, call))
        }
    })
}

fn with_request_timeout(response: BoxFuture<Response<Body>, !>) -> BoxFuture<Response<Body>, !> {
    Box::pin(tokio::time::timeout(HTTP1_REQUEST_TIMEOUT, response).map(|response| {
        let timed_out = (StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body\n");
        response.unwrap_or_else(|_| Ok(timed_out.into_response().map(Body::new)))
    }))
}

/// Responds to an unknown path: `UNIMPLEMENTED` for gRPC, otherwise 404.
pub(crate) async fn not_found(request: Request<axum::body::Body>) -> Response<axum::body::Body> {
    let service = request.uri().path().trim_start_matches('/').split('/').next().unwrap_or_default();
    if is_grpc(request.headers()) {
        return Status::unimplemented(format!("unknown service {service}")).into_http();
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}

/// Rejects a request that arrives before the replica has joined its cluster.
async fn reject_until_joined(request: Request<axum::body::Body>) -> Response<axum::body::Body> {
    if is_grpc(request.headers()) {
        return Status::unavailable(etcd_api::status::NO_LEADER).into_http();
    }
    if gateway::serves(request.uri().path()) {
        return gateway::rejection(&Status::unavailable(etcd_api::status::NO_LEADER));
    }
    (StatusCode::SERVICE_UNAVAILABLE, "the replica is waiting to join its cluster\n").into_response()
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.is_some_and(|kind| kind.starts_with("application/grpc"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_tries_another_replica_is_rejected_quickly() {
        let wait = |name, value| {
            join_wait(
                &Request::builder()
                    .header("content-type", "application/grpc")
                    .header(name, value)
                    .body(())
                    .unwrap(),
            )
        };
        assert_eq!(wait("user-agent", "tonic/0.14.2"), GRPC_JOIN_WAIT);
        assert_eq!(wait("user-agent", "metastore tonic/0.14.2"), JOIN_WAIT);
        assert_eq!(wait("hasleader", "true"), JOIN_WAIT);
        assert_eq!(join_wait(&Request::new(())), JOIN_WAIT);
        let with_deadline = Request::builder()
            .header("content-type", "application/grpc")
            .header("user-agent", "tonic/0.14.2");
        assert_eq!(join_wait(&with_deadline.header("grpc-timeout", "5S").body(()).unwrap()), GRPC_JOIN_WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_http1_request_times_out() {
        let response = with_request_timeout(Box::pin(std::future::pending())).await.unwrap();
        assert_eq!(response.status(), StatusCode::REQUEST_TIMEOUT);
    }
}
