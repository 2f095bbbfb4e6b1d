//! Samples the resources of a cluster's processes and decides whether they grow. The `soak` benchmark uses it.

mod samples;
mod slope;

pub use samples::{METRICS, Sample, Samples};
pub use slope::find_leaks;
