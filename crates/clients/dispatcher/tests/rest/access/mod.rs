//! Tests authentication, roles, ownership, teams, logins and the audit log of a dispatcher with `security.enable`.

mod applications;
mod audit;
mod console;
mod console_sessions;
mod credentials;
mod deployments;
mod frozen;
mod model;
mod owner_rights;
mod ownership;
mod people;
pub(crate) mod provider;
mod provider_quirks;
mod revocation;
mod routes;
mod run_again;
mod schedules;
pub(crate) mod secured;
mod sharing;
mod sso;
mod start_state;
mod teams;
