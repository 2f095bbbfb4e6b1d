//! Defines `/token/<id>` and `/login/session/<id>`: a bearer token of the REST API.

use std::fmt;
use std::str::FromStr;

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::Attested;
use crate::rejection::Rejection;
use crate::stored::is_default;

/// What a user of the REST API may do. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// May only read.
    Viewer,
    /// May also submit, and change their own runs, jobs, JARs and packages.
    Submitter,
    /// May do everything.
    Admin,
}

impl UserRole {
    /// Returns the name that records and flags use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Submitter => "submitter",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for UserRole {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        let mut roles = [Self::Viewer, Self::Submitter, Self::Admin].into_iter();
        let found = roles.find(|role| role.as_str().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| Rejection::bad_request("expected viewer, submitter or admin"))
    }
}

/// A token's hash and what it grants. The token itself is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The user. Ownership follows this name, whichever credential presents it.
    pub name: String,
    /// The user's role with this token. For a session, it is the role at the login, and the current one is derived.
    pub role: UserRole,
    /// BLAKE3 of the token, in hex.
    pub hash: String,
    /// When it was created.
    pub created_at_ms: u64,
    /// Who created it, as reported by the client that wrote the record.
    pub created_by: String,
    /// When it expires. Unlike other times in records, dispatchers compare it with their wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// True if a login has created it. `created_by` is then the issuer that vouched for the user.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_session: bool,
    /// What the rights of a session are derived from. A session without it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attested: Option<Attested>,
    /// The id of the token with which the user has logged in to the console. The session has that token's rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_id: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Token {}

impl Token {
    /// Returns true if the token has expired at `now_ms`.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|expiry| expiry <= now_ms)
    }
}
