//! Defines what users may do and use: tokens, logins, teams, secrets and quotas.

pub(super) mod login;
pub(super) mod quota;
pub(super) mod secret;
pub(super) mod team;
pub(super) mod token;
pub(super) mod user;
