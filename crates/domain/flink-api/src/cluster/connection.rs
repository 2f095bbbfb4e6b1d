//! Configures connections to a Flink cluster: TLS, and the redirects that are followed.

use std::time::Duration;

use connections::dns::HttpResolver;
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};
use tls_kit::{Connector, Tls};

use super::Address;

/// How long connecting may take, with the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a client that connects directly, whatever `http_proxy` says.
pub(super) fn client(addresses: &[Address], tls: Option<&Tls>) -> ClientBuilder {
    let connector = tls.map_or_else(Connector::system, Tls::connector);
    let builder = Client::builder().no_proxy().dns_resolver(HttpResolver).connect_timeout(CONNECT_TIMEOUT);
    builder.redirect(redirects(addresses)).tls_backend_preconfigured(connector.config(&[]))
}

/// `reqwest` drops a password when a redirect changes the host, but would present the client certificate there. So a
/// redirect from `https` is followed only to a configured `https` address.
fn redirects(addresses: &[Address]) -> Policy {
    let trusted: Vec<Address> = addresses.iter().filter(|address| address.is_https()).cloned().collect();
    Policy::custom(move |attempt| {
        let began_with_tls = attempt.previous().first().is_some_and(|url| url.scheme() == "https");
        if began_with_tls && !trusted.iter().any(|address| address.has_origin_of(attempt.url())) {
            let origin = attempt.url().origin().ascii_serialization();
            return attempt.error(format!("redirected to {origin}, which is not a configured https address"));
        }
        Policy::default().redirect(attempt)
    })
}
