//! Runs a node: it registers in the store and runs jobs, with one JobMaster for each job. Start one with [`Node::start`].
//! The node stores packages and coordinates their creation through the crate `coordinator`.
//!
//! Each module imports only from the modules listed below it:
//!
//! ```text
//! node         startup, registration, lease renewal and shutdown; releasing the lease of a dead process
//! api          the node's HTTP API
//! job          claims jobs; a JobMaster takes one from the claim to its final record
//! state        the state that all of the above share
//! flink_state  lists and deletes the checkpoints in the state directory; inspects the one that a job is to start from
//! engine       turns a job into a program to start: a Java process or a Flink submission
//! supervisor   the node's side of job guards: attempts, control pipes, handover, the work directory
//! sandbox      what a sandboxed job may see, and as which user it runs
//! mounts       whether the file systems of the shared paths are mounted
//! config       configuration keys and limits
//! guard        the entry point of the job guard, a separate process that kills an attempt at its deadline
//! ```
//! Every write goes through a planner of `records`. Decisions are made on the watch cache, which may be stale, so each
//! transaction checks its preconditions in the store.

mod api;
mod config;
mod engine;
mod flink_state;
pub mod guard;
mod job;
mod mounts;
mod node;
mod node_error;
#[cfg(test)]
mod recorded;
mod sandbox;
mod state;
mod supervisor;

pub use client_runtime::CreatedBy;
pub use client_runtime::session::Session;
pub use config::flink::FlinkTlsOptions;
pub use config::limits::{CAUSE_BYTES, RELEASE_PAUSE};
pub use config::resources::{CpuCount, ResourceConfig};
pub use config::sandbox::{SandboxConfig, SandboxState};
pub use config::{JobmasterConfig, NodeConfig, NodeOptions};
pub use engine::process::find_program;
pub use node::Node;
pub use node::release::{
    RELEASE_WITHIN, ReleaseError, await_successor, has_running_attempts, kill_left_attempts,
    prepare_unit_for_successor, release_lease,
};
pub use node_error::NodeError;
pub use supervisor::orphans::adopt_orphans;
pub use supervisor::work_dir::WorkDir;
