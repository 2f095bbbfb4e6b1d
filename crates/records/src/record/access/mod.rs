//! Defines what users may do and use: tokens, secrets and quotas.

pub(super) mod quota;
pub(super) mod secret;
pub(super) mod token;
