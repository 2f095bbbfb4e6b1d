//! Turns a login at the provider, or the signed token of a CI system, into a session.

use std::time::Duration;

use cluster_member::now_ms;
use flink_rest::RestError;
use http::StatusCode;
use records::keys::{LoginRuleKey, SecretKey, SessionKey};
use records::logins::{self, Claims, Identity, NewSession, provider_key};
use records::record::{ProviderSettings, TimeLimit};
use records::secrets::Cipher as _;
use records::teams::{self, Teams};
use records::tokens::{Secret, check_user_name};
use records::{Rejection, Scope, Steps};
use rest_model::SessionToken;

use crate::error::ApiError;
use crate::oidc::{Client, OidcError};
use crate::state::secret_keys::SecretKeys;
use crate::state::{AppState, with_deadline};

/// An expired session stays this long, so that its user learns that it has expired.
const LINGER: Duration = Duration::from_secs(3600);

/// Marks the response of a login, for the audit log.
#[derive(Debug, Clone)]
pub(crate) struct LoggedIn {
    pub identity: Identity,
    pub issuer: String,
    /// The issuer's own id of the user.
    pub subject: String,
}

/// A new session.
pub(crate) struct Login {
    pub secret: Secret,
    pub expires_at_ms: u64,
    pub user: LoggedIn,
}

impl Login {
    pub fn token(&self) -> SessionToken {
        let mut session = SessionToken::default();
        session.token = self.secret.expose().to_owned();
        session.user.clone_from(&self.user.identity.user);
        session.expires_at = self.expires_at_ms;
        session
    }
}

impl From<OidcError> for ApiError {
    fn from(error: OidcError) -> Self {
        match error {
            OidcError::Provider(text) => RestError::new(StatusCode::BAD_GATEWAY, text).into(),
            OidcError::Rejected(text) => RestError::new(StatusCode::FORBIDDEN, text).into(),
        }
    }
}

/// Returns the provider's settings, if there is one.
pub(crate) async fn provider(app: &AppState) -> Result<Option<ProviderSettings>, ApiError> {
    let stored = app.fresh(Scope::default().and_key(&provider_key())).await?.get(&provider_key())?;
    Ok(stored.map(|stored| stored.value.settings))
}

/// Returns the client of the cluster's provider.
pub(crate) async fn client(app: &AppState) -> Result<Client, ApiError> {
    let missing = || {
        Rejection::not_found(
            "the cluster has no identity provider: an admin sets one with metactl sso connect",
        )
    };
    client_of(app, provider(app).await?.ok_or_else(missing)?).await
}

pub(crate) async fn client_of(app: &AppState, settings: ProviderSettings) -> Result<Client, ApiError> {
    let secret = match &settings.client_secret_name {
        Some(name) => Some(client_secret(app, name).await?),
        None => None,
    };
    let issuer = app.issuers.get(&settings.issuer, settings.ca.as_deref())?;
    Ok(Client::new(issuer, settings, secret).await?)
}

async fn client_secret(app: &AppState, name: &String) -> Result<String, ApiError> {
    let unusable = |cause: &str| Rejection::wrong_state(format!("the client's secret {name} {cause}"));
    let key = SecretKey::new(name);
    let secret = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
    let secret =
        secret.ok_or_else(|| unusable("does not exist: an admin stores it with metactl secret put"))?;
    let value = SecretKeys::read(&app.options.secrets_key_file).decrypt(name, &secret.value.value);
    let value = value.map_err(|reason| unusable(&format!("cannot be decrypted: {reason}")))?;
    Ok(process_kit::text::decode(&value).map_err(|_| unusable("is not text"))?.trim().to_owned())
}

/// Creates the session of a person whom the provider has signed in.
pub(crate) async fn of_person(app: &AppState, client: &Client, claims: &Claims) -> Result<Login, ApiError> {
    let (settings, teams) = (client.settings(), Teams::of(&app.fresh(teams::scope()).await?)?);
    let identity = logins::identify(settings, claims, &teams).map_err(OidcError::Rejected)?;
    create(app, identity, (&settings.issuer, claims), settings.session_ttl).await
}

/// Creates a session of `user` if their rule accepts the token.
pub(crate) async fn of_pipeline(app: &AppState, user: &String, token: &str) -> Result<Login, ApiError> {
    check_user_name(user)?;
    let key = LoginRuleKey::new(user);
    let rule = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
    let missing =
        || OidcError::Rejected(format!("user {user} has no rule: an admin adds one with metactl sso trust"));
    let settings = rule.ok_or_else(missing)?.value.settings;
    let issuer = app.issuers.get(&settings.issuer, settings.ca.as_deref())?;
    let claims = issuer.verify(token, &settings.audience).await?;
    let identity = logins::identify_by_rule(user, &settings, &claims).map_err(OidcError::Rejected)?;
    create(app, identity, (&settings.issuer, &claims), settings.session_ttl).await
}

async fn create(
    app: &AppState,
    identity: Identity,
    (issuer, claims): (&str, &Claims),
    ttl: TimeLimit,
) -> Result<Login, ApiError> {
    let lease = with_deadline(app.kv.lease_grant(0, Duration::from_millis(ttl.millis()) + LINGER)).await?.id;
    let (secret, now_ms) = (Secret::from_random(rand::random()), now_ms());
    let request = NewSession {
        secret,
        identity,
        issuer: issuer.to_owned(),
        now_ms,
        expires_at_ms: now_ms + ttl.millis(),
        lease,
    };
    app.commit(&logins::sessions_scope(), "a new login", |view| logins::create_session(view, &request))
        .await?;
    let NewSession { secret, identity, issuer, expires_at_ms, .. } = request;
    let subject = claims.get("sub").and_then(|subject| subject.as_str()).unwrap_or_default().to_owned();
    Ok(Login { secret, expires_at_ms, user: LoggedIn { identity, issuer, subject } })
}

/// Ends one session, if it exists.
pub(crate) async fn end(app: &AppState, key: &SessionKey) -> Result<(), ApiError> {
    app.commit(&Scope::default().and_key(key), "GET /whoami", |view| {
        let exists = view.created_at(key)?.is_some();
        Ok(Steps::new().when(exists, |steps| steps.delete(key)).answer(()))
    })
    .await
}
