//! Tests authentication, roles, ownership and the audit log of a dispatcher with `security.enable`.

mod applications;
mod audit;
mod console;
mod credentials;
mod deployments;
mod ownership;
mod revocation;
mod routes;
mod schedules;
mod secured;
mod sharing;
