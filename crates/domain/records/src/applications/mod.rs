//! Plans the life of a Flink application around its jobs, which are placed, claimed and restarted like any other.
//!
//! | step | by | writes |
//! |---|---|---|
//! | [`prepare`] | a dispatcher | the application's record and its credentials |
//! | first placement | the scheduler | the placed jobs of the first 30 TaskManagers, in one transaction with the JobManager's |
//! | [`release`] | a dispatcher | lets a job that was held back start, once no process of the previous one is left |
//! | [`grant_graph_slots`] | a dispatcher | the slots that the job's graph needs beyond the run's parallelism |
//! | [`resize`] | a dispatcher | the further TaskManagers, and new ones for a rescale or in place of ended ones |
//! | [`replace`] | a dispatcher | the standby JobManager, and the TaskManagers that replace those of a draining node |
//! | [`report`] | the job's owner | the parallelism that was reached, and the outcome |
//! | [`clean_up`] | a dispatcher | once all jobs have ended, deletes the record, the credentials and Flink's keys |
//!
//! [`Tracker`] finds the steps that are due, so any dispatcher continues after a crash.

mod graph_slots;
mod location;
mod ports;
mod replacements;
mod size;
mod start_failure;
mod status;
mod steps;
mod task_managers;
mod tracker;

pub(crate) use crate::jobs::task_manager::MAX_TASK_MANAGERS;
pub(crate) use graph_slots::FEWER_SLOTS;
pub use graph_slots::grant_graph_slots;
pub use location::move_scope;
pub use ports::{fixed_port, jvm_port};
pub use replacements::{Readiness, Replacement, replace};
pub use size::size;
pub(crate) use size::{JOB_MANAGER_RESTARTS, check_count};
pub use start_failure::start_failure;
pub use status::TaskManagerRow;
pub use steps::{Credential, Preparation, clean_up, prepare, prepare_scope, report, resize, resize_scope};
pub use steps::{clean_up_scope, release, report_local_state};
pub use task_managers::{job_manager_process, task_manager_process};
pub use tracker::{Due, Tracker};
