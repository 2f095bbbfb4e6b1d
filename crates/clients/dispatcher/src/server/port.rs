//! Protects the REST port with TLS, the browser guard and a check of the client's account.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse as _, Response};
use client_runtime::accounts::{self, AccountGate};
use client_runtime::port::PortSecurity;
use flink_api::RestError;
use http::{Method, StatusCode};
use kv_client::Kv;
use server_runtime::ConfigError;
use server_runtime::browser::{BrowserGuard, Verdict};
use server_runtime::security::SecurityOptions;
use tls_kit::Role;
use tower::{Layer as _, ServiceExt as _, service_fn};

use crate::api::router::RestService;
use crate::config::DispatcherOptions;
use crate::flink_proxy::applications::UI_ROOT;
use crate::public_url::PublicUrl;

const LISTENER: &str = "rest";
const ADVERTISE_KEY: &str = "advertise.rest";

/// The validated settings of the REST port.
pub(super) struct RestPort {
    pub protection: PortSecurity,
    /// `advertise.rest`, with the scheme of `tls.mode` unless it names one.
    advertised: Option<PublicUrl>,
    /// `web.public-url`.
    public: Option<PublicUrl>,
}

impl RestPort {
    /// Loads the TLS files. `options` must have passed their own check.
    pub(crate) fn load(options: &DispatcherOptions, security: &SecurityOptions) -> Result<Self, ConfigError> {
        let protection = PortSecurity::load(security, Role::Dispatcher, LISTENER, options.listen_rest)?;
        let advertised = PublicUrl::parse_as(&options.advertise_rest, protection.security.scheme()).ok();
        match &advertised {
            Some(url) if !url.is_https() && security.enable => {
                return Err(ConfigError::invalid(ADVERTISE_KEY, "security.enable needs https, not http"));
            }
            // Only a reverse proxy can serve such a URL, and it has its own certificate.
            Some(url) if !url.prefix().is_empty() => {}
            _ => protection.check_advertised(ADVERTISE_KEY, &options.advertise_rest)?,
        }
        Ok(Self { protection, advertised, public: PublicUrl::parse(&options.public_url).ok() })
    }

    /// Returns the advertised URL of the port that listens on `address`.
    pub(crate) fn url(&self, address: SocketAddr) -> PublicUrl {
        let own = || PublicUrl::of_address(address, self.protection.security.calls_use_tls());
        self.advertised.clone().unwrap_or_else(own)
    }

    /// Puts the browser guard in front of `service`.
    pub(crate) fn guard(&self, service: RestService) -> RestService {
        let urls: Vec<_> = self.advertised.iter().chain(&self.public).cloned().collect();
        let guard = self.protection.guard.clone();
        let guard = urls.iter().fold(guard, |guard, url| guard.advertising(&url.absolute()));
        let shared = Arc::new((guard, urls));
        RestService::new(service_fn(move |mut request: Request| {
            let (verdict, service) = (check(&shared.0, &shared.1, &mut request), service.clone());
            let early = verdict.as_ref().and_then(|verdict| verdict.response(&request, LISTENER, forbidden));
            async move {
                if let Some(response) = early {
                    return Ok(response);
                }
                let mut response = service.oneshot(request).await?;
                verdict.inspect(|verdict| verdict.set_headers(response.headers_mut()));
                Ok(response)
            }
        }))
    }
}

/// Makes `service` reject the host's other accounts.
pub(super) fn for_own_accounts(service: RestService, kv: Arc<dyn Kv>) -> RestService {
    let gate = AccountGate { kv, listener: LISTENER, is_open, forbidden };
    RestService::new(from_fn_with_state(gate, accounts::enforce).layer(service))
}

/// True for the probes, and for what Prometheus requests.
fn is_open(path: &str) -> bool {
    let is_job_id = |id: &str| id.bytes().all(|byte| byte.is_ascii_hexdigit());
    server_runtime::accounts::is_open(path)
        || path == "/metrics/targets"
        || path.strip_prefix("/metrics/jobs/").is_some_and(is_job_id)
}

/// Checks a request by its path without a reverse proxy's prefix, so that links to the start page work below one.
/// Every page of the console counts as a start page: none changes anything, and users share links to them.
fn check(guard: &BrowserGuard, urls: &[PublicUrl], request: &mut Request) -> Option<Verdict> {
    let original = request.uri().clone();
    let route = urls.iter().find_map(|url| url.strip(original.path())).unwrap_or(original.path());
    // A ticket authorizes these reads, whichever page sends them.
    if matches!(*request.method(), Method::GET | Method::OPTIONS) && route.starts_with(UI_ROOT) {
        return None;
    }
    let route = if request.method() == Method::GET && route.starts_with("/ui/") { "/ui/" } else { route };
    if route != original.path() {
        let mut parts = original.clone().into_parts();
        parts.path_and_query = if route.is_empty() { "/" } else { route }.parse().ok();
        *request.uri_mut() = parts.try_into().unwrap_or_else(|_| original.clone());
    }
    let verdict = guard.check(request);
    *request.uri_mut() = original;
    Some(verdict)
}

fn forbidden(message: String) -> Response {
    RestError::new(StatusCode::FORBIDDEN, message).into_response()
}
