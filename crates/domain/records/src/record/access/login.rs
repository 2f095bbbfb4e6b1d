//! Defines `/login/provider/<name>` and `/login/rule/<user>`: whose signed tokens can be exchanged for a session.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::record::{TimeLimit, UserRole};
use crate::stored::Extensible;

/// The OpenID Connect provider that people sign in with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ProviderSettings {
    /// The provider's issuer URL, exactly as its tokens have it.
    pub issuer: String,
    /// The CAs that the provider's certificate is verified with, as PEM. Null for those of the dispatcher's host.
    pub ca: Option<String>,
    /// The id of Metastore's client at the provider.
    pub client_id: String,
    /// The name of the secret that holds the client's secret. Null for a public client.
    pub client_secret_name: Option<String>,
    /// The scopes to request besides `openid`.
    pub scopes: Vec<String>,
    /// The claim that has the user's name.
    pub user_claim: String,
    /// The claim that lists the user's groups. Dots select a nested claim.
    pub groups_claim: String,
    /// The role in the cluster of each group. The group `*` has everyone whom the provider signs in.
    pub roles: BTreeMap<String, UserRole>,
    /// How long a session lasts, such as `12h`.
    #[schema(value_type = String)]
    pub session_ttl: TimeLimit,
}

impl ProviderSettings {
    /// The group of everyone whom the provider signs in.
    pub(crate) const EVERYONE: &str = "*";

    /// Returns the highest role of a person with these groups.
    pub(crate) fn role_of(&self, groups: &[String]) -> Option<UserRole> {
        let groups = groups.iter().map(String::as_str).chain([Self::EVERYONE]);
        groups.filter_map(|group| self.roles.get(group)).max().copied()
    }
}

impl Default for ProviderSettings {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            ca: None,
            client_id: String::new(),
            client_secret_name: None,
            scopes: vec!["email".into(), "profile".into()],
            user_claim: "email".into(),
            groups_claim: "groups".into(),
            roles: BTreeMap::new(),
            session_ttl: Duration::from_secs(12 * 3600).into(),
        }
    }
}

/// The signed tokens of a CI system that can be exchanged for a session of one user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct RuleSettings {
    /// The CI system's issuer URL, exactly as its tokens have it.
    pub issuer: String,
    /// The CAs that the issuer's certificate is verified with, as PEM. Null for those of the dispatcher's host.
    pub ca: Option<String>,
    /// The issuer's public keys, as the text of a JSON Web Key Set. With them, the issuer is never called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<String>,
    /// The audience that a token must have.
    pub audience: String,
    /// The value that each of these claims must have. A value that ends with `*` is a prefix.
    pub claims: BTreeMap<String, String>,
    /// The session's role in the cluster.
    pub role: UserRole,
    /// How long a session lasts, such as `15m`.
    #[schema(value_type = String)]
    pub session_ttl: TimeLimit,
}

impl RuleSettings {
    /// True if a claim's value fits one of the patterns in `claims`.
    pub(crate) fn matches(pattern: &str, value: &str) -> bool {
        pattern.strip_suffix('*').map_or(value == pattern, |start| value.starts_with(start))
    }
}

impl Default for RuleSettings {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            ca: None,
            keys: None,
            audience: String::new(),
            claims: BTreeMap::new(),
            role: UserRole::Viewer,
            session_ttl: Duration::from_secs(15 * 60).into(),
        }
    }
}

/// The record of the provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginProvider {
    /// What an admin has set.
    pub settings: Extensible<ProviderSettings>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for LoginProvider {}

/// The record of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRule {
    /// What an admin has set.
    pub settings: Extensible<RuleSettings>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for LoginRule {}
