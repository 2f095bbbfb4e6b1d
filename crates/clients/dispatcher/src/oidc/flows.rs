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
use records::logins::{Claims, add_userinfo, has_identity, lacks_verification};
use records::record::ProviderSettings;
use reqwest::{StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;

use super::issuer::{Issuer, Published, check_tls};
use super::{OidcError, lenient};

/// The secret of one login. Only the browser or the `metactl` that has started the login holds it.
pub(crate) struct Ticket(String);

impl Ticket {
    const DIGITS: usize = 128;

    pub(crate) fn random() -> Self {
        Self(hex::encode([rand::random::<[u8; 32]>(), rand::random()].concat()))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        (text.len() == Self::DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| Self(text.to_owned()))
    }

    pub(crate) fn expose(&self) -> &str {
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

/// What a provider has said about a person who has signed in.
pub(crate) struct SignedIn {
    pub claims: Claims,
    /// Why the claims of the userinfo endpoint are missing, if the login can do without them.
    pub userinfo_error: Option<String>,
}

/// The outcome of one poll of the device flow.
pub(crate) enum Polled {
    Approved(SignedIn),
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
    /// The client with each way in which it can authenticate, the usual one first. A provider lists the ways that it knows,
    /// but may accept only the one that the client was registered with.
    protocols: Vec<Protocol>,
}

/// Returns the `error` of the provider's response.
fn code_of<T: ErrorResponse + 'static>(error: &RequestTokenError<OidcError, T>) -> serde_json::Value {
    match error {
        RequestTokenError::ServerResponse(response) => json!(response)["error"].take(),
        _ => serde_json::Value::Null,
    }
}

/// Sends a request with each of the clients, until the provider accepts its authentication.
async fn authenticated<'a, T, E: ErrorResponse + 'static, F>(
    protocols: Vec<&'a Protocol>,
    send: impl Fn(&'a Protocol) -> F,
) -> Result<T, OidcError>
where
    F: Future<Output = Result<T, RequestTokenError<OidcError, E>>>,
{
    let mut first_error = None;
    for protocol in protocols {
        match send(protocol).await {
            Err(error) if code_of(&error) == "invalid_client" => {
                first_error = first_error.or(Some(of_request(error)))
            }
            result => return result.map_err(of_request),
        }
    }
    let cause = first_error.map(|error| error.to_string()).unwrap_or_default();
    Err(OidcError::Rejected(format!(
        "{cause}; an admin can check --client-id and --client-secret-name of metactl sso connect"
    )))
}

fn of_request<T: ErrorResponse + 'static>(error: RequestTokenError<OidcError, T>) -> OidcError {
    let is_temporary = code_of(&error) == lenient::NOT_OAUTH;
    match error {
        RequestTokenError::Request(error) => error,
        RequestTokenError::ServerResponse(error) if is_temporary => {
            OidcError::Provider(format!("the provider failed: {error}"))
        }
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
    pub(crate) async fn new(
        issuer: Arc<Issuer>,
        settings: ProviderSettings,
        secret: Option<String>,
    ) -> Result<Self, OidcError> {
        let published = issuer.published(None).await?;
        let metadata = &published.metadata;
        let endpoints = metadata.authorization_endpoint.clone().zip(metadata.token_endpoint.clone());
        let (authorization, token) = endpoints
            .ok_or_else(|| OidcError::Provider(format!("{} has no endpoints to sign in at", issuer.url)))?;
        // The browser opens this endpoint, and every other is checked when it is called.
        check_tls(&authorization)?;
        let offers =
            |method: &str| metadata.token_endpoint_auth_methods_supported.iter().any(|it| it == method);
        let needs_body = offers("client_secret_post") && !offers("client_secret_basic");
        let protocol = Protocol::<EndpointNotSet, EndpointNotSet, EndpointNotSet>::new(ClientId::new(
            settings.client_id.clone(),
        ))
        .set_auth_uri(AuthUrl::from_url(authorization))
        .set_token_uri(TokenUrl::from_url(token))
        .set_device_authorization_url_option(
            metadata.device_authorization_endpoint.clone().map(DeviceAuthorizationUrl::from_url),
        );
        let protocols =
            match secret.map(|secret| protocol.clone().set_client_secret(ClientSecret::new(secret))) {
                None => vec![protocol.set_auth_type(AuthType::RequestBody)],
                Some(protocol) if needs_body => vec![protocol.set_auth_type(AuthType::RequestBody)],
                Some(protocol) => vec![protocol.clone(), protocol.set_auth_type(AuthType::RequestBody)],
            };
        Ok(Self { issuer, published, settings, protocols })
    }

    pub(crate) fn settings(&self) -> &ProviderSettings {
        &self.settings
    }

    fn scopes(&self) -> Vec<Scope> {
        let others = self.settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        ["openid"].into_iter().chain(others).map(|scope| Scope::new(scope.to_owned())).collect()
    }

    /// Returns the provider's page at which a browser signs in.
    pub(crate) fn authorization_url(&self, ticket: &Ticket, redirect: Url) -> String {
        let request = self.protocols[0]
            .authorize_url(|| CsrfToken::new(ticket.state().to_owned()))
            .add_scopes(self.scopes())
            .add_extra_param("nonce", ticket.nonce())
            .set_pkce_challenge(ticket.challenge())
            .set_redirect_uri(std::borrow::Cow::Owned(RedirectUrl::from_url(redirect)));
        request.url().0.into()
    }

    /// Finishes a login with the query that the provider has sent the browser back with.
    pub(crate) async fn redeem(
        &self,
        ticket: &Ticket,
        redirect: Url,
        response: &str,
    ) -> Result<SignedIn, OidcError> {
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
        let expects_issuer = self.published.metadata.authorization_response_iss_parameter_supported == true;
        if field("iss").map_or(expects_issuer, |issuer| issuer != self.issuer.url) {
            return rejected(&format!("the response is not from the issuer {}", self.issuer.url));
        }
        let Some(code) = field("code") else { return rejected("the response has no code") };
        let tokens = authenticated(self.protocols.iter().collect(), |protocol| {
            protocol
                .exchange_code(AuthorizationCode::new(code.to_owned()))
                .set_pkce_verifier(ticket.verifier())
                .set_redirect_uri(std::borrow::Cow::Owned(RedirectUrl::from_url(redirect.clone())))
                .request_async(&*self.issuer)
        })
        .await?;
        self.claims(&tokens, Some(ticket.nonce())).await
    }

    /// Starts the device flow. Keycloak requires PKCE there too if a client has it enabled, and others ignore it.
    pub(crate) async fn start_device(
        &self,
        ticket: &Ticket,
    ) -> Result<StandardDeviceAuthorizationResponse, OidcError> {
        // Dex reads the client and its secret only from the body, and reports their absence only in the browser.
        authenticated(self.protocols.iter().rev().collect(), |protocol| async move {
            let text = format!("{} does not offer the device flow: sign in with a browser", self.issuer.url);
            let request = protocol
                .exchange_device_code()
                .map_err(|_| RequestTokenError::Request(OidcError::Provider(text)))?;
            let mut request = request
                .add_scopes(self.scopes())
                .add_extra_param("code_challenge", ticket.challenge().as_str().to_owned())
                .add_extra_param("code_challenge_method", "S256");
            if matches!(protocol.auth_type(), AuthType::BasicAuth) {
                request = request.add_extra_param("client_id", self.settings.client_id.clone());
            }
            request.request_async(&*self.issuer).await
        })
        .await
    }

    /// Asks the provider once whether the user has approved the device.
    pub(crate) async fn poll_device(&self, ticket: &Ticket, device_code: &str) -> Result<Polled, OidcError> {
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
        let request = authenticated(self.protocols.iter().collect(), |protocol| {
            protocol
                .exchange_device_access_token(&started)
                .add_extra_param("code_verifier", ticket.verifier().into_secret())
                .request_async(&*self.issuer, sleep.clone(), None)
        });
        let tokens = tokio::select! {
            tokens = request => tokens?,
            Some(interval) = wait.recv() => return Ok(Polled::Pending { slow_down: interval.saturating_sub(INTERVAL) }),
        };
        // The code is spent, so the client must not take any error for a temporary one.
        self.claims(&tokens, None)
            .await
            .map(Polled::Approved)
            .map_err(|error| OidcError::Rejected(error.to_string()))
    }

    /// Verifies the ID token, and adds the claims that the provider serves only at its userinfo endpoint.
    async fn claims(&self, tokens: &Tokens, nonce: Option<&str>) -> Result<SignedIn, OidcError> {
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
        let needs_userinfo =
            !has_identity(&self.settings, &claims) || lacks_verification(&self.settings, &claims);
        let (Some(url), true) = (&self.published.metadata.userinfo_endpoint, needs_userinfo) else {
            return Ok(SignedIn { claims, userinfo_error: None });
        };
        let (status, cause) = match self.issuer.get(url.as_str(), Some(tokens.access_token().secret())).await
        {
            Ok(response) if response.status().is_success() => {
                add_userinfo(&mut claims, self.parse_userinfo(response.body()).await?)
                    .map_err(OidcError::Rejected)?;
                return Ok(SignedIn { claims, userinfo_error: None });
            }
            Ok(response) => {
                (Some(response.status()), format!("HTTP status {} from {url}", response.status()))
            }
            Err(error) => (None, error.to_string()),
        };
        let error = format!("failed to read the provider's userinfo: {cause}");
        if self.can_do_without_userinfo(&claims, status) {
            return Ok(SignedIn { claims, userinfo_error: Some(error) });
        }
        Err(OidcError::Provider(error))
    }

    async fn parse_userinfo(&self, body: &[u8]) -> Result<Claims, OidcError> {
        let text = syntax::text::decode(body)
            .map_err(|error| OidcError::Rejected(format!("the provider's userinfo is not text: {error}")))?;
        let text = text.trim();
        if let Ok(claims) = serde_json::from_str(text) {
            return Ok(claims);
        }
        let verified = self.issuer.verify_present_claims(text, &self.settings.client_id).await;
        verified
            .map_err(|error| OidcError::Rejected(format!("the provider's userinfo is not JSON, and {error}")))
    }

    /// A user can provoke a temporary failure, such as a rate limit, so that must not hide that an address is not verified.
    fn can_do_without_userinfo(&self, claims: &Claims, status: Option<StatusCode>) -> bool {
        let supported = self.published.metadata.claims_supported.as_array();
        let marks_addresses = supported.map(|names| names.contains(&"email_verified".into()));
        // AD FS never accepts the access token of an application there.
        let is_closed = status == Some(StatusCode::UNAUTHORIZED);
        match marks_addresses {
            Some(true) => is_closed && !lacks_verification(&self.settings, claims),
            Some(false) => is_closed || has_identity(&self.settings, claims),
            None => is_closed,
        }
    }
}
