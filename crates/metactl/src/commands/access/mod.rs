//! Implements the commands that say who a user is and what they may use.

pub mod auth;
pub mod login;
pub mod quota;
pub mod role;
pub mod secret;
pub mod sso;
pub mod team;
pub mod token;
pub mod user;
pub mod whoami;
