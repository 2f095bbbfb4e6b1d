//! Defines `/login/user/<name>`, which says who has a user's name, and what a session keeps of its login.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// The holders of a user's name. Objects and memberships belong to the name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginUser {
    /// The only account at a provider that signs in under the name.
    pub person: Option<Person>,
    /// The other kinds of credential that are known to have had the name: `token`, `certificate` or `pipeline`.
    pub credentials: BTreeSet<String>,
    /// True if an admin has let the person share the name with other credentials.
    pub linked: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for LoginUser {}

/// An account at a provider, as of its latest login.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The user's name. Unlike the record's key, it can be an address with capitals.
    pub name: String,
    /// The provider's issuer URL.
    pub issuer: String,
    /// The provider's id of the account.
    pub subject: String,
    /// The claim that `groups` is from.
    pub groups_claim: String,
    /// The groups that the provider has named. They apply to all of the person's sessions.
    pub groups: Vec<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// What an issuer has said at the login that created a session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attested {
    /// True if a rule for a CI system has accepted the token, and false if a person has signed in.
    pub is_pipeline: bool,
    /// The issuer's id of the person or the pipeline.
    pub subject: String,
    /// The audience or the client that the token was issued for.
    pub audience: String,
    /// The claim with a person's name, or the claims that a pipeline's rule has required.
    pub claims: BTreeMap<String, String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}
