//! Implements the commands of runs, jobs, deployments and schedules.

pub mod apply;
pub mod deployment;
mod files;
pub mod job;
mod job_file;
mod listing;
pub mod logs;
pub(super) mod outage;
pub(super) mod report;
pub(super) mod request_id;
pub mod run;
pub mod schedule;
