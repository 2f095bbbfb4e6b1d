//! Talks to OpenID Connect providers, and to CI systems that sign tokens in the same way.
//!
//! `oauth2` builds and parses the protocol's messages, and `jsonwebtoken` verifies signatures. No state of a
//! login is kept here, so any dispatcher can finish one that another has started.

mod flows;
mod issuer;
mod keys;
mod lenient;
mod verify;

pub(crate) use self::flows::{Client, Polled, SignedIn, Ticket};
pub(crate) use self::issuer::{Issuer, IssuerAddress, Issuers, is_loopback};

/// Why a login failed. No text contains a credential.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum OidcError {
    /// The provider cannot be reached, or its response or the settings for it are invalid.
    #[error("{0}")]
    Provider(String),
    /// The provider has rejected the login, or its token is not valid.
    #[error("{0}")]
    Rejected(String),
}
