//! Calls one issuer, and caches its endpoints and signing keys.

use std::collections::HashMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::ACCEPT;
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use parking_lot::Mutex;
use records::record::{ProviderSettings, RuleSettings};
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tls_kit::{Connector, Remedy};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::keys::KeySet;
use super::{OidcError, lenient};

/// The default rules of web application firewalls reject a request without one.
const USER_AGENT: &str = concat!("metastore/", env!("CARGO_PKG_VERSION"));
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

/// The URL of an issuer, and how its keys are obtained.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct IssuerAddress {
    url: String,
    ca: Option<String>,
    keys: Option<String>,
}

impl From<&ProviderSettings> for IssuerAddress {
    fn from(settings: &ProviderSettings) -> Self {
        Self { url: settings.issuer.clone(), ca: settings.ca.clone(), keys: None }
    }
}

impl From<&RuleSettings> for IssuerAddress {
    fn from(settings: &RuleSettings) -> Self {
        Self { url: settings.issuer.clone(), ca: settings.ca.clone(), keys: settings.keys.clone() }
    }
}

/// The issuers that logins have used.
#[derive(Default)]
pub(crate) struct Issuers(Mutex<HashMap<IssuerAddress, Arc<Issuer>>>);

impl Issuers {
    pub(crate) fn get(&self, address: IssuerAddress) -> Result<Arc<Issuer>, OidcError> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(&address) {
            return Ok(known.clone());
        }
        if all.len() >= MAX_ISSUERS {
            all.clear();
        }
        let issuer = Arc::new(Issuer::new(&address)?);
        all.insert(address, issuer.clone());
        Ok(issuer)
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
    pub authorization_response_iss_parameter_supported: Value,
    #[serde(default)]
    pub token_endpoint_auth_methods_supported: Vec<Value>,
    #[serde(default)]
    pub claims_supported: Value,
}

/// What an issuer has published.
pub(super) struct Published {
    pub metadata: Metadata,
    keys: Arc<KeySet>,
}

/// When a download started, and its outcome.
type Download = (Instant, Result<Arc<Published>, OidcError>);

/// The client of one issuer.
pub(crate) struct Issuer {
    pub(super) url: String,
    stated_keys: Option<Arc<KeySet>>,
    http: reqwest::Client,
    requests: Semaphore,
    last: tokio::sync::Mutex<Option<Download>>,
}

/// True if the URL names this host.
pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

pub(super) fn check_tls(url: &Url) -> Result<(), OidcError> {
    if url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url)) {
        return Ok(());
    }
    Err(OidcError::Provider(format!("{url} must use https, unless it is a loopback address")))
}

fn innermost_error(error: &(dyn Error + 'static)) -> String {
    if let Some(text) = tls_kit::explain(error) {
        let flag = if Remedy::of(error) == Some(Remedy::CaFile) { " with --issuer-ca" } else { "" };
        return text + flag;
    }
    anyhow::Chain::new(error).last().unwrap_or(error).to_string()
}

impl Issuer {
    /// Validates the URL, the CAs and the keys. It sends no request.
    pub(crate) fn new(IssuerAddress { url, ca, keys }: &IssuerAddress) -> Result<Self, OidcError> {
        let is_plain = |parsed: &Url| {
            parsed.query().is_none() && parsed.fragment().is_none() && !parsed.authority().contains('@')
        };
        let parsed = Url::parse(url).ok().filter(is_plain).ok_or_else(|| {
            OidcError::Provider(
                "issuer: expected a URL such as https://login.example.com/realms/main".to_owned(),
            )
        })?;
        check_tls(&parsed)?;
        let stated_keys = keys
            .as_deref()
            .map(KeySet::stated)
            .transpose()
            .map_err(|text| OidcError::Provider(text.into()))?;
        let connector = ca.as_deref().map_or_else(|| Ok(Connector::system()), Connector::trusting);
        let connector = connector.map_err(|cause| {
            OidcError::Provider(format!("ca: expected certificates in PEM format: {cause}"))
        })?;
        let mut builder = reqwest::Client::builder()
            .timeout(REQUEST_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(USER_AGENT)
            .tls_backend_preconfigured(connector.config(&[]));
        if is_loopback(&parsed) {
            builder = builder.no_proxy();
        }
        let http = builder.build().map_err(|error| OidcError::Provider(innermost_error(&error)))?;
        Ok(Self {
            url: url.clone(),
            stated_keys: stated_keys.map(Arc::new),
            http,
            requests: Semaphore::new(MAX_REQUESTS),
            last: Default::default(),
        })
    }

    /// Fails unless the issuer's keys can be obtained.
    pub(crate) async fn check(&self) -> Result<(), OidcError> {
        self.keys(None).await.map(drop)
    }

    /// Returns the keys that an admin has stated, or else those of [`Self::published`].
    pub(super) async fn keys(&self, not_before: Option<Instant>) -> Result<Arc<KeySet>, OidcError> {
        match &self.stated_keys {
            Some(keys) => Ok(keys.clone()),
            None => Ok(self.published(not_before).await?.keys.clone()),
        }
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
        let metadata: Metadata = self.get_json(&url).await?;
        if metadata.issuer != self.url {
            let text = format!(
                "the provider at {} names the issuer {:?}: set issuer to that",
                self.url, metadata.issuer
            );
            return Err(OidcError::Provider(text));
        }
        let keys = Arc::new(self.get_json(metadata.jwks_uri.as_str()).await?);
        Ok(Arc::new(Published { metadata, keys }))
    }

    async fn get_json<T: DeserializeOwned>(&self, url: &str) -> Result<T, OidcError> {
        let failed = |cause: String| OidcError::Provider(format!("failed to read {url}: {cause}"));
        let response = self.get(url, None).await?;
        match response.status() {
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Err(failed(format!(
                "HTTP status {status}; if a CI system does not publish its keys, as Kubernetes by default, pass them to \
                 metactl sso trust with --issuer-keys"
            ))),
            status if !status.is_success() => Err(failed(format!("HTTP status {status}"))),
            _ => lenient::object(response.body())
                .and_then(|fields| serde_json::from_value(fields.into()))
                .map_err(|error| failed(error.to_string())),
        }
    }

    pub(super) async fn get(&self, url: &str, bearer: Option<&str>) -> Result<HttpResponse, OidcError> {
        let mut request = self.http.get(url).header(ACCEPT, "application/json, */*;q=0.5");
        if let Some(token) = bearer {
            request = request.bearer_auth(token);
        }
        let failed =
            |error| OidcError::Provider(format!("failed to call {url}: {}", innermost_error(&error)));
        self.send(request.build().map_err(failed)?).await
    }

    async fn send(&self, request: reqwest::Request) -> Result<HttpResponse, OidcError> {
        let url = request.url().clone();
        check_tls(&url)?;
        let failed = |cause: String| OidcError::Provider(format!("failed to call {url}: {cause}"));
        let _permit = self
            .requests
            .try_acquire()
            .map_err(|_| failed(format!("{MAX_REQUESTS} requests are in flight")))?;
        let mut response =
            self.http.execute(request).await.map_err(|error| failed(innermost_error(&error)))?;
        let mut whole = HttpResponse::default();
        *whole.status_mut() = response.status();
        *whole.headers_mut() = response.headers().clone();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(innermost_error(&error)))? {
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
            let response =
                self.send(request.map_err(|error| OidcError::Provider(innermost_error(&error)))?).await?;
            Ok(lenient::protocol_response(response))
        })
    }
}
