//! Implements the commands of runs, jobs, deployments and schedules.

pub(crate) mod apply;
pub(crate) mod deployment;
mod files;
pub(crate) mod job;
mod job_file;
mod listing;
pub(crate) mod logs;
pub(super) mod outage;
pub(super) mod report;
pub(super) mod request_id;
pub(crate) mod run;
pub(crate) mod schedule;
