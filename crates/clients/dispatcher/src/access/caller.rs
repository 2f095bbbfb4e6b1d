//! Identifies the caller of a request by its bearer token or its client certificate.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use records::logins::SessionRights;
use records::ownership::{Actor, TEAM_PREFIX};
use records::record::{Token, UserRole};
use records::tokens::{Secret, TOKEN_PREFIX};
use tls_kit::Role;

use super::audit::Action;
use super::denial::Denial;
use super::policy::Access;

/// An authenticated caller.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub name: String,
    /// `None` for a certificate without a role.
    pub role: Option<Role>,
    /// When the token expires, in Unix milliseconds. `None` for a certificate.
    pub expires_at_ms: Option<u64>,
    pub kind: CallerKind,
    /// The groups that the provider has named at the user's latest login.
    pub groups: Vec<String>,
    /// True for a person whose groups have no role, and who is a viewer only as the member of a team.
    pub needs_team: bool,
    /// True if the credential is a login to the console that stands for a token. `kind` is then that of the token.
    pub is_token_login: bool,
}

/// What has authenticated a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerKind {
    Token,
    Session,
    Certificate,
}

impl Caller {
    fn new(name: &str, role: Option<Role>, kind: CallerKind) -> Self {
        Self {
            name: name.to_owned(),
            role,
            expires_at_ms: None,
            kind,
            groups: Vec::new(),
            needs_team: false,
            is_token_login: false,
        }
    }

    pub(crate) fn of_token(token: &Token) -> Self {
        let role = token.role.as_str().parse().ok();
        Self { expires_at_ms: token.expires_at_ms, ..Self::new(&token.name, role, CallerKind::Token) }
    }

    pub(crate) fn of_session(name: &str, rights: SessionRights) -> Self {
        let role = rights.role.unwrap_or(UserRole::Viewer).as_str().parse().ok();
        Self {
            expires_at_ms: Some(rights.expires_at_ms),
            groups: rights.groups,
            needs_team: rights.role.is_none(),
            ..Self::new(name, role, CallerKind::Session)
        }
    }

    /// Returns the caller of a session that this caller has created by logging in with their token.
    pub(crate) fn logged_in(&self, session: &Token) -> Self {
        let expires_at_ms = self.expires_at_ms.into_iter().chain(session.expires_at_ms).min();
        Self { expires_at_ms, is_token_login: true, ..self.clone() }
    }

    /// A certificate without a common name gets no role, because all such users would share their objects. Nor does
    /// one whose name is that of a team as an owner.
    pub(crate) fn of_certificate(name: &str, role: Option<Role>) -> Self {
        let is_user = !name.is_empty() && !name.starts_with(TEAM_PREFIX);
        Self::new(name, if is_user { role } else { None }, CallerKind::Certificate)
    }

    pub(crate) fn actor(&self) -> Actor {
        if self.role == Some(Role::Admin) { Actor::admin(&self.name) } else { Actor::restricted(&self.name) }
    }

    /// Returns `None` for a process of the cluster, and for a certificate without a role.
    pub(crate) fn user_role(&self) -> Option<UserRole> {
        self.role.and_then(|role| role.name().parse().ok())
    }

    /// Checks the caller's role. A submitter of any team passes for a submitter, and [`super::teams`] then checks the
    /// team.
    pub(crate) fn authorize(&self, actor: &Actor, access: Access, action: &Action) -> Result<(), Denial> {
        let needed = match access {
            Access::Open | Access::Login | Access::Ticket => return Ok(()),
            Access::AnyRole if self.role.is_some() => return Ok(()),
            Access::ViewerOrDispatcher
                if self.role == Some(Role::Dispatcher) && action.query() == Some("local=true") =>
            {
                return Ok(());
            }
            Access::Member if matches!(self.role, Some(Role::Dispatcher | Role::Node)) => return Ok(()),
            Access::Member => UserRole::Admin,
            Access::AnyRole | Access::ViewerOrDispatcher => UserRole::Viewer,
            Access::Owner(_) => UserRole::Submitter,
            Access::Role(role) => role,
        };
        let in_teams = actor.teams().map(|(_, role)| role.min(UserRole::Submitter));
        if in_teams.chain(self.user_role()).any(|role| role >= needed) {
            return Ok(());
        }
        let has = self.role.map_or("no role".to_owned(), |role| format!("the role {role}"));
        Err(Denial::forbidden(format!("{action} requires the role {needed}; {:?} has {has}", self.name)))
    }
}

/// Returns the bearer token of a request. Other schemes are ignored: they are meant for a proxy.
pub(super) fn token_of(headers: &HeaderMap) -> Option<Result<Secret, Denial>> {
    let mut presented = bearer_values(headers);
    let (first, is_only) = (presented.next()?, presented.next().is_none());
    Some(Secret::parse(first).filter(|_| is_only).ok_or_else(Denial::invalid_token))
}

/// Like [`token_of`], and removes the `Authorization` header, so that no handler can forward it.
pub(super) fn take_token(headers: &mut HeaderMap) -> Option<Result<Secret, Denial>> {
    let token = token_of(headers);
    headers.remove(AUTHORIZATION);
    token
}

/// Removes the `Authorization` header only if it has one of our tokens. Clients send them to a dispatcher without
/// authentication while `security.enable` is being rolled out.
pub(super) fn drop_token(headers: &mut HeaderMap) {
    if bearer_values(headers).any(|value| value.starts_with(TOKEN_PREFIX)) {
        headers.remove(AUTHORIZATION);
    }
}

fn bearer_values(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers.get_all(AUTHORIZATION).iter().filter_map(|value| {
        let text = value.to_str().ok()?.trim();
        let (scheme, token) = text.split_once(' ').unwrap_or((text, ""));
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
    })
}
