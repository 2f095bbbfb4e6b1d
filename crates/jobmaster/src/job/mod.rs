//! Claims the jobs that are placed on this node and supervises each with a JobMaster.

pub(crate) mod claims;
mod drain;
pub(crate) mod finish;
pub(crate) mod flink;
pub(crate) mod kills;
mod local_jobs;
mod local_state_sweep;
pub(crate) mod master;
mod output_tail;
mod prune;
mod quick_start;
pub(crate) mod recovery;
pub(crate) mod resume;
mod secrets;
mod shared_paths;
pub(crate) mod stop_reason;
