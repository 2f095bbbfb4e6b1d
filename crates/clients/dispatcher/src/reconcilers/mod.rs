//! Runs the background loops that drive runs, deployments, schedules, applications, placement, evictions, package cleanup,
//! indexing, expiry and migrations.

pub(crate) mod applications;
mod deferred;
pub(crate) mod departures;
pub(crate) mod deployments;
pub(crate) mod evictions;
pub(crate) mod history_budget;
pub(crate) mod indexer;
pub(crate) mod migrations;
pub(crate) mod node_probe;
pub(crate) mod overload_report;
pub(crate) mod packages;
mod peers;
pub(crate) mod placement;
mod placement_writes;
pub(crate) mod pruning;
pub(crate) mod run_holds;
pub(crate) mod runner;
pub(crate) mod runs;
pub(crate) mod samples;
pub(crate) mod schedules;
pub(crate) mod secrets;
