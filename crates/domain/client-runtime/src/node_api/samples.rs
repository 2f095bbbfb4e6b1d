//! Defines the response of a node's `GET /samples?after=NUMBER`.

use records::JobId;
use records::progress::Sample;
use serde::{Deserialize, Serialize};

/// The latest samples of a node's jobs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct JobSamples {
    /// The number of the node's last sample, for the next request.
    pub last: u64,
    pub samples: Vec<JobSample>,
}

/// The latest sample of one job.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobSample {
    pub job: JobId,
    /// The time since it was taken. The node's clock may differ from the caller's.
    pub age_ms: u64,
    pub sample: Sample,
}
