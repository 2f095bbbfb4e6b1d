//! Keeps web pages of other sites from using an HTTP port through the user's browser.
//!
//! | what a page can do | what stops it |
//! |---|---|
//! | post a form, or call `fetch` | its `Origin` is foreign |
//! | send a GET without an `Origin`, by an image or a link | `Sec-Fetch-Site` is `cross-site` or `same-site` |
//! | resolve its own name to a loopback address (DNS rebinding) | its `Host` is foreign |
//!
//! Clients other than browsers send neither `Origin` nor `Sec-Fetch-Site`.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode, Version};
use tower::{Service, ServiceExt as _};
use url::{Position, Url};

use crate::audit::Audit;
use crate::config::ConfigError;
use crate::serve::Peer;

const ANY: &str = "*";

/// The origins and hosts that one port allows.
#[derive(Debug, Clone)]
pub struct BrowserGuard {
    origins_key: &'static str,
    hosts_key: &'static str,
    /// In lower case, without a default port.
    origins: Vec<String>,
    /// In lower case, without a port.
    hosts: Vec<String>,
    checks_host: bool,
}

/// The decision on a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Serve it.
    Allow,
    /// Serve it, and let this origin read the response.
    AllowOrigin(HeaderValue),
    /// Respond with 403 and this message.
    Deny(String),
}

impl BrowserGuard {
    /// Each list comes with the config key or flag that a 403 names. The `Host` check is off.
    pub fn new(
        (origins_key, origins): (&'static str, &[String]),
        (hosts_key, hosts): (&'static str, &[String]),
    ) -> Result<Self, ConfigError> {
        let origin = |text: &String| {
            let why = || format!("{text:?} is not an origin; write it as in https://ops.example:8443");
            let origin = if text.trim() == ANY { Some(ANY.to_owned()) } else { normal_origin(text) };
            origin.ok_or_else(|| ConfigError::invalid(origins_key, why()))
        };
        let origins = origins.iter().map(origin).collect::<Result<_, _>>()?;
        let hosts = hosts.iter().map(|host| host_of(host)).collect();
        Ok(Self { origins_key, hosts_key, origins, hosts, checks_host: false })
    }

    /// Turns the `Host` check on or off. It belongs on loopback ports that serve callers without a credential.
    #[must_use]
    pub fn checking_host(self, checks_host: bool) -> Self {
        Self { checks_host, ..self }
    }

    /// Allows the host of an address under which this process is advertised, and its origin if it is a URL.
    #[must_use]
    pub fn advertising(mut self, address: &str) -> Self {
        self.hosts.extend(Some(host_of(address)).filter(|host| !host.is_empty()));
        let origin_end = address.match_indices('/').nth(2).map_or(address.len(), |(at, _)| at);
        self.origins.extend(normal_origin(&address[..origin_end]));
        self
    }

    /// Decides on a request.
    pub fn check<B>(&self, request: &http::Request<B>) -> Verdict {
        let headers = request.headers();
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("(not ASCII)"));
        let authority =
            request.uri().authority().map(|authority| authority.as_str()).or_else(|| text("host"));
        // Browsers use HTTP/2 only with TLS, and a page cannot reach gRPC, whose authority is often a made-up name.
        let is_grpc = request.version() == Version::HTTP_2
            && text("content-type").is_some_and(|kind| kind.starts_with("application/grpc"));
        if let Some(host) = authority.filter(|_| self.checks_host && !is_grpc).map(host_of)
            && !self.allows_host(&host)
        {
            return Verdict::Deny(format!("the host {host:?} is not allowed; add it to {}", self.hosts_key));
        }
        let site = text("sec-fetch-site");
        if let Some((value, origin)) = headers.get(header::ORIGIN).zip(text("origin")) {
            let normal = normal_origin(origin);
            if self.origins.iter().any(|allowed| allowed == ANY || Some(allowed) == normal.as_ref()) {
                return Verdict::AllowOrigin(value.clone());
            }
            // The browser knows the URL that it used, which a proxy may have rewritten.
            let is_own = match (site, normal.zip(authority)) {
                (Some(site), _) => site == "same-origin",
                (None, Some((origin, authority))) => ["http", "https"].iter().any(|scheme| {
                    normal_origin(&format!("{scheme}://{authority}")).as_ref() == Some(&origin)
                }),
                (None, None) => false,
            };
            let denied = || format!("the origin {origin:?} is not allowed; add it to {}", self.origins_key);
            return if is_own { Verdict::Allow } else { Verdict::Deny(denied()) };
        }
        let path = request.uri().path();
        let opens_start_page = request.method() == Method::GET
            && matches!(path, "/" | "/ui" | "/ui/")
            && text("sec-fetch-dest").is_none_or(|destination| destination == "document");
        if site.is_none_or(|site| matches!(site, "same-origin" | "none"))
            || opens_start_page
            || self.origins.iter().any(|allowed| allowed == ANY)
        {
            return Verdict::Allow;
        }
        let key = self.origins_key;
        Verdict::Deny(format!(
            "a page of another site sent this request; only origins in {key} may do so, with CORS"
        ))
    }

    /// DNS rebinding needs a name, so an IP address is always safe.
    fn allows_host(&self, host: &str) -> bool {
        host.is_empty()
            || host.parse::<IpAddr>().is_ok()
            || host == "localhost"
            || host.ends_with(".localhost")
            || self.hosts.iter().any(|allowed| allowed == ANY || allowed == host)
    }

    /// Guards `service`: audits denials, responds to preflight requests, and sets the CORS headers of every response.
    /// `forbidden` builds the 403 response from its message.
    pub fn wrap<S>(
        self,
        listener: &'static str,
        forbidden: fn(String) -> Response,
        service: S,
    ) -> impl Service<Request, Response = Response, Error = S::Error, Future: Send> + Clone + Send + 'static
    where
        S: Service<Request, Response = Response, Future: Send> + Clone + Send + 'static,
    {
        let guard = Arc::new(self);
        tower::service_fn(move |request: Request| {
            let (verdict, service) = (guard.check(&request), service.clone());
            async move {
                match verdict.response(&request, listener, forbidden) {
                    Some(response) => Ok(response),
                    None => service.oneshot(request).await.map(|mut response| {
                        verdict.set_headers(response.headers_mut());
                        response
                    }),
                }
            }
        })
    }
}

impl Verdict {
    /// The response to a denied request, which is also audited, or to a preflight. `None` if the request is to be served.
    pub fn response<B>(
        &self,
        request: &http::Request<B>,
        listener: &'static str,
        forbidden: fn(String) -> Response,
    ) -> Option<Response> {
        match self {
            Self::Deny(message) => {
                let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
                let audit =
                    Audit::new(listener, peer.address, request.method().as_str(), request.uri().path());
                audit.with_process(peer.process).denied(message);
                Some(forbidden(message.clone()))
            }
            Self::AllowOrigin(_) if request.method() == Method::OPTIONS => {
                let method = request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
                let mut response = StatusCode::NO_CONTENT.into_response();
                let headers = response.headers_mut();
                self.set_headers(headers);
                headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, method.clone());
                let names = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS);
                headers.extend(names.map(|names| (header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone())));
                Some(response)
            }
            _ => None,
        }
    }

    /// Sets a response's `Access-Control-Allow-Origin`, or removes one that a proxied server has set.
    pub fn set_headers(&self, headers: &mut HeaderMap) {
        headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        if let Self::AllowOrigin(origin) = self {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(ANY));
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
        }
    }
}

/// Returns `scheme://host[:port]` as a browser writes it.
fn normal_origin(text: &str) -> Option<String> {
    let url = Url::parse(&text.trim().trim_end_matches('/').to_ascii_lowercase()).ok()?;
    let origin = &url[..Position::AfterPort];
    let is_whole = url.as_str().trim_end_matches('/') == origin;
    (url.has_host() && is_whole && !origin.contains(['@', '*'])).then(|| origin.to_owned())
}

/// Returns the host of a URL or of `HOST[:PORT]`, in lower case, without brackets or a trailing dot.
pub fn host_of(address: &str) -> String {
    let address = address.trim();
    let authority = syntax::address::without_scheme(address);
    let authority = authority.split('/').next().unwrap_or_default();
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None if authority.parse::<IpAddr>().is_ok() => authority,
        None => authority.rsplit_once(':').map_or(authority, |(host, _)| host),
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard() -> BrowserGuard {
        let (origins, hosts) = (["HTTPS://Ops.example:443/".to_owned()], ["proxy.example".to_owned()]);
        let guard = BrowserGuard::new(("origins-key", &origins), ("hosts-key", &hosts)).unwrap();
        guard.checking_host(true).advertising("d1.example:8081").advertising("https://public.example/jobs/")
    }

    fn request(line: &str, headers: &str) -> Request {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = http::Request::builder().method(method).uri(path);
        for (name, value) in headers.split(' ').filter_map(|header| header.split_once('=')) {
            request = request.header(name, value);
        }
        request.body(axum::body::Body::empty()).unwrap()
    }

    #[test]
    fn foreign_pages_are_denied_with_the_key_that_allows_them() {
        for (line, headers, key) in [
            ("POST /run-async", "host=127.0.0.1:8081 origin=http://other.example", "origins-key"),
            ("POST /run-async", "host=127.0.0.1:8081 origin=http://127.0.0.1:3000", "origins-key"),
            ("POST /run-async", "host=127.0.0.1:8081 origin=null", "origins-key"),
            ("POST /", "host=localhost origin=http://localhost sec-fetch-site=cross-site", "origins-key"),
            ("POST /", "origin=https://ops.example.other.example", "origins-key"),
            ("GET /jobs/1/yarn-cancel", "sec-fetch-site=cross-site sec-fetch-dest=document", "origins-key"),
            ("GET /jobs/1/yarn-cancel", "sec-fetch-site=same-site", "origins-key"),
            ("GET /ui/", "sec-fetch-site=cross-site sec-fetch-dest=iframe", "origins-key"),
            ("GET /jobs", "host=other.example:8081 sec-fetch-site=same-origin", "hosts-key"),
            ("GET /jobs", "host=localhost.other.example", "hosts-key"),
            ("POST /jobs", "host=other.example content-type=application/grpc", "hosts-key"),
        ] {
            let verdict = guard().check(&request(line, headers));
            assert!(
                matches!(&verdict, Verdict::Deny(why) if why.contains(key)),
                "{line} {headers}: {verdict:?}"
            );
        }
    }

    #[test]
    fn programs_own_pages_and_links_to_the_start_page_are_allowed() {
        for (line, headers) in [
            ("POST /run-async", ""),
            ("POST /run-async", "host=[::1]:8081"),
            ("POST /run-async", "host=LOCALHOST.:1"),
            ("POST /run-async", "host=D1.example:9"),
            ("POST /run-async", "host=proxy.example origin=https://proxy.example"),
            ("POST /run-async", "host=127.0.0.1 origin=https://lb.example sec-fetch-site=same-origin"),
            ("GET /jobs", "host=public.example sec-fetch-site=none"),
            ("GET /", "sec-fetch-site=cross-site sec-fetch-dest=document"),
            ("GET /ui/?run=a", "sec-fetch-site=cross-site"),
        ] {
            assert_eq!(guard().check(&request(line, headers)), Verdict::Allow, "{line} {headers}");
        }
        let mut grpc =
            request("POST /etcdserverpb.KV/Put", "host=etcd-endpoints content-type=application/grpc");
        *grpc.version_mut() = Version::HTTP_2;
        assert_eq!(guard().check(&grpc), Verdict::Allow);
    }

    #[tokio::test]
    async fn only_an_allowed_origin_gets_cors_headers() {
        let proxied = || async { ([(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")], "ok") };
        let forbidden = |why| (StatusCode::FORBIDDEN, why).into_response();
        let service = guard().wrap("rest", forbidden, axum::Router::new().fallback(proxied));
        for (line, headers, status, origin) in [
            ("GET /jobs", "", 200, None),
            ("GET /jobs", "origin=https://other.example", 403, None),
            ("GET /jobs", "origin=https://ops.example", 200, Some("https://ops.example")),
            ("GET /jobs", "origin=https://public.example", 200, Some("https://public.example")),
            (
                "OPTIONS /jobs",
                "origin=https://ops.example access-control-request-method=PATCH",
                204,
                Some("https://ops.example"),
            ),
        ] {
            let response = service.clone().oneshot(request(line, headers)).await.unwrap();
            let allowed = response.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(
                (response.status().as_u16(), allowed.map(|it| it.to_str().unwrap())),
                (status, origin)
            );
        }
    }
}
