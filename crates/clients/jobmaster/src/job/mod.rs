//! Claims the jobs that are placed on this node and supervises each with a JobMaster.

pub(crate) mod claims;
mod drain;
mod false_start;
pub(crate) mod files;
pub(crate) mod finish;
pub(crate) mod flink;
pub(crate) mod kills;
mod launch;
mod local_jobs;
mod local_state_sweep;
pub(crate) mod master;
mod outcome;
mod output_tail;
pub(crate) mod owner;
mod package_uses;
mod process;
mod program_start;
pub(crate) mod recovery;
pub(crate) mod running;
mod start;
pub(crate) mod stop_reason;
