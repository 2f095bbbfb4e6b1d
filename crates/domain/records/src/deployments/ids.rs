//! Derives the ids of a deployment's jobs and runs.
//!
//! A job id has 8 digits of a hash, 8 of the job's sequence number and the deployment's 16. So every job has a checkpoint
//! directory of its own, and a node recognizes its job's siblings on the Flink cluster without any record of them.

use crate::names::{JobId, TriggerId};
use crate::record::{Deployment, StartFrom};
use crate::rejection::Rejection;

/// Returns the trigger id and the job id of the deployment's next run.
pub(super) fn next(name: &str, record: &Deployment) -> Result<(TriggerId, JobId), Rejection> {
    let sequence = record.sequence + 1;
    let job = match &record.start {
        Some((_, StartFrom::Adopt(job))) => job.clone(),
        _ => record.job_id(sequence).parse()?,
    };
    // Flink names a job's savepoints after the same six digits.
    Ok((format!("{name}-{sequence}-{}", &job.as_str()[..6]).parse()?, job))
}

impl Deployment {
    fn job_id(&self, sequence: u32) -> String {
        // A restored store counts from an earlier number again.
        let hash =
            blake3::hash(format!("{}/{sequence}/{}", self.uid, self.restored_at_ms).as_bytes()).to_hex();
        format!("{}{sequence:08x}{:016x}", &hash[..8], self.uid_bits())
    }

    /// Returns the sequence number of a job, if this deployment has derived its id since the store was last restored.
    pub(crate) fn sequence_of(&self, job: &str) -> Option<u32> {
        u32::from_str_radix(job.get(8..16)?, 16).ok().filter(|sequence| self.job_id(*sequence) == job)
    }
}
