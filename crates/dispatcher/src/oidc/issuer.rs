//! Calls one issuer, and caches its endpoints and signing keys.

use std::collections::HashMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use parking_lot::Mutex;
use reqwest::{Certificate, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::OidcError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// How long a key that the issuer has withdrawn is still accepted.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Anyone can send a token with an unknown key, so such tokens cause at most one download in this time.
const MIN_AGE: Duration = Duration::from_secs(1);
/// The most requests in flight to one issuer. Anyone can start a login.
const MAX_REQUESTS: usize = 32;
/// The cache is emptied at this size, because settings that were replaced stay in it.
const MAX_ISSUERS: usize = 64;

/// The URL of an issuer, and the CAs of its certificate.
type Address = (String, Option<String>);

/// The issuers that logins have used.
#[derive(Default)]
pub(crate) struct Issuers(Mutex<HashMap<Address, Arc<Issuer>>>);

impl Issuers {
    pub fn get(&self, url: &str, ca: Option<&str>) -> Result<Arc<Issuer>, OidcError> {
        let (mut all, address) = (self.0.lock(), (url.to_owned(), ca.map(str::to_owned)));
        if let Some(known) = all.get(&address) {
            return Ok(known.clone());
        }
        if all.len() >= MAX_ISSUERS {
            all.clear();
        }
        Ok(all.entry(address).insert_entry(Arc::new(Issuer::new(url, ca)?)).get().clone())
    }
}

/// The discovery document. A CI system has only the first two fields.
#[derive(Deserialize)]
pub(super) struct Metadata {
    issuer: String,
    jwks_uri: Url,
    pub authorization_endpoint: Option<Url>,
    pub token_endpoint: Option<Url>,
    pub device_authorization_endpoint: Option<Url>,
    pub userinfo_endpoint: Option<Url>,
    #[serde(default)]
    pub authorization_response_iss_parameter_supported: bool,
    #[serde(default)]
    pub token_endpoint_auth_methods_supported: Vec<String>,
}

#[derive(Deserialize)]
struct KeySet {
    /// They are parsed one by one, so that a key of an unknown type does no harm.
    keys: Vec<Value>,
}

/// What an issuer has published.
pub(super) struct Published {
    pub metadata: Metadata,
    pub keys: Vec<Value>,
}

/// When a download started, and its outcome.
type Download = (Instant, Result<Arc<Published>, OidcError>);

/// The client of one issuer.
pub(crate) struct Issuer {
    pub(super) url: String,
    http: reqwest::Client,
    requests: Semaphore,
    last: tokio::sync::Mutex<Option<Download>>,
}

/// True if the URL names this host.
pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

fn check_tls(url: &Url) -> Result<(), OidcError> {
    if url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url)) {
        return Ok(());
    }
    Err(OidcError::Provider(format!("{url} must use https, unless it is a loopback address")))
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Issuer {
    /// Validates the URL and the CAs. It sends no request.
    pub fn new(url: &str, ca: Option<&str>) -> Result<Self, OidcError> {
        let is_plain = |parsed: &Url| {
            parsed.query().is_none() && parsed.fragment().is_none() && !parsed.authority().contains('@')
        };
        let parsed = Url::parse(url).ok().filter(is_plain).ok_or_else(|| {
            OidcError::Provider(
                "issuer: expected a URL such as https://login.example.com/realms/main".to_owned(),
            )
        })?;
        check_tls(&parsed)?;
        let mut builder =
            reqwest::Client::builder().timeout(REQUEST_TIMEOUT).redirect(reqwest::redirect::Policy::none());
        if is_loopback(&parsed) {
            builder = builder.no_proxy();
        }
        if let Some(pem) = ca {
            let certificates =
                Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|all| !all.is_empty());
            let invalid = || OidcError::Provider("ca: expected certificates in PEM format".to_owned());
            builder = builder.tls_certs_only(certificates.ok_or_else(invalid)?);
        } else if parsed.scheme() == "http" {
            // The host may have no CAs.
            builder = builder.tls_certs_only([]);
        }
        let http = builder.build().map_err(|error| {
            OidcError::Provider(format!("failed to load the CAs for {url}: {}; set ca", root_cause(&error)))
        })?;
        Ok(Self {
            url: url.to_owned(),
            http,
            requests: Semaphore::new(MAX_REQUESTS),
            last: Default::default(),
        })
    }

    /// Fails unless the issuer serves its discovery document and its keys.
    pub async fn check(&self) -> Result<(), OidcError> {
        self.published(None).await.map(drop)
    }

    /// Returns what the issuer has published, as of `not_before` or later if that is given.
    pub(super) async fn published(&self, not_before: Option<Instant>) -> Result<Arc<Published>, OidcError> {
        let (asked_at, mut last) = (Instant::now(), self.last.lock().await);
        if let Some((started_at, outcome)) = &*last {
            let is_current = match outcome {
                Ok(_) => started_at.elapsed() < MAX_AGE && not_before.is_none_or(|time| *started_at >= time),
                // Requests that waited for a failed download share its error.
                Err(_) => *started_at >= asked_at,
            };
            if is_current {
                return outcome.clone();
            }
            sleep_until(*started_at + MIN_AGE).await;
        }
        let (started_at, outcome) = (Instant::now(), self.download().await);
        *last = Some((if outcome.is_ok() { started_at } else { Instant::now() }, outcome.clone()));
        outcome
    }

    async fn download(&self) -> Result<Arc<Published>, OidcError> {
        let url = format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'));
        let metadata: Metadata = self.get_json(&url, None).await?;
        if metadata.issuer != self.url {
            let text = format!(
                "the provider at {} names the issuer {:?}: set issuer to that",
                self.url, metadata.issuer
            );
            return Err(OidcError::Provider(text));
        }
        // The browser opens this endpoint, and every other is checked when it is called.
        metadata.authorization_endpoint.iter().try_for_each(check_tls)?;
        let KeySet { keys } = self.get_json(metadata.jwks_uri.as_str(), None).await?;
        Ok(Arc::new(Published { metadata, keys }))
    }

    pub(super) async fn get_json<T: DeserializeOwned>(
        &self,
        url: &str,
        bearer: Option<&str>,
    ) -> Result<T, OidcError> {
        let request =
            bearer.into_iter().fold(self.http.get(url), |request, token| request.bearer_auth(token));
        let failed = |cause: String| OidcError::Provider(format!("failed to read {url}: {cause}"));
        let response = self.send(request.build().map_err(|error| failed(root_cause(&error)))?).await?;
        if !response.status().is_success() {
            return Err(failed(format!("HTTP status {}", response.status())));
        }
        serde_json::from_slice(response.body()).map_err(|error| failed(error.to_string()))
    }

    async fn send(&self, request: reqwest::Request) -> Result<HttpResponse, OidcError> {
        let url = request.url().clone();
        check_tls(&url)?;
        let failed = |cause: String| OidcError::Provider(format!("failed to call {url}: {cause}"));
        let _permit = self
            .requests
            .try_acquire()
            .map_err(|_| failed(format!("{MAX_REQUESTS} requests are in flight")))?;
        let mut response = self.http.execute(request).await.map_err(|error| failed(root_cause(&error)))?;
        let mut whole = HttpResponse::default();
        *whole.status_mut() = response.status();
        *whole.headers_mut() = response.headers().clone();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(root_cause(&error)))? {
            whole.body_mut().extend_from_slice(&chunk);
            if whole.body().len() > MAX_RESPONSE_BYTES {
                return Err(failed(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes")));
            }
        }
        Ok(whole)
    }
}

impl<'c> AsyncHttpClient<'c> for Issuer {
    type Error = OidcError;
    type Future = BoxFuture<'c, Result<HttpResponse, OidcError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let request = reqwest::Request::try_from(request);
            self.send(request.map_err(|error| OidcError::Provider(root_cause(&error)))?).await
        })
    }
}
