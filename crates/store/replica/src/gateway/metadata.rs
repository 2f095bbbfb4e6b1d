//! Builds the head of a gRPC call from the head of a gateway request.

use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, Request, Uri, Version, header};
use server_runtime::serve::Peer;
use tonic::Status;

use crate::rpc::deadline::parse_timeout;

/// A header with this prefix becomes metadata without it.
const PREFIX: &str = "grpc-metadata-";
const TIMEOUT: &str = "grpc-timeout";

/// Returns the connection of a request.
pub(super) fn peer(request: &Request<()>) -> Option<&Peer> {
    request.extensions().get()
}

/// Returns the head of the call to the method at `uri`, and the client's timeout. The call keeps the request's
/// connection, so the audit log and the login limit see the client's address.
pub(super) fn grpc_head(request: &Request<()>, uri: Uri) -> Result<(Request<()>, Option<Duration>), Status> {
    let mut head = Request::new(());
    (*head.method_mut(), *head.uri_mut(), *head.version_mut()) = (Method::POST, uri, Version::HTTP_2);
    if let Some(peer) = peer(request) {
        head.extensions_mut().insert(peer.clone());
    }
    let metadata = head.headers_mut();
    for (name, value) in request.headers() {
        if let Some(name) = forwarded(name) {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let Some(value) = request.headers().get(TIMEOUT).filter(|value| !value.is_empty()) else {
        return Ok((head, None));
    };
    let text = String::from_utf8_lossy(value.as_bytes());
    let timeout = parse_timeout(&text);
    let timeout = timeout.ok_or_else(|| Status::invalid_argument(format!("invalid grpc-timeout: {text}")))?;
    // As in etcd, zero means no timeout.
    if timeout.is_zero() {
        return Ok((head, None));
    }
    metadata.insert(TIMEOUT, value.clone());
    Ok((head, Some(timeout)))
}

/// Returns a header's name as metadata. gRPC's own headers, such as `grpc-encoding`, cannot be set.
fn forwarded(name: &HeaderName) -> Option<HeaderName> {
    match name.as_str() {
        // The second marks a certificate as that of a gateway in front of this replica.
        "authorization" | "grpcgateway-accept" => Some(name.clone()),
        name => name.strip_prefix(PREFIX).filter(|name| !name.starts_with("grpc-"))?.parse().ok(),
    }
}
