//! Issues and verifies the tokens that store users get for their password.

mod jwt;
mod simple;

use cluster_clock::now_ms;
use kv_types::Identity;
use state_machine::Core;
use tonic::Status;

pub(crate) use self::jwt::{Jwt, JwtError};
pub(crate) use self::simple::Simple;

/// The kind of token that a replica issues and accepts.
pub(crate) enum Tokens {
    Simple(Simple),
    Jwt(Box<Jwt>),
}

/// The inputs of a token. They are copied from the state, so that signing holds no lock.
pub(crate) struct Grant {
    user: Identity,
    key: [u8; 32],
    auth_revision: u64,
}

impl Grant {
    pub(crate) fn new(core: &Core, user: Identity) -> Self {
        let auth = core.auth();
        Self { user, key: *auth.token_key(), auth_revision: auth.revision() }
    }
}

impl Tokens {
    pub(crate) fn issue(&self, grant: &Grant) -> Result<String, Status> {
        match self {
            Self::Simple(_) => Ok(simple::sign(&grant.key, &grant.user, now_ms())),
            Self::Jwt(jwt) => jwt.sign(&grant.user.user, grant.auth_revision, now_ms()),
        }
    }

    /// Returns the user of a valid token, and counts this as a use of it.
    pub(crate) fn verify(&self, core: &Core, token: &str, ignore_expiry: bool) -> Option<Identity> {
        let auth = core.auth();
        let (user, is_live) = match self {
            Self::Simple(simple) => simple.verify(auth.token_key(), token, now_ms())?,
            Self::Jwt(jwt) => {
                let (claims, is_live) = jwt.verify(token, now_ms())?;
                // A token from before the user's current password is invalid.
                let user = auth.users().get(&claims.username).filter(|user| user.since <= claims.revision)?;
                (Identity { user: claims.username, since: user.since }, is_live)
            }
        };
        (is_live || ignore_expiry).then_some(user)
    }
}
