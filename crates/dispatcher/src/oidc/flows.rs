//! Runs the two flows in which a person signs in: the authorization code flow with PKCE, and the device flow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::pending;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::url::form_urlencoded;
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, DeviceAuthorizationUrl,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, ErrorResponse, ExtraTokenFields, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, StandardDeviceAuthorizationResponse,
    StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use records::logins::{Claims, has_identity};
use records::record::ProviderSettings;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;

use super::OidcError;
use super::issuer::{Issuer, Published};

/// The secret of one login. Only the browser or the `metactl` that has started the login holds it.
pub(crate) struct Ticket(String);

impl Ticket {
    const DIGITS: usize = 128;

    pub fn random() -> Self {
        Self(hex::encode([rand::random::<[u8; 32]>(), rand::random()].concat()))
    }

    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == Self::DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| Self(text.to_owned()))
    }

    pub fn expose(&self) -> &str {
        &self.0
    }

    fn state(&self) -> &str {
        &self.0[..32]
    }

    fn nonce(&self) -> &str {
        &self.0[32..64]
    }

    fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.0[64..].to_owned())
    }

    fn challenge(&self) -> PkceCodeChallenge {
        PkceCodeChallenge::from_code_verifier_sha256(&self.verifier())
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;

type Protocol<Auth = EndpointSet, Device = EndpointMaybeSet, Token = EndpointSet> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Auth,
    Device,
    EndpointNotSet,
    EndpointNotSet,
    Token,
>;

/// The outcome of one poll of the device flow.
pub(crate) enum Polled {
    Approved(Claims),
    /// The user has not decided. The provider may ask for a longer interval.
    Pending {
        slow_down: Duration,
    },
}

/// Metastore as the client of a provider.
pub(crate) struct Client {
    issuer: Arc<Issuer>,
    published: Arc<Published>,
    settings: ProviderSettings,
    protocol: Protocol,
}

fn of_request<T: ErrorResponse + 'static>(error: RequestTokenError<OidcError, T>) -> OidcError {
    match error {
        RequestTokenError::Request(error) => error,
        RequestTokenError::ServerResponse(error) => {
            OidcError::Rejected(format!("the provider rejected the login: {error}"))
        }
        RequestTokenError::Parse(error, _) => {
            OidcError::Provider(format!("the provider's response is not valid at {}", error.path()))
        }
        RequestTokenError::Other(text) => {
            OidcError::Provider(format!("the provider's response is not valid: {text}"))
        }
    }
}

impl Client {
    /// Discovers the provider's endpoints.
    pub async fn new(
        issuer: Arc<Issuer>,
        settings: ProviderSettings,
        secret: Option<String>,
    ) -> Result<Self, OidcError> {
        let published = issuer.published(None).await?;
        let metadata = &published.metadata;
        let endpoints = metadata.authorization_endpoint.clone().zip(metadata.token_endpoint.clone());
        let (authorization, token) = endpoints
            .ok_or_else(|| OidcError::Provider(format!("{} has no endpoints to sign in at", issuer.url)))?;
        let offers =
            |method: &str| metadata.token_endpoint_auth_methods_supported.iter().any(|it| it == method);
        let needs_body = offers("client_secret_post") && !offers("client_secret_basic");
        let mut protocol = Protocol::<EndpointNotSet, EndpointNotSet, EndpointNotSet>::new(ClientId::new(
            settings.client_id.clone(),
        ))
        .set_auth_uri(AuthUrl::from_url(authorization))
        .set_token_uri(TokenUrl::from_url(token))
        .set_device_authorization_url_option(
            metadata.device_authorization_endpoint.clone().map(DeviceAuthorizationUrl::from_url),
        )
        .set_auth_type(if needs_body { AuthType::RequestBody } else { AuthType::BasicAuth });
        if let Some(secret) = secret {
            protocol = protocol.set_client_secret(ClientSecret::new(secret));
        }
        Ok(Self { issuer, published, settings, protocol })
    }

    pub fn settings(&self) -> &ProviderSettings {
        &self.settings
    }

    fn scopes(&self) -> Vec<Scope> {
        let others = self.settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        ["openid"].into_iter().chain(others).map(|scope| Scope::new(scope.to_owned())).collect()
    }

    /// Returns the provider's page at which a browser signs in.
    pub fn authorization_url(&self, ticket: &Ticket, redirect: Url) -> String {
        let request = self
            .protocol
            .authorize_url(|| CsrfToken::new(ticket.state().to_owned()))
            .add_scopes(self.scopes())
            .add_extra_param("nonce", ticket.nonce())
            .set_pkce_challenge(ticket.challenge())
            .set_redirect_uri(std::borrow::Cow::Owned(RedirectUrl::from_url(redirect)));
        request.url().0.into()
    }

    /// Finishes a login with the query that the provider has sent the browser back with.
    pub async fn redeem(&self, ticket: &Ticket, redirect: Url, response: &str) -> Result<Claims, OidcError> {
        let fields: HashMap<_, _> = form_urlencoded::parse(response.as_bytes()).collect();
        let field = |name: &str| fields.get(name).map(|value| &**value);
        let rejected = |text: &str| Err(OidcError::Rejected(text.to_owned()));
        if field("state") != Some(ticket.state()) {
            return rejected("the response has the state of another login: sign in again");
        }
        if let Some(error) = field("error") {
            let description = field("error_description").map(|text| format!(": {text}")).unwrap_or_default();
            return rejected(&format!("the provider rejected the login: {error}{description}"));
        }
        // RFC 9207: another provider's code must not be sent to this one.
        let expects_issuer = self.published.metadata.authorization_response_iss_parameter_supported;
        if field("iss").map_or(expects_issuer, |issuer| issuer != self.issuer.url) {
            return rejected(&format!("the response is not from the issuer {}", self.issuer.url));
        }
        let Some(code) = field("code") else { return rejected("the response has no code") };
        let request = self
            .protocol
            .exchange_code(AuthorizationCode::new(code.to_owned()))
            .set_pkce_verifier(ticket.verifier())
            .set_redirect_uri(std::borrow::Cow::Owned(RedirectUrl::from_url(redirect)));
        let tokens = request.request_async(&*self.issuer).await.map_err(of_request)?;
        self.claims(&tokens, Some(ticket.nonce())).await
    }

    /// Starts the device flow. Keycloak requires PKCE there too if a client has it enabled, and others ignore it.
    pub async fn start_device(
        &self,
        ticket: &Ticket,
    ) -> Result<StandardDeviceAuthorizationResponse, OidcError> {
        let request = self.protocol.exchange_device_code().map_err(|_| {
            OidcError::Provider(format!(
                "{} does not offer the device flow: sign in with a browser",
                self.issuer.url
            ))
        })?;
        let request = request
            .add_scopes(self.scopes())
            .add_extra_param("code_challenge", ticket.challenge().as_str().to_owned())
            .add_extra_param("code_challenge_method", "S256");
        request.request_async(&*self.issuer).await.map_err(of_request)
    }

    /// Asks the provider once whether the user has approved the device.
    pub async fn poll_device(&self, ticket: &Ticket, device_code: &str) -> Result<Polled, OidcError> {
        const INTERVAL: Duration = Duration::from_secs(5);
        let started = json!({
            "device_code": device_code, "user_code": "", "verification_uri": self.issuer.url,
            "expires_in": 60, "interval": INTERVAL.as_secs(),
        });
        let started: StandardDeviceAuthorizationResponse =
            serde_json::from_value(started).map_err(|error| OidcError::Provider(error.to_string()))?;
        // The library would wait and poll again. Here the client does that, so the first wait ends the call.
        let (waits, mut wait) = mpsc::unbounded_channel();
        let sleep = move |interval: Duration| {
            let _ = waits.send(interval);
            pending()
        };
        let request = self
            .protocol
            .exchange_device_access_token(&started)
            .add_extra_param("code_verifier", ticket.verifier().into_secret());
        let tokens = tokio::select! {
            tokens = request.request_async(&*self.issuer, sleep, None) => tokens.map_err(of_request)?,
            Some(interval) = wait.recv() => return Ok(Polled::Pending { slow_down: interval.saturating_sub(INTERVAL) }),
        };
        self.claims(&tokens, None).await.map(Polled::Approved)
    }

    /// Verifies the ID token, and adds the claims that the provider serves only at its userinfo endpoint.
    async fn claims(&self, tokens: &Tokens, nonce: Option<&str>) -> Result<Claims, OidcError> {
        let rejected = |text: &str| OidcError::Rejected(text.to_owned());
        let token = tokens
            .extra_fields()
            .id_token
            .as_ref()
            .ok_or_else(|| rejected("the provider sent no ID token"))?;
        let mut claims = self.issuer.verify(token, &self.settings.client_id).await?;
        if nonce.is_some_and(|nonce| claims.get("nonce").is_none_or(|found| found != nonce)) {
            return Err(rejected("the token is not valid: it has the nonce of another login"));
        }
        let has_other_audiences = claims["aud"].as_array().is_some_and(|all| all.len() > 1);
        if claims.get("azp").map_or(has_other_audiences, |party| *party != *self.settings.client_id) {
            return Err(rejected("the token is not valid: it was issued to another client"));
        }
        let userinfo = self.published.metadata.userinfo_endpoint.as_ref();
        if let Some(url) = userinfo.filter(|_| !has_identity(&self.settings, &claims)) {
            let mut more: Claims =
                self.issuer.get_json(url.as_str(), Some(tokens.access_token().secret())).await?;
            if more.get("sub") != claims.get("sub") {
                return Err(rejected("the provider's userinfo describes another user"));
            }
            more.append(&mut claims);
            claims = more;
        }
        Ok(claims)
    }
}
