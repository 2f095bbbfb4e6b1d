//! Determines the URL under which a client sees this dispatcher, which differs behind a reverse proxy.

use std::net::SocketAddr;

use axum::extract::Request;
use http::HeaderMap;
use http::header::HOST;
use http::uri::Authority;

/// The first path segments of the dispatcher's routes and of Flink's web UI.
const ROUTE_ROOTS: &[&str] = &[
    "applications",
    "assets",
    "config",
    "datasets",
    "deployments",
    "flink-clusters",
    "flink-ui",
    "icp",
    "jars",
    "jobmanager",
    "jobs",
    "livez",
    "metrics",
    "nodes",
    "openapi.json",
    "outage",
    "overview",
    "promises",
    "quotas",
    "readyz",
    "reconcilers",
    "records",
    "run-async",
    "run-preview",
    "savepoint-disposal",
    "schedule-preview",
    "schedules",
    "secret-keys",
    "secrets",
    "sso",
    "state",
    "taskmanagers",
    "teams",
    "whoami",
];

/// The base URL of a dispatcher. The router stores one in the extensions of each request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PublicUrl {
    is_https: bool,
    authority: String,
    /// Empty, or a path with a leading and without a trailing slash.
    prefix: String,
}

impl PublicUrl {
    /// Parses `[http[s]://]HOST[:PORT][/PREFIX]`. The error does not repeat a value that may hold a password.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_as(text, "http")
    }

    /// Like [`Self::parse`]; a text without a scheme gets `default_scheme`.
    pub(crate) fn parse_as(text: &str, default_scheme: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.contains('@') {
            return Err("must not contain credentials: the value is published to every client".into());
        }
        let invalid = || format!("expected HOST:PORT or http[s]://HOST[:PORT][/PREFIX], found \"{text}\"");
        let (scheme, rest) = syntax::address::split_scheme(text).unwrap_or((default_scheme, text));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let is_https = scheme.eq_ignore_ascii_case("https");
        if !(is_https || scheme.eq_ignore_ascii_case("http")) || !is_authority(authority) {
            return Err(invalid());
        }
        let url =
            Self { is_https, authority: authority.into(), prefix: prefix_of(path).ok_or_else(invalid)? };
        if url.is_ambiguous() {
            let prefix = &url.prefix;
            return Err(format!(
                "the prefix {prefix} conflicts with a route; choose another, such as /metastore"
            ));
        }
        Ok(url)
    }

    /// The URL of a port that is reached directly.
    pub(crate) fn of_address(address: SocketAddr, is_https: bool) -> Self {
        Self { is_https, authority: address.to_string(), prefix: String::new() }
    }

    /// The URL of the dispatcher that serves a request.
    pub(crate) fn of(request: &Request) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Applies the `X-Forwarded-Proto`, `-Host` and `-Prefix` headers of a proxy. Malformed ones are ignored.
    pub(crate) fn forwarded(&self, headers: &HeaderMap) -> Self {
        // Each proxy of a chain appends a value, so the first is the client's view.
        let first = |name: &str| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
        let (proto, prefix) = (first("x-forwarded-proto"), first("x-forwarded-prefix").and_then(prefix_of));
        let is_proxied = proto.is_some() || prefix.is_some();
        let host = first("x-forwarded-host").or_else(|| first(HOST.as_str()).filter(|_| is_proxied));
        Self {
            is_https: proto.map_or(self.is_https, |proto| proto.eq_ignore_ascii_case("https")),
            authority: host.filter(|host| is_authority(host)).unwrap_or(&self.authority).into(),
            prefix: prefix.unwrap_or_else(|| self.prefix.clone()),
        }
    }

    pub(crate) fn is_https(&self) -> bool {
        self.is_https
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// `HOST[:PORT][/PREFIX]`, the form in a node's record.
    pub(crate) fn address(&self) -> String {
        format!("{}{}", self.authority, self.prefix)
    }

    /// The whole URL, without a trailing slash.
    pub(crate) fn absolute(&self) -> String {
        format!("{}://{}", if self.is_https { "https" } else { "http" }, self.address())
    }

    /// The path under which the client reaches a route.
    pub(crate) fn path(&self, route: &str) -> String {
        format!("{}{route}", self.prefix)
    }

    /// Returns the part of a request's path after the prefix, or `None` if the proxy has already removed the prefix.
    pub(crate) fn strip<'a>(&self, path: &'a str) -> Option<&'a str> {
        let rest =
            path.strip_prefix(&self.prefix).filter(|_| !self.prefix.is_empty() && !self.is_ambiguous())?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }

    /// Whether a path without the prefix could look like one with it.
    fn is_ambiguous(&self) -> bool {
        let root = flink_api::path::canonical(&self.prefix).split('/').nth(1);
        root.is_some_and(|root| ROUTE_ROOTS.contains(&root))
    }
}

fn is_authority(text: &str) -> bool {
    let Ok(authority) = text.parse::<Authority>() else { return false };
    // `Authority` accepts any text as a port.
    !authority.host().is_empty()
        && !text.contains('@')
        && (text == authority.host() || authority.port().is_some())
}

/// Normalizes a prefix. Returns `None` if it has a dot segment or an unsupported character.
fn prefix_of(path: &str) -> Option<String> {
    let segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let is_plain = |segment: &&str| {
        !matches!(*segment, "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%:+=".contains(&byte))
    };
    let prefix = segments.iter().fold(String::new(), |prefix, segment| prefix + "/" + segment);
    segments.iter().all(is_plain).then_some(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_or_rejected() {
        for (text, url) in [
            ("h:1", "http://h:1"),
            ("HTTP://h:1/ ", "http://h:1"),
            ("[::1]:1/a//b/", "http://[::1]:1/a/b"),
            ("https://h/jobs-api", "https://h/jobs-api"),
        ] {
            assert_eq!(PublicUrl::parse(text).unwrap().absolute(), url);
        }
        for text in
            ["h:x", "::1", "ftp://h", "/a", "h/a?b", "h/../a", "h/jobs", "h/v1/icp/a", "http://u:s3cret@h"]
        {
            assert!(!PublicUrl::parse(text).expect_err(text).contains("s3cret"));
        }
    }

    #[test]
    fn every_route_root_is_known() {
        let document: serde_json::Value = serde_json::from_str(&crate::openapi_json()).unwrap();
        for path in document["paths"].as_object().unwrap().keys() {
            assert!(PublicUrl::parse(&format!("h/{}", path.split('/').nth(1).unwrap())).is_err(), "{path}");
        }
    }
}
