//! Holds the shared leases that expire the records of finished runs and jobs.

pub(crate) use client_runtime::retention::Retention;

/// The retention periods of the records that expire.
#[derive(Debug)]
pub(crate) struct Retentions {
    /// `run.retention`, for completed runs.
    pub run: Retention,
    /// `run.token-retention`, for the tokens that reserve trigger ids.
    pub token: Retention,
    /// `job.retention`, for ended jobs.
    pub job: Retention,
}
