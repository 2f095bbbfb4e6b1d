//! Reads what pages show and no REST route returns. No read grows with the number of finished runs.

pub(super) mod active_jobs;
pub(super) mod cluster_report;
pub(super) mod nodes;
pub(super) mod processes;
pub(super) mod repeat;
pub(super) mod run_counts;
pub(super) mod run_details;
pub(super) mod search;
