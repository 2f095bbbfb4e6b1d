//! Serves the REST API: one folder of handlers for each resource, and the routers that combine them.
//!
//! A handler never calls another handler. Code that several of them need is in a module without routes.

pub(crate) mod cluster;
pub(crate) mod deployments;
pub(crate) mod flink_routes;
pub(crate) mod jars;
pub(crate) mod jobs;
pub(crate) mod lists;
mod long_list;
pub(crate) mod metrics;
pub(crate) mod openapi;
pub(crate) mod packages;
pub(crate) mod paging;
pub(crate) mod quotas;
#[doc(alias = "WebSubmissionExtension")]
pub(crate) mod router;
pub(crate) mod run_async;
pub(crate) mod schedules;
pub(crate) mod secrets;
pub(crate) mod settings;
pub(crate) mod sso;
pub(crate) mod teams;
pub(crate) mod whoami;
