//! Serves etcd's JSON gateway: `POST /v3/...` with the JSON form of a gRPC method's messages.
//!
//! Each request becomes a gRPC call to the services in this process, so it is authorized, limited, audited and counted
//! like any other. Messages are converted by their descriptors; only the paths are listed by hand.
//!
//! | module | responsibility |
//! |---|---|
//! | `routes` | the method of each path |
//! | `metadata` | HTTP headers to gRPC metadata |
//! | `requests`, `parse` | the request body to gRPC messages |
//! | `responses`, `json` | gRPC messages to the response body |
//! | `errors` | gRPC statuses to HTTP responses |

mod errors;
mod json;
mod metadata;
mod parse;
mod requests;
mod responses;
mod routes;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use etcd_api::status::{DEADLINE_EXCEEDED, TOO_MANY_REQUESTS};
use fair_queue::{Flow, Gate, Permit, Wait};
use futures_util::FutureExt as _;
use http::{Method, StatusCode, header};
use server_runtime::browser::Verdict;
use server_runtime::overload::Work;
use tokio::time::Instant;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use self::requests::{Decoder, Requests};
pub(crate) use self::responses::GatewayWatch;
use self::responses::{Responses, before};
use self::routes::Route;
use crate::auth::caller::Caller;
use crate::context::Context;
use crate::context::flows::CallerName;
use crate::grpc::{KV_PATH, KvService, serve_kv};
use crate::metrics::traffic::{CountedResponse, count_request, count_response};
use crate::rpc::deadline::SERVER_TIMEOUT;
use crate::rpc::response_budget::{first_frame, permit_of};
use crate::rpc::size_limit::too_large_as_etcd;
use crate::watch::{Converted, with_frames};

/// Large messages that are parsed at once. A parsed message can take many times the memory of its text.
const LARGE_PARSERS: usize = 2;
/// etcd's error for a client certificate that names a user.
const NAMED_CERTIFICATE: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// True if a path belongs to the gateway, whether or not it has a route.
pub(crate) fn serves(path: &str) -> bool {
    routes::without_prefix(path).is_some()
}

/// Adds the gateway to `services`, the router of the gRPC services. The gateway checks its callers itself, because a
/// route's permission is that of its method.
pub(crate) fn mount(services: Router, context: &Arc<Context>) -> Router {
    let parsers = Gate::new(LARGE_PARSERS, 0);
    let gateway = Arc::new(Gateway { context: context.clone(), services: services.clone(), parsers });
    let handler = any(move |request: Request| gateway.clone().respond(request));
    routes::PREFIXES.iter().fold(services, |router, prefix| {
        router.route(prefix, handler.clone()).route(&format!("{prefix}{{*route}}"), handler.clone())
    })
}

/// The response to a request that is rejected before it reaches the gateway.
pub(crate) fn rejection(status: &Status) -> Response {
    errors::unary(status)
}

struct Gateway {
    context: Arc<Context>,
    services: Router,
    parsers: Gate,
}

/// A gRPC call that may proceed, still without its messages.
struct Admitted {
    route: &'static Route,
    head: http::Request<()>,
    /// When the client's `Grpc-Timeout` expires.
    deadline: Option<Instant>,
}

impl Gateway {
    async fn respond(self: Arc<Self>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let version = head.version;
        let mut requests =
            Requests::new(body, self.clone().decoder(Caller::from_parts(&head.headers, &head.extensions)));
        let Admitted { route, head, deadline } = match self.admit(&http::Request::from_parts(head, ())) {
            Ok(admitted) => admitted,
            Err(rejection) => return requests.discard(*rejection).await,
        };
        let (input, output) = (route.method.input(), route.method.output());
        let body = if route.method.is_client_streaming() {
            // A call that fails before it reads a message would leave the body unread.
            match before(deadline, requests.next(&input)).await {
                Ok(Some(first)) => requests.into_body(first, input),
                Ok(None) => Body::empty(),
                Err(status) => return requests.discard(errors::streaming(&status)).await,
            }
        } else {
            match requests.only(&input).await {
                Ok(message) => Body::from(message),
                Err(status) => return requests.discard(errors::unary(&status)).await,
            }
        };
        let responses = async { Responses::new(self.call(head.map(|()| body)).await, output) };
        if route.method.is_server_streaming() {
            let response = async { responses.await?.into_lines(deadline, version).await };
            before(deadline, response).await.unwrap_or_else(|status| errors::streaming(&status))
        } else {
            // The handler applies the deadline. Its code for an expired write only serves to stop gRPC clients' retries.
            let response = async { responses.await?.into_document().await };
            response.await.unwrap_or_else(|status| {
                let is_expired =
                    status.code() == Code::Unavailable && deadline.is_some_and(|at| at <= Instant::now());
                errors::unary(&if is_expired { Status::deadline_exceeded(DEADLINE_EXCEEDED) } else { status })
            })
        }
    }

    fn decoder(self: Arc<Self>, caller: Caller) -> Decoder {
        let (message_bytes, workers) = (self.context.limits.message_bytes(), self.context.workers.clone());
        let admit_large = move || self.clone().wait_for_parser(self.context.caller_name(&caller)).boxed();
        Decoder::new(message_bytes, Box::new(admit_large), workers)
    }

    async fn wait_for_parser(self: Arc<Self>, caller: CallerName) -> Result<Permit, Status> {
        self.parsers.acquire(Flow::of(&caller), Wait::at_most(SERVER_TIMEOUT)).await.map_err(|_| {
            self.context.overload.rejected(Work::Write, &caller);
            Status::resource_exhausted(TOO_MANY_REQUESTS)
        })
    }

    /// Makes every check that needs no body. The error is the response to send.
    fn admit(&self, request: &http::Request<()>) -> Result<Admitted, Box<Response>> {
        let reject = |status: Status| Box::new(errors::unary(&status));
        self.check_origin(request).map_err(reject)?;
        if let Err(status) = self.check_certificate(request) {
            return Err(Box::new(
                (StatusCode::BAD_REQUEST, format!("{}\n", status.message())).into_response(),
            ));
        }
        let Some(route) = routes::find(request.uri().path()) else {
            self.context.admit_path(request).map_err(reject)?;
            return Err(reject(Status::not_found("Not Found")));
        };
        match *request.method() {
            Method::POST => {}
            _ if request.headers().get(header::UPGRADE).is_some_and(|protocol| protocol == "websocket") => {
                let message =
                    "metastore: WebSockets are not supported; use POST, which streams in both directions";
                return Err(reject(Status::unimplemented(message)));
            }
            _ => return Err(reject(Status::unimplemented("Method Not Allowed"))),
        }
        let (head, timeout) = metadata::grpc_head(request, route.uri.clone()).map_err(reject)?;
        // Otherwise a caller without a credential could make a secured replica parse a large body.
        if let Err(status) = self.context.admit_path(&head) {
            drop(count_response(status.clone().into_http(), None, self.context.traffic.begin(&head)));
            let is_stream = route.method.is_server_streaming();
            return Err(if is_stream { Box::new(errors::streaming(&status)) } else { reject(status) });
        }
        Ok(Admitted {
            route,
            head,
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
        })
    }

    /// Rejects a web page whose origin is not listed, even if it is the port's own. A replica serves no pages, so such a
    /// page has rebound its name to this address, and the port's guard checks host names only on loopback addresses.
    fn check_origin(&self, request: &http::Request<()>) -> Result<(), Status> {
        let is_listed = matches!(request.extensions().get::<Verdict>(), Some(Verdict::AllowOrigin(_)));
        let Some(origin) = request.headers().get(header::ORIGIN).filter(|_| !is_listed) else {
            return Ok(());
        };
        let message = format!(
            "metastore: the origin {origin:?} is not allowed; add it to http.allowed-origins (--cors)"
        );
        Err(self.deny(request, Status::permission_denied(message)))
    }

    /// As in etcd, a certificate's common name is never a user of the gateway. In a secured cluster, certificates are
    /// the usual credential, and count as they do for gRPC.
    fn check_certificate(&self, request: &http::Request<()>) -> Result<(), Status> {
        let policy = &self.context.policy;
        let is_named = metadata::peer(request).and_then(|peer| peer.identity.as_ref());
        let is_named = is_named.is_some_and(|holder| !holder.common_name.is_empty());
        if is_named
            && policy.certificate_users
            && !policy.secured
            && self.context.core.read().auth().is_enabled()
        {
            return Err(self.deny(request, Status::invalid_argument(NAMED_CERTIFICATE)));
        }
        Ok(())
    }

    fn deny(&self, request: &http::Request<()>, status: Status) -> Status {
        let caller = Caller::from_parts(request.headers(), request.extensions());
        self.context.deny(&caller, request.uri().path(), status.into())
    }

    /// Serves and counts a gRPC call, as the client port does for one from the network.
    async fn call(&self, request: Request) -> http::Response<CountedResponse> {
        let call = self.context.traffic.begin(&request);
        let mut request = count_request(request, call.as_ref()).map(Body::new);
        let Ok(response) = if request.uri().path().starts_with(KV_PATH) {
            serve_kv(KvService(self.context.clone()), request).await
        } else {
            request.extensions_mut().insert(Converted);
            self.services.clone().oneshot(request).await.map(|response| response.map(tonic::body::Body::new))
        };
        let response = with_frames(too_large_as_etcd(response));
        let (response, first) = match permit_of(&response) {
            Some(permit) => first_frame(response, permit).await,
            None => (response, None),
        };
        count_response(response, first, call)
    }
}
