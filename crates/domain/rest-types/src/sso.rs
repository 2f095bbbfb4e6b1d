//! Defines the requests and responses of single sign-on. Those that hold a credential do not implement `Debug`.

use std::collections::BTreeMap;

use records::record::{ProviderSettings, RuleSettings, UserRole};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whose signed tokens can be exchanged for a session.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct SsoSettings {
    /// The provider that people sign in with.
    pub provider: Option<ProviderSettings>,
    /// The rules for CI systems, by the user that each logs in.
    pub rules: BTreeMap<String, RuleSettings>,
}

/// A request to start a login.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LoginRequest {
    /// The URL on a loopback address at which the client awaits the browser. Null selects the device flow.
    pub redirect_uri: Option<String>,
}

/// A login that the user has yet to approve.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct LoginStarted {
    /// The provider's page that the user must open.
    pub url: String,
    /// In the device flow, the code that the user must enter or confirm there.
    pub user_code: Option<String>,
    /// The seconds to wait between two requests to finish the device flow.
    pub interval: u64,
    /// The seconds that the user has.
    pub expires_in: u64,
    /// What the client sends to finish the login. In a browser's flow, it adds `response`.
    pub proof: LoginProof,
}

/// What shows that a client has started a login, and that the user has approved it.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LoginProof {
    /// The secret that ties the steps of one login together.
    pub ticket: String,
    /// The provider's code, in the device flow.
    pub device_code: Option<String>,
    /// The URL that the login was started with, in a browser's flow.
    pub redirect_uri: Option<String>,
    /// The query with which the provider has sent the browser to that URL.
    pub response: Option<String>,
}

/// The response to a request to finish a login.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct LoginProgress {
    /// The session. Null while the user has not approved a login in the device flow.
    pub session: Option<SessionToken>,
    /// The seconds that the client must add to its interval from now on.
    pub slow_down: u64,
}

/// A request to exchange the signed token of a CI system.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Exchange {
    /// The user whose rule accepts the token.
    pub user: String,
    /// The CI system's token, a JWT.
    pub token: String,
}

/// A new session.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct SessionToken {
    /// The bearer token.
    pub token: String,
    /// The user's name.
    pub user: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_at: u64,
}

/// The sessions that give access.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Sessions {
    /// The sessions, ordered by user and age.
    pub sessions: Vec<SessionRow>,
}

/// A session, without its token.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct SessionRow {
    /// The user's name.
    pub user: String,
    /// The user's role in the cluster, by the current settings.
    pub role: UserRole,
    /// The groups of the user's latest login that are members of a team.
    pub groups: Vec<String>,
    /// The issuer that has vouched for the user.
    pub issuer: String,
    /// When the user logged in, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// When it expires, likewise.
    pub expires_at: u64,
}

impl From<records::record::Token> for SessionRow {
    fn from(token: records::record::Token) -> Self {
        Self {
            groups: Vec::new(),
            user: token.name,
            role: token.role,
            issuer: token.created_by,
            created_at: token.created_at_ms,
            expires_at: token.expires_at_ms.unwrap_or_default(),
        }
    }
}

/// The people who have signed in, or whom an admin has linked.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct People {
    /// The people, ordered by name.
    pub people: Vec<PersonRow>,
}

/// A user's name, and the account that it is tied to.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PersonRow {
    /// The user's name.
    pub user: String,
    /// The provider of the account. Null until the first login under a linked name.
    pub issuer: Option<String>,
    /// The provider's id of the account, likewise.
    pub subject: Option<String>,
    /// Whether the person may share the name with tokens, certificates and a pipeline.
    pub linked: bool,
}
