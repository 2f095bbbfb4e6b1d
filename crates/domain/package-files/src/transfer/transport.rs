//! Decides how a process connects to the HTTP ports of its cluster, and describes failed requests.

use std::error::Error;
use std::time::Duration;

use connections::dns::HttpResolver;
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};
use tls_kit::Connector;

/// How long an unused connection is kept. A process can vanish without closing it and return at another address under
/// the same name; a request on the old connection would then hang until TCP gives up.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The TLS settings and the scheme of calls to other processes.
#[derive(Debug, Clone)]
pub struct Transport {
    /// `None` if the process has no TLS settings.
    connector: Option<Connector>,
    scheme: &'static str,
}

impl Transport {
    /// Plain HTTP. An `https` URL is verified with the system's CAs.
    pub fn plain() -> Self {
        Self { connector: None, scheme: "http" }
    }

    /// Uses `connector` for `https` URLs, and for addresses without a scheme if `uses_tls`.
    pub fn new(connector: Connector, uses_tls: bool) -> Self {
        Self { connector: Some(connector), scheme: if uses_tls { "https" } else { "http" } }
    }

    /// Starts a client that connects directly, because a forward proxy would hide the node.
    pub fn client(&self) -> ClientBuilder {
        let (connector, redirects) = match &self.connector {
            // A redirect could present the certificate to another server, or leave TLS.
            Some(connector) => (connector.clone(), Policy::none()),
            None => (Connector::system(), Policy::default()),
        };
        let builder =
            Client::builder().no_proxy().dns_resolver(HttpResolver).pool_idle_timeout(POOL_IDLE_TIMEOUT);
        builder.redirect(redirects).tls_backend_preconfigured(connector.config(&[]))
    }

    /// Returns the URL of `path` at `HOST:PORT`.
    pub fn url(&self, address: &str, path: &str) -> String {
        format!("{}://{address}{path}", self.scheme)
    }
}

/// Describes a failed request by its TLS failure, or else by its innermost cause.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    tls_kit::explain(error).unwrap_or_else(|| anyhow::Chain::new(error).last().unwrap_or(error).to_string())
}
