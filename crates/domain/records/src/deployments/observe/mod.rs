//! Copies what the records of a deployment's jobs show into its own record. Nothing here writes to a job.

mod ended_job;
mod interruptions;
mod live_job;
mod next_job;
mod problems;
mod rescales;
mod results;
