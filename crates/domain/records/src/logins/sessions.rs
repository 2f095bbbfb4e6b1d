//! Creates and ends sessions, and derives their rights from the current settings.

use std::ops::Range;

use kv_client::Stored;
use kv_types::LeaseId;

use super::settings::provider_key;
use crate::keys::{LoginRuleKey, SessionKey, TokenKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Attested, LoginUser, RuleSettings, TimeLimit, Token, UserRole};
use crate::rejection::{Class, Rejection};
use crate::tokens::Secret;
use crate::users;
use crate::view::{Found, Scope, View};

/// A further login ends the user's oldest session. This keeps a revocation within one transaction.
const MAX_SESSIONS_PER_USER: usize = 64;
/// Each login reads all sessions.
const MAX_SESSIONS: usize = 20_000;

const PROVIDER_CHANGED: &str = "the identity provider was removed or changed";
const RULE_CHANGED: &str = "the user's rule was deleted, or no longer accepts the pipeline";

/// Whom a login authenticates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub user: String,
    /// The user's role in the cluster at the login.
    pub role: UserRole,
    /// What the issuer has said.
    pub attested: Attested,
}

/// Selects the sessions.
pub fn sessions_scope() -> Scope {
    Scope::default().and_all::<SessionKey>()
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
    let Identity { user, role, attested } = &request.identity;
    let token = Token {
        name: user.clone(),
        role: *role,
        hash: request.secret.hash().to_hex().to_string(),
        created_at_ms: request.now_ms,
        created_by: request.issuer.clone(),
        expires_at_ms: Some(request.expires_at_ms),
        is_session: true,
        attested: Some(attested.clone()),
        token_id: None,
        extra: Default::default(),
    };
    store_session(view, &request.secret, &token, request.lease)
}

/// Returns the record of a session that a login with a token creates. It has the rights of that token while the token is valid.
///
/// No issuer has its `created_by`, so [`rights_of`] rejects it, and it has no rights without the token.
pub fn session_of_token(
    secret: &Secret,
    token: &TokenKey,
    (user, role): (&str, UserRole),
    validity_ms: Range<u64>,
) -> Token {
    Token {
        name: user.to_owned(),
        role,
        hash: secret.hash().to_hex().to_string(),
        created_at_ms: validity_ms.start,
        created_by: format!("token {}", token.id),
        expires_at_ms: Some(validity_ms.end),
        is_session: true,
        attested: None,
        token_id: Some(token.id.clone()),
        extra: Default::default(),
    }
}

/// Like [`create_session`], for a given record. `lease` must last until the session expires.
pub fn store_session(
    view: &View,
    secret: &Secret,
    session: &Token,
    lease: LeaseId,
) -> Result<Plan<()>, Rejection> {
    let key = SessionKey { id: secret.key().id };
    if view.created_at(&key)?.is_some() {
        return Ok(Plan::already(()));
    }
    let all = sessions(view)?;
    let own: Vec<_> =
        all.iter().filter(|(_, other)| other.name == session.name).map(|(key, _)| key).collect();
    let excess = (own.len() + 1).saturating_sub(MAX_SESSIONS_PER_USER).min(MAX_SESSIONS_PER_USER);
    if all.len() - excess >= MAX_SESSIONS {
        let text = format!("the cluster has its limit of {MAX_SESSIONS} sessions: shorten session-ttl");
        return Err(Rejection::new(Class::WrongState, text));
    }
    let txn = own[..excess].iter().fold(TxnBuilder::new().if_absent(&key), |txn, old| txn.delete(*old));
    Ok(txn.put_leased(&key, session, lease).returning(()))
}

/// Deletes sessions of a user. Plan again until nothing is left. Scope: [`sessions_scope`].
pub fn end_sessions(view: &View, user: &str) -> Result<Plan<()>, Rejection> {
    let own =
        sessions(view)?.into_iter().filter(|(_, session)| session.name == user).take(MAX_SESSIONS_PER_USER);
    Ok(own
        .fold(TxnBuilder::new(), |txn, (key, session)| txn.if_unchanged(&key, &session).delete(&key))
        .returning(()))
}

/// What the current settings allow a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionRights {
    /// The role in the cluster. Without one, the member of a team is a viewer, and anyone else has no access.
    pub role: Option<UserRole>,
    /// The groups of the person's latest login.
    pub groups: Vec<String>,
    /// When the session expires, which is earlier than its record says if `session-ttl` was shortened.
    pub expires_at_ms: u64,
}

impl SessionRights {
    fn new(session: &Token, ttl: TimeLimit, role: Option<UserRole>, groups: Vec<String>) -> Self {
        let latest_ms = session.created_at_ms.saturating_add(ttl.millis());
        Self { role, groups, expires_at_ms: session.expires_at_ms.unwrap_or(u64::MAX).min(latest_ms) }
    }
}

/// Selects the input of [`rights_of`] for the sessions of these users.
pub fn rights_scope<'a>(users: impl IntoIterator<Item = &'a String>) -> Scope {
    let add =
        |scope: Scope, user: &String| scope.and_key(&LoginRuleKey::new(user)).and_key(&users::key(user));
    users.into_iter().fold(Scope::default().and_key(&provider_key()), add)
}

/// Returns the rights of a session, or why it has ended. An unreadable record counts as deleted. Scope: [`rights_scope`].
pub fn rights_of(view: &View, session: &Stored<Token>) -> Result<SessionRights, &'static str> {
    match session.attested.clone() {
        Some(attested) if attested.is_pipeline => of_pipeline(view, session, &attested).ok_or(RULE_CHANGED),
        Some(attested) => of_person(view, session, &attested),
        None => Err("it does not record what its rights were derived from"),
    }
}

fn of_pipeline(view: &View, session: &Stored<Token>, attested: &Attested) -> Option<SessionRights> {
    let rule = view.readable(&LoginRuleKey::new(&session.name)).ok()??;
    let RuleSettings { issuer, audience, claims, role, session_ttl, .. } = &rule.settings.known;
    let has_claims = claims.iter().all(|(name, pattern)| {
        attested.claims.get(name).is_some_and(|value| RuleSettings::matches(pattern, value))
    });
    // A rule that was deleted and created again does not revive sessions.
    let is_same_rule = rule.create_revision < session.create_revision;
    let is_accepted =
        is_same_rule && *issuer == session.created_by && *audience == attested.audience && has_claims;
    is_accepted.then(|| SessionRights::new(session, *session_ttl, Some(*role), Vec::new()))
}

fn of_person(
    view: &View,
    session: &Stored<Token>,
    attested: &Attested,
) -> Result<SessionRights, &'static str> {
    let provider = view.readable(&provider_key()).ok().flatten().ok_or(PROVIDER_CHANGED)?;
    let user: LoginUser =
        view.readable(&users::key(&session.name)).ok().flatten().map(|it| it.value).unwrap_or_default();
    if user.reserved_by().is_some() {
        return Err(
            "another credential has the user's name, and no admin has linked them with metactl sso link",
        );
    }
    let person = user
        .person
        .filter(|person| person.issuer == session.created_by && person.subject == attested.subject);
    let (person, settings) =
        (person.ok_or("the name no longer belongs to this account")?, &provider.settings);
    let is_same_provider = provider.create_revision < session.create_revision
        && settings.issuer == session.created_by
        && settings.client_id == attested.audience;
    let has_same_claims =
        attested.claims.contains_key(&settings.user_claim) && settings.groups_claim == person.groups_claim;
    if !is_same_provider || !has_same_claims {
        return Err(PROVIDER_CHANGED);
    }
    Ok(SessionRights::new(session, settings.session_ttl, settings.role_of(&person.groups), person.groups))
}
