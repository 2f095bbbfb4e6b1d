//! Handles `/sso`: the identity provider and the rules for CI systems, logins, people, and their sessions.

pub(crate) mod login;
pub(crate) mod people;
pub(crate) mod sessions;
pub(crate) mod settings;

/// The largest body of these routes. It has room for a bundle of CAs, and for a token with a thousand groups.
const MAX_BODY_BYTES: usize = 256 << 10;
