//! Keeps a person's name apart from the names of tokens, certificates and pipelines.
//!
//! Objects and memberships belong to a name, and a provider chooses the names of people. So a name is either a person's
//! or that of other credentials, unless an admin links them. A name stays reserved when its credentials end, because its
//! objects stay too.

use crate::keys::LoginUserKey;
use crate::plan::TxnBuilder;
use crate::record::LoginUser;
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The user whose certificate `metactl cluster init` issues. The name is reserved without a record.
pub const FIRST_ADMIN: &str = "admin";

/// A kind of credential that an admin gives a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credential {
    /// From `metactl token create`.
    Token,
    /// A client certificate.
    Certificate,
    /// The rule for a CI system.
    Pipeline,
}

impl Credential {
    /// Returns the name in records and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Certificate => "certificate",
            Self::Pipeline => "pipeline",
        }
    }
}

/// Returns the key of a user. Providers differ in how they capitalize an address.
pub fn key(name: &str) -> LoginUserKey {
    LoginUserKey { name: if name.contains('@') { name.to_ascii_lowercase() } else { name.to_owned() } }
}

/// Selects the input of the functions in this module.
pub fn scope(name: &str) -> Scope {
    Scope::default().and_key(&key(name))
}

impl LoginUser {
    /// Returns the kind of a credential that keeps a person from using the name.
    pub(crate) fn reserved_by(&self) -> Option<&str> {
        if self.linked { None } else { self.credentials.first().map(String::as_str) }
    }
}

/// Returns the precondition of a new credential. Fails if a person would get its rights.
pub(crate) fn check_no_person(
    view: &View,
    name: &str,
    credential: Credential,
) -> Result<TxnBuilder, Rejection> {
    if view.readable(&key(name))?.is_some_and(|user| user.person.is_some() && !user.linked) {
        return Err(Rejection::wrong_state(format!(
            "{name} is a person who signs in at the provider, and would get the rights of this {}: choose another \
             name, or first run metactl sso link {name}",
            credential.as_str()
        )));
    }
    Ok(TxnBuilder::new().if_unchanged_since(view, &key(name)))
}

/// Records that a credential has the name. No person signs in under a name whose record is unreadable, so that stays.
pub fn reserve(view: &View, name: &str, credential: Credential) -> Result<TxnBuilder, Rejection> {
    let key = key(name);
    if name == FIRST_ADMIN || view.read_error(&key)?.is_some() {
        return Ok(TxnBuilder::new());
    }
    let mut user = view.get(&key)?.map(|stored| stored.value).unwrap_or_default();
    let is_new = user.credentials.insert(credential.as_str().to_owned());
    Ok(TxnBuilder::new().when(is_new, |txn| txn.if_unchanged_since(view, &key).put(&key, &user)))
}
