//! Creates, lists and revokes the bearer tokens of the REST API.
//!
//! A token is `mst_` and 256 random bits in hex, so a fast hash without a salt is enough. Its id is the start of its
//! hash: a dispatcher finds the record with one read, and the id reveals nothing about the token.

use std::fmt;

use kv_client::TypedKey;

use crate::keys::{SessionKey, TokenKey};
use crate::ownership::TEAM_PREFIX;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Token, UserRole};
use crate::rejection::{Class, Rejection};
use crate::users::{self, Credential};
use crate::view::{Found, Scope, View};

/// The start of every token, by which secret scanners can recognize one.
pub const TOKEN_PREFIX: &str = "mst_";
/// The most tokens of one user, which keeps a revocation within one transaction.
pub const MAX_TOKENS_PER_USER: usize = 32;

const SECRET_BYTES: usize = 32;
const ID_DIGITS: usize = 16;
const MAX_NAME_BYTES: usize = 128;
const MAX_TEAM_BYTES: usize = 40;

/// A token as a client presents it. `Debug` prints only its id.
#[derive(Clone)]
pub struct Secret(String);

impl Secret {
    /// Creates a token from cryptographically secure random bytes.
    pub fn from_random(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", hex::encode(bytes)))
    }

    /// Returns `None` if the text does not have the form of a token.
    pub fn parse(text: &str) -> Option<Self> {
        is_hex(text.strip_prefix(TOKEN_PREFIX)?, 2 * SECRET_BYTES).then(|| Self(text.to_owned()))
    }

    /// Returns the token itself.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the key of the token's record.
    pub fn key(&self) -> TokenKey {
        TokenKey { id: self.hash().to_hex()[..ID_DIGITS].to_owned() }
    }

    /// Compares the token with a record's hash, in constant time.
    pub fn matches(&self, token: &Token) -> bool {
        blake3::Hash::from_hex(&token.hash).is_ok_and(|stored| stored == self.hash())
    }

    pub(crate) fn hash(&self) -> blake3::Hash {
        blake3::hash(self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret(id {})", self.key().id)
    }
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A request to create a token.
#[derive(Debug, Clone)]
pub struct NewToken {
    /// The token.
    pub secret: Secret,
    /// The user.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
    /// The current time.
    pub now_ms: u64,
    /// When it expires. Defaults to never.
    pub expires_at_ms: Option<u64>,
    /// Who creates it. Defaults to empty.
    pub created_by: String,
    /// Whether the user may already have a valid token, as during a rotation. Defaults to false.
    pub is_additional: bool,
}

impl NewToken {
    /// Creates a request with the defaults.
    pub fn new(secret: Secret, name: &str, role: UserRole, now_ms: u64) -> Self {
        let (name, created_by) = (name.to_owned(), String::new());
        Self { secret, name, role, now_ms, expires_at_ms: None, created_by, is_additional: false }
    }
}

/// Selects the tokens and the sessions.
pub fn scope() -> Scope {
    Scope::default().and_all::<TokenKey>().and_all::<SessionKey>()
}

/// Selects the input of [`create`] and [`revoke`], which also keep people from getting the rights of this user.
pub fn scope_of(name: &str) -> Scope {
    scope().and_key(&users::key(name))
}

/// Validates a user's name. The error does not quote it, because it may be a token in the wrong place.
pub fn check_user_name(name: &str) -> Result<(), Rejection> {
    if name.starts_with(TOKEN_PREFIX) {
        return Err(Rejection::bad_request(format!(
            "a name cannot start with {TOKEN_PREFIX}: pass the user's name, not a token"
        )));
    }
    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@+'#".contains(&byte));
    if is_valid {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "a name has 1 to {MAX_NAME_BYTES} ASCII letters, digits and the characters . _ - @ + ' #, and starts with a \
         letter or a digit"
    )))
}

/// Validates a team's name.
pub fn check_team_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    if name.len() <= MAX_TEAM_BYTES && name.bytes().all(is_allowed) && name.starts_with(char::is_alphanumeric)
    {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "a team's name has 1 to {MAX_TEAM_BYTES} lower-case ASCII letters, digits, dashes and underscores, and starts \
         with a letter or a digit"
    )))
}

/// Validates a user's name, or `team:NAME`.
pub fn check_owner_name(name: &str) -> Result<(), Rejection> {
    name.strip_prefix(TEAM_PREFIX).map_or_else(|| check_user_name(name), check_team_name)
}

/// Returns the readable tokens by name and age.
pub fn list(view: &View) -> Result<Found<TokenKey>, Rejection> {
    let mut tokens = view.all::<TokenKey>()?;
    tokens.sort_by_key(|(_, token)| (token.name.clone(), token.create_revision));
    Ok(tokens)
}

/// Returns true if a key under the prefix is a token's. Other applications may have used the prefix first.
pub(crate) fn is_token_key(key: &str) -> bool {
    key.strip_prefix(TokenKey::PREFIX).is_some_and(|id| is_hex(id, ID_DIGITS))
}

/// Stores a token and deletes the user's expired ones.
pub fn create(view: &View, request: &NewToken) -> Result<Plan<()>, Rejection> {
    let (name, key) = (&request.name, request.secret.key());
    check_user_name(name)?;
    if view.get(&key)?.is_some_and(|stored| request.secret.matches(&stored)) {
        return Ok(Plan::already(()));
    }
    let (expired, valid): (Vec<_>, Vec<_>) =
        of_user(view, name)?.into_iter().partition(|(_, token)| token.is_expired(request.now_ms));
    if !valid.is_empty() && !request.is_additional {
        let text =
            format!("user {name} already has a token: choose another name, or pass --add to rotate it");
        return Err(Rejection::new(Class::Exists, text));
    }
    if valid.len() >= MAX_TOKENS_PER_USER {
        let text = format!("user {name} has {MAX_TOKENS_PER_USER} tokens, which is the limit: revoke one");
        return Err(Rejection::wrong_state(text));
    }
    let token = Token {
        name: name.clone(),
        role: request.role,
        hash: request.secret.hash().to_hex().to_string(),
        created_at_ms: request.now_ms,
        created_by: request.created_by.clone(),
        expires_at_ms: request.expires_at_ms,
        is_session: false,
        attested: None,
        token_id: None,
        extra: Default::default(),
    };
    let txn = users::check_no_person(view, name, Credential::Token)?;
    let txn = txn.if_absent(&key).if_none_modified_since(TokenKey::PREFIX, view.revision());
    Ok(expired.iter().fold(txn, |txn, (key, _)| txn.delete(key)).put(&key, &token).returning(()))
}

/// Deletes the token with the id `id` and its logins to the console, or all tokens and sessions of the user, and returns their
/// ids. The list is empty if there are none.
pub fn revoke(view: &View, name: &str, id: Option<&str>) -> Result<Plan<Vec<String>>, Rejection> {
    let mut tokens = of_user(view, name)?;
    tokens.retain(|(key, _)| id.is_none_or(|id| id == key.id));
    let txn =
        if tokens.is_empty() { TxnBuilder::new() } else { users::reserve(view, name, Credential::Token)? };
    let txn = txn.if_none_modified_since(TokenKey::PREFIX, view.revision());
    let txn = tokens.iter().fold(txn, |txn, (key, token)| txn.if_unchanged(key, token).delete(key));
    let mut sessions = view.all::<SessionKey>()?;
    sessions.retain(|(key, session)| {
        session.name == name && id.is_none_or(|id| id == key.id || session.token_id.as_deref() == Some(id))
    });
    let (logins, sessions): (Vec<_>, Vec<_>) =
        sessions.into_iter().partition(|(_, session)| session.token_id.is_some());
    let mut txn = sessions.iter().fold(txn, |txn, (key, session)| txn.if_unchanged(key, session).delete(key));
    // A login with a token ends with that token, so deleting it only frees space. The token's holder controls how many there
    // are and when they end, so they must neither overfill the transaction nor be among its preconditions.
    for (key, _) in &logins {
        let delete = TxnBuilder::new().delete(key);
        if txn.has_room_for(&delete) {
            txn = txn.and(delete);
        }
    }
    let ids = tokens.into_iter().map(|(key, _)| key.id).chain(sessions.into_iter().map(|(key, _)| key.id));
    Ok(txn.returning(ids.collect()))
}

fn of_user(view: &View, name: &str) -> Result<Found<TokenKey>, Rejection> {
    Ok(list(view)?.into_iter().filter(|(_, token)| token.name == name).collect())
}
