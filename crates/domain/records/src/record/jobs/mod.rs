//! Defines the records of jobs, with their resources, restarts, history and indexes.

pub(super) mod exit_class;
pub(super) mod failed_on;
pub(super) mod fence;
pub(super) mod history;
pub(super) mod index;
pub(super) mod job;
pub(super) mod kind;
pub(crate) mod log;
pub(super) mod resources;
pub(super) mod restart;
pub(super) mod root_cause;
pub(crate) mod wait_reason;
