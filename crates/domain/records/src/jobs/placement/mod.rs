//! Decides which waiting job starts on which node.
//!
//! * Jobs are considered by priority, then by age. A job goes to the fitting node with the most free slots.
//! * The first job that finds its nodes busy reserves one of them. Later jobs go there only if they do not delay it.
//!   Jobs that require different labels have separate reservations.
//! * A job that its user's quota blocks reserves no node, and holds back only that user's later jobs.
//! * A standby JobManager holds capacity and quota only while no other job needs them (`scheduler::standbys`).
//!
//! | module | holds |
//! |---|---|
//! | `scheduler` | the state that follows the records, and the steps of a round |
//! | `pass` | one walk through the queue |
//! | `queue` | the waiting jobs, in lines of jobs that wait for the same thing |
//! | `fleet`, `ranking` | the nodes with their load; their order for each shape of job |
//! | `reservation`, `explain` | when a node will have capacity for a job; the wait reasons |
//! | `node` | one node, and what a job needs of it |
//! | `trial` | the same test for one job that is not admitted yet |
//!
//! A round costs time for each changed record, each line and each standby JobManager, but not for each node or waiting job.

mod explain;
mod fleet;
mod gang;
mod node;
mod pass;
mod queue;
mod ranking;
mod reservation;
mod scheduler;
mod trial;

pub(crate) use fleet::Fleet;
pub(crate) use node::{LiveNode, Shape};
pub use scheduler::{CLAIM_WITHIN, Planned, Round, STATUS_DELAY, STEP_IN_AFTER, Scheduled, Scheduler};
pub(crate) use trial::{
    Unplaceable, default_flink_lines, owned_jobs, task_manager_capacity, why_unplaceable,
};
