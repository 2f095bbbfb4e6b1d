//! Stores the identity provider and the rules for CI systems, and the sessions that logins create.
//!
//! A session is a token of the REST API on a lease. Once it exists, nothing depends on the provider.

mod claims;

use meta_types::LeaseId;

pub use self::claims::{Claims, Identity, has_identity, identify, identify_by_rule};
use crate::keys::{LoginProviderKey, LoginRuleKey, SessionKey};
use crate::plan::{Plan, Steps};
use crate::record::{LoginProvider, LoginRule, ProviderSettings, RuleSettings, TimeLimit, Token};
use crate::refusal::{Class, Rejection};
use crate::teams::check_group;
use crate::tokens::{Secret, check_user_name};
use crate::view::{Found, Scope, View};

/// A further login ends the user's oldest session. This keeps a revocation within one transaction.
const MAX_SESSIONS_PER_USER: usize = 64;
/// Each login reads all sessions.
const MAX_SESSIONS: usize = 20_000;
const MAX_RULES: usize = 1000;
const MAX_TTL_DAYS: u64 = 30;

/// Returns the key of the cluster's one provider.
pub fn provider_key() -> LoginProviderKey {
    LoginProviderKey { name: "oidc".into() }
}

/// Selects the provider and the rules.
pub fn scope() -> Scope {
    Scope::default().and_key(&provider_key()).and_all::<LoginRuleKey>()
}

/// Selects the sessions.
pub fn sessions_scope() -> Scope {
    Scope::default().and_all::<SessionKey>()
}

fn require(fields: &[(&str, &String)]) -> Result<(), Rejection> {
    match fields.iter().find(|(_, value)| value.trim().is_empty()) {
        Some((name, _)) => Err(Rejection::bad_request(format!("{name} is missing"))),
        None => Ok(()),
    }
}

fn check_ttl(ttl: TimeLimit) -> Result<(), Rejection> {
    if (1000..=MAX_TTL_DAYS * 86_400_000).contains(&ttl.millis()) {
        return Ok(());
    }
    Err(Rejection::bad_request(format!("session-ttl: expected 1s to {MAX_TTL_DAYS}d, found {ttl}")))
}

/// Validates the settings of a provider.
pub fn check_provider(settings: &ProviderSettings) -> Result<(), Rejection> {
    let ProviderSettings { issuer, client_id, user_claim, groups_claim, .. } = settings;
    require(&[
        ("issuer", issuer),
        ("client-id", client_id),
        ("user-claim", user_claim),
        ("groups-claim", groups_claim),
    ])?;
    settings.client_secret_name.iter().try_for_each(|name| crate::secrets::check_name(name))?;
    settings.roles.keys().try_for_each(|group| check_group(group))?;
    check_ttl(settings.session_ttl)
}

/// Validates a rule. A public CI system signs tokens for everyone, with any audience, so a claim must narrow them.
pub fn check_rule(user: &str, settings: &RuleSettings) -> Result<(), Rejection> {
    check_user_name(user)?;
    require(&[("issuer", &settings.issuer), ("audience", &settings.audience)])?;
    let is_bad = |pattern: &str| {
        let start = pattern.strip_suffix('*').unwrap_or(pattern);
        start.is_empty() || start.contains('*')
    };
    if let Some((name, _)) = settings.claims.iter().find(|(_, pattern)| is_bad(pattern)) {
        let text =
            format!("claims: {name:?} needs a value, which can have a * only after its start, at its end");
        return Err(Rejection::bad_request(text));
    }
    if settings.claims.keys().all(|name| matches!(name.as_str(), "iss" | "aud")) {
        let text = "claims: name a claim that only your pipelines have, such as their repository";
        return Err(Rejection::bad_request(text));
    }
    check_ttl(settings.session_ttl)
}

/// Replaces the provider. Sessions stay. Scope: [`scope`].
pub fn set_provider(view: &View, settings: &ProviderSettings) -> Result<Plan<()>, Rejection> {
    let key = provider_key();
    let before = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    let record =
        LoginProvider { settings: settings.clone(), ..before.map(|it| it.value).unwrap_or_default() };
    Ok(Steps::new().as_in(view, &key).put(&key, &record).answer(()))
}

/// Creates or replaces a user's rule. Scope: [`scope`].
pub fn set_rule(view: &View, user: &str, settings: &RuleSettings) -> Result<Plan<()>, Rejection> {
    let key = LoginRuleKey { user: user.into() };
    if view.created_at(&key)?.is_none() && view.keys::<LoginRuleKey>()?.len() >= MAX_RULES {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_RULES} rules: delete one"
        )));
    }
    let before = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    let record = LoginRule { settings: settings.clone(), ..before.map(|it| it.value).unwrap_or_default() };
    Ok(Steps::new().as_in(view, &key).put(&key, &record).answer(()))
}

/// A request to create a session.
#[derive(Debug, Clone)]
pub struct NewSession {
    /// The session's token.
    pub secret: Secret,
    /// Whom it authenticates.
    pub identity: Identity,
    /// The issuer that has vouched for the user.
    pub issuer: String,
    /// The current time.
    pub now_ms: u64,
    /// When it expires.
    pub expires_at_ms: u64,
    /// A lease that lasts at least until then.
    pub lease: LeaseId,
}

/// Returns the sessions by user and age. Scope: [`sessions_scope`].
pub fn sessions(view: &View) -> Result<Found<SessionKey>, Rejection> {
    let mut sessions = view.all::<SessionKey>()?;
    sessions.sort_by_key(|(_, session)| (session.name.clone(), session.create_revision));
    Ok(sessions)
}

/// Stores a session. Concurrent logins do not conflict, so together they can exceed a limit. Scope: [`sessions_scope`].
pub fn create_session(view: &View, request: &NewSession) -> Result<Plan<()>, Rejection> {
    let (key, Identity { user, role, groups }) =
        (SessionKey { id: request.secret.key().id }, &request.identity);
    if view.created_at(&key)?.is_some() {
        return Ok(Plan::already(()));
    }
    let all = sessions(view)?;
    let own: Vec<_> = all.iter().filter(|(_, session)| session.name == *user).map(|(key, _)| key).collect();
    let excess = (own.len() + 1).saturating_sub(MAX_SESSIONS_PER_USER).min(MAX_SESSIONS_PER_USER);
    if all.len() - excess >= MAX_SESSIONS {
        let text = format!("the cluster has its limit of {MAX_SESSIONS} sessions: shorten session-ttl");
        return Err(Rejection::new(Class::WrongState, text));
    }
    let mut token = Token {
        name: user.clone(),
        role: *role,
        hash: request.secret.hash().to_hex().to_string(),
        created_at_ms: request.now_ms,
        created_by: request.issuer.clone(),
        expires_at_ms: Some(request.expires_at_ms),
        extra: Default::default(),
    };
    token.set_session(true);
    token.set_groups(groups.clone());
    let steps = own[..excess].iter().fold(Steps::new().absent(&key), |steps, old| steps.delete(*old));
    Ok(steps.put_leased(&key, &token, request.lease).answer(()))
}

/// Deletes sessions of a user. Plan again until nothing is left. Scope: [`sessions_scope`].
pub fn end_sessions(view: &View, user: &str) -> Result<Plan<()>, Rejection> {
    let own =
        sessions(view)?.into_iter().filter(|(_, session)| session.name == user).take(MAX_SESSIONS_PER_USER);
    Ok(own
        .fold(Steps::new(), |steps, (key, session)| steps.unchanged(&key, &session).delete(&key))
        .answer(()))
}
