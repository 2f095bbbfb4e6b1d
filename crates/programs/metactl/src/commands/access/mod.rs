//! Implements the commands that say who a user is and what they may use.

pub(crate) mod auth;
pub(crate) mod login;
pub(crate) mod quota;
pub(crate) mod role;
pub(crate) mod secret;
pub(crate) mod sso;
pub(crate) mod team;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod whoami;
