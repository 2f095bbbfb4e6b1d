//! Extracts a request's credentials: its token, and the certificate and address of its connection.

use std::net::SocketAddr;
use std::sync::Arc;

use etcd_api::status::TOKEN;
use http::{Extensions, HeaderMap, HeaderName, header};
use server_runtime::serve::Peer;
use tls_kit::Identity;
use tokio::net::unix::UCred;
use tonic::Request;

static TOKEN_HEADER: HeaderName = HeaderName::from_static(TOKEN);
/// grpc-gateway adds this header to the requests that it forwards.
static GATEWAY_HEADER: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The credentials of a request. Has no `Debug`, so that the token cannot reach a log.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    /// Not verified yet.
    pub(crate) token: Option<String>,
    /// Verified by the TLS handshake.
    pub(crate) certificate: Option<Arc<Identity>>,
    /// The connection's remote address. Headers such as `X-Forwarded-For` never change it.
    pub(crate) address: Option<SocketAddr>,
    /// The process at the other end of a Unix socket. It grants no permission.
    pub(crate) process: Option<UCred>,
    /// True for another account of the host, which a store that is not secured serves only as a store user.
    pub(crate) is_stranger: bool,
    /// Set for a long-running call whose token was valid when the call began.
    pub(crate) ignores_expiry: bool,
}

impl Caller {
    /// Returns the caller of a gRPC request. An in-process request carries it as an extension.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        let forwarded = request.extensions().get::<Self>().cloned();
        forwarded.unwrap_or_else(|| Self::from_parts(request.metadata().as_ref(), request.extensions()))
    }

    /// Returns the caller of an HTTP request.
    pub(crate) fn from_parts(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let token = headers.get(&TOKEN_HEADER).or_else(|| headers.get(header::AUTHORIZATION));
        let peer = extensions.get::<Peer>();
        // A gateway's certificate identifies the gateway, not the client behind it (CVE-2018-16886).
        let certificate = peer.and_then(|peer| peer.identity.clone());
        Self {
            // A value that is not text counts as an invalid token, not as a missing one.
            token: token.map(|token| without_scheme(token.to_str().unwrap_or_default()).to_owned()),
            certificate: certificate.filter(|_| !headers.contains_key(&GATEWAY_HEADER)),
            address: peer.and_then(|peer| peer.address),
            process: peer.and_then(|peer| peer.process),
            is_stranger: peer.is_some_and(|peer| peer.stranger().is_some()),
            ignores_expiry: false,
        }
    }
}

/// Returns the encoded `user:password` of a request with HTTP basic authentication.
pub(crate) fn basic_credentials(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")
}

/// Strips an optional `Bearer` scheme, which HTTP treats as case-insensitive.
fn without_scheme(value: &str) -> &str {
    match value.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => token.trim_start(),
        _ => value,
    }
}
