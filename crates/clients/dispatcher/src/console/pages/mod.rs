//! Renders the console's pages, one in each module.

pub(super) mod create_package;
pub(super) mod deployment;
pub(super) mod deployments;
pub(super) mod jars;
pub(super) mod login;
pub(super) mod node;
pub(super) mod nodes;
pub(super) mod outage;
pub(super) mod output;
pub(super) mod overview;
pub(super) mod package;
pub(super) mod packages;
pub(super) mod quotas;
pub(super) mod run;
pub(super) mod runs;
pub(super) mod schedule;
pub(super) mod schedules;
pub(super) mod secrets;
pub(super) mod store;
pub(super) mod submit;
pub(super) mod teams;
mod work_files;

/// A rendered page. `responses` turns the error into one.
type PageResult = Result<axum::response::Response, crate::error::ApiError>;
