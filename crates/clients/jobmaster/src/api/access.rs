//! Authorizes requests to the node port of a secured cluster by the client's certificate.
//!
//! Any node can read every package and create one in any user's name. Without `security.node-identity`, it can also
//! read all job output.
//! Callers check a node's role when they connect, so a revoked node keeps its open connections until they close.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use client_runtime::node_api::error::ApiError;
use client_runtime::port::MEMBER_ROLES;
use server_runtime::audit::Audit;
use server_runtime::serve::Peer;
use tls_kit::Role;

/// The port's name in logs.
pub(crate) const LISTENER: &str = "node";

/// Serves probes to every client, `/metrics` to every role, and all other paths to dispatchers and nodes.
pub(crate) async fn authorize(State(confines_nodes): State<bool>, request: Request, next: Next) -> Response {
    let roles = match request.uri().path() {
        "/livez" | "/readyz" => return next.run(request).await,
        "/metrics" => &Role::ALL[..],
        // A dispatcher masks the secrets in Flink's metrics and in a job's files.
        path if path.starts_with("/jobs/") && (path.ends_with("/metrics") || path.ends_with("/files")) => {
            &[Role::Dispatcher]
        }
        // A dispatcher checks who may see or kill a job.
        path if path.starts_with("/attempts") => &[Role::Dispatcher],
        // Output can contain a secret.
        path if confines_nodes && path.starts_with("/jobs/") => &[Role::Dispatcher],
        // Only a dispatcher can tell what is needed.
        path if confines_nodes && path.starts_with("/state/") => &[Role::Dispatcher],
        _ => MEMBER_ROLES,
    };
    let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
    let audit = Audit::new(LISTENER, peer.address, request.method().as_str(), request.uri().path());
    let Some(identity) = &peer.identity else {
        let reason = "the node port requires a client certificate; users call a dispatcher's REST API";
        audit.denied(reason);
        return ApiError::new(StatusCode::UNAUTHORIZED, "UNAUTHENTICATED", reason).into_response();
    };
    match identity.require_role(roles) {
        Ok(()) => next.run(request).await,
        Err(reason) => {
            audit.by(&identity.common_name, identity.role.map_or("", Role::name)).denied(&reason);
            forbidden(reason)
        }
    }
}

/// Returns a 403 in the node API's error format.
pub(crate) fn forbidden(message: String) -> Response {
    ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN", message).into_response()
}
