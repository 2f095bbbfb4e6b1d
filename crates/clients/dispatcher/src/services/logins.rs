//! Turns a login at the provider, or the signed token of a CI system, into a session.

use std::time::Duration;

use client_runtime::now_ms;
use flink_api::RestError;
use http::StatusCode;
use kv_client::TypedKey as _;
use kv_types::KeyRange;
use records::frozen::reject_if_frozen;
use records::keys::{FrozenKey, LoginRuleKey, LoginUserKey, SecretKey, SessionKey};
use records::logins::{self, Account, Identity, MAX_PEOPLE, NewSession, provider_key};
use records::record::{LoginUser, ProviderSettings, TimeLimit};
use records::secrets::Cipher as _;
use records::tokens::{Secret, check_user_name};
use records::{Rejection, Scope, TxnBuilder, users};
use rest_types::{People, PersonRow, SessionToken};

use crate::error::{ApiError, unavailable};
use crate::oidc::{Client, OidcError, SignedIn};
use crate::state::reader::StoreReader;
use crate::state::secret_keys::SecretKeys;
use crate::state::{AppState, Freshness, with_deadline};

/// An expired session stays this long, so that its user learns that it has expired.
const LINGER: Duration = Duration::from_secs(3600);

/// Marks the response of a login, for the audit log.
#[derive(Debug, Clone)]
pub(crate) struct LoggedIn {
    pub identity: Identity,
    pub issuer: String,
}

/// A new session.
pub(crate) struct Login {
    pub secret: Secret,
    pub expires_at_ms: u64,
    pub user: LoggedIn,
}

impl Login {
    pub(crate) fn token(&self) -> SessionToken {
        SessionToken {
            token: self.secret.expose().to_owned(),
            user: self.user.identity.user.clone(),
            expires_at: self.expires_at_ms,
        }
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
    Ok(stored.map(|stored| stored.value.settings.known))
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
    let issuer = app.issuers.get((&settings).into())?;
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
    Ok(syntax::text::decode(&value)
        .map_err(|_| unusable("is not text: store it as UTF-8"))?
        .trim()
        .to_owned())
}

/// The provider and the rules of a frozen cluster may have been removed since its snapshot.
async fn check_unfrozen(app: &AppState) -> Result<(), ApiError> {
    Ok(reject_if_frozen(&app.fresh(Scope::default().and_all::<FrozenKey>()).await?)?)
}

/// Creates the session of a person whom the provider has signed in.
pub(crate) async fn of_person(app: &AppState, client: &Client, person: &SignedIn) -> Result<Login, ApiError> {
    check_unfrozen(app).await?;
    let settings = client.settings();
    let rejected = |text: String| {
        OidcError::Rejected(
            person.userinfo_error.as_ref().map_or(text.clone(), |cause| format!("{text}; {cause}")),
        )
    };
    let account = logins::identify(settings, &person.claims).map_err(rejected)?;
    let account = Account { name: spelling(app, &account.name).await?, ..account };
    let scope = logins::login_scope(&account.name);
    let outcome =
        app.commit(&scope, "a new login", |view| logins::record_login(view, settings, &account)).await?;
    create(app, outcome.map_err(rejected)?, &settings.issuer, settings.session_ttl).await
}

/// Returns the user's name for a name as the provider has spelt it.
pub(crate) async fn spelling(app: &AppState, name: &str) -> Result<String, ApiError> {
    let (view, count) =
        app.view_and_count(users::scope(name), KeyRange::prefix(LoginUserKey::PREFIX)).await?;
    if let Some(person) = view.get(&users::key(name))?.and_then(|user| user.value.person) {
        return Ok(person.name);
    }
    if count >= MAX_PEOPLE {
        let text = format!(
            "the cluster has its limit of {MAX_PEOPLE} users: an admin removes some with metactl sso forget"
        );
        return Err(Rejection::wrong_state(text).into());
    }
    if users::key(name).name == name {
        return Ok(name.to_owned());
    }
    let cache = app.mirror.view_at(view.revision()).await;
    Ok(logins::first_spelling(
        &cache.ok_or_else(|| unavailable("this dispatcher has not loaded the records yet"))?,
        name,
    )?)
}

/// Creates a session of `user` if their rule accepts the token.
pub(crate) async fn of_pipeline(app: &AppState, user: &String, token: &str) -> Result<Login, ApiError> {
    check_user_name(user)?;
    check_unfrozen(app).await?;
    let key = LoginRuleKey::new(user);
    let rule = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
    let missing =
        || OidcError::Rejected(format!("user {user} has no rule: an admin adds one with metactl sso trust"));
    let settings = rule.ok_or_else(missing)?.value.settings.known;
    let issuer = app.issuers.get((&settings).into())?;
    let claims = issuer.verify(token, &settings.audience).await?;
    let identity = logins::identify_by_rule(user, &settings, &claims).map_err(OidcError::Rejected)?;
    create(app, identity, &settings.issuer, settings.session_ttl).await
}

async fn create(app: &AppState, identity: Identity, issuer: &str, ttl: TimeLimit) -> Result<Login, ApiError> {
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
    Ok(Login { secret, expires_at_ms, user: LoggedIn { identity, issuer } })
}

/// Ends one session, if it exists.
pub(crate) async fn end(app: &AppState, key: &SessionKey) -> Result<(), ApiError> {
    end_each(app, &[key]).await
}

/// Ends those of the sessions that exist, in one transaction.
pub(crate) async fn end_each(app: &AppState, keys: &[&SessionKey]) -> Result<(), ApiError> {
    if keys.is_empty() {
        return Ok(());
    }
    let scope = keys.iter().copied().fold(Scope::default(), Scope::and_key);
    app.commit(&scope, "GET /whoami", |view| {
        let mut txn = TxnBuilder::new();
        for key in keys {
            txn = txn.when(view.created_at(*key)?.is_some(), |txn| txn.delete(*key));
        }
        Ok(txn.returning(()))
    })
    .await
}

/// Lists the people who have signed in or are linked.
pub(crate) async fn people(app: &AppState) -> Result<People, ApiError> {
    let row = |key: LoginUserKey, user: &LoginUser| {
        let person = user.person.as_ref();
        let row = PersonRow {
            user: person.map_or(key.name, |person| person.name.clone()),
            issuer: person.map(|person| person.issuer.clone()),
            subject: person.map(|person| person.subject.clone()),
            linked: user.linked,
        };
        (person.is_some() || user.linked).then_some(row)
    };
    let people = records::teams::find(&StoreReader::new(app, Freshness::Linearizable), row).await?;
    Ok(People { people })
}
