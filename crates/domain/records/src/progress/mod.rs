//! Measures the progress of a deployment's Flink job, and judges whether it is stuck.
//!
//! ```text
//! Flink -Reading-> the job's owner -Sample-> dispatchers: metrics, plots, `deployment top`
//!                        +-Problem, only when it changes-> the job's record -> the deployment's record
//! ```
//! Samples are kept in memory, and never written to the store. This module does no I/O and reads no clock.

mod judge;
mod meter;
#[allow(missing_docs, reason = "only our own crates use these items")]
mod reading;
mod sample;

pub(crate) use judge::BLOCKED;
pub use judge::Judge;
pub use meter::Meter;
pub use reading::{CheckpointReading, Reading, VertexReading};
pub use sample::{OperatorSample, Sample, Totals};
