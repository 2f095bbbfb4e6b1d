//! Routes or rejects the requests of the host's other accounts. See [`server_runtime::accounts`].

use axum::response::IntoResponse as _;
use connections::{ListenerKind, Stranger};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use server_runtime::accounts;
use server_runtime::audit::Audit;
use server_runtime::serve::Peer;
use tonic::Code;
use tonic::body::Body;

use super::{Routes, is_grpc, join_wait, reject_until_joined};
use crate::gateway;
use crate::grpc::KvService;
use crate::metrics::traffic::CountedRequest;

/// True for the probes and metrics of the client port.
pub(super) fn is_open(path: &str) -> bool {
    let check =
        ["/livez/", "/readyz/", "/grpc.health.v1.Health/"].iter().find_map(|probe| path.strip_prefix(probe));
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    accounts::is_open(path) || path == "/health" || check.is_some_and(is_name)
}

/// Serves the request if the store admits the stranger.
pub(super) async fn respond(
    routes: Routes,
    stranger: Stranger,
    request: Request<CountedRequest<Incoming>>,
) -> Response<Body> {
    let started = routes.served.read().started.clone();
    if let Some(started) = started {
        let wait = join_wait(&request);
        let _ = tokio::time::timeout(wait, started.cancelled()).await;
    }
    let kv = routes.served.read().kv.clone();
    let Some(KvService(context)) = kv else {
        return reject_until_joined(request.map(axum::body::Body::new)).await.map(Body::new);
    };
    let (head, body) = request.into_parts();
    let address = head.extensions.get::<Peer>().and_then(|peer| peer.address);
    let audit = Audit::new(ListenerKind::Client.name(), address, head.method.as_str(), head.uri.path());
    let Err(status) = context.admit_stranger(&stranger, audit).await else {
        let Ok(response) = routes.route(Request::from_parts(head, body)).await;
        return response;
    };
    if is_grpc(&head.headers) {
        return status.into_http();
    }
    accounts::discard(axum::body::Body::new(body)).await;
    if gateway::serves(head.uri.path()) {
        return gateway::rejection(&status).map(Body::new);
    }
    let code = if status.code() == Code::PermissionDenied {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (code, format!("{}\n", status.message())).into_response().map(Body::new)
}
