//! Chooses a parallelism for each operator of a deployment's Flink job, and plans the writes of a rescale.
//!
//! ```text
//! readings -Window-> loads -Autoscaler-> Proposal -+-> request_slots -> a dispatcher grants TaskManagers
//!                 a user's request ---> Proposal -+-> decide (P9) -> Flink restarts the tasks -> release spare ones
//! ```
//! The job's owner takes these steps, and stores each in the job's record ([`crate::record::JobScaling`]), so the next owner
//! continues. The deployment copies the result, and passes it to its next job. This module does no I/O and reads no clock.

mod autoscaler;
mod demand;
mod graph;
mod growth;
mod load;
mod proposal;
mod steps;
mod suspects;
mod window;

pub use autoscaler::{Autoscaler, Conditions, Outcome};
pub use graph::{fixed_operators, slots};
pub use proposal::Proposal;
pub use steps::{Decision, decide, obstacle, release, request_rescale, request_slots, update_scaling};
