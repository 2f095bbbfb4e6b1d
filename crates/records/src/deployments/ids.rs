//! Derives the ids of a deployment's jobs and runs.
//!
//! A job id has 8 digits of a hash, 8 of the job's sequence number and the deployment's 16. So every job has a checkpoint
//! directory of its own, and a node recognizes its job's siblings on the Flink cluster without any record of them.

use crate::names::{JobId, TriggerId};
use crate::record::{Deployment, StartFrom};
use crate::refusal::Rejection;

/// Returns the trigger id and the job id of the deployment's next run.
pub(super) fn next(name: &str, record: &Deployment) -> Result<(TriggerId, JobId), Rejection> {
    let sequence = record.sequence + 1;
    // A restored store counts from an earlier number again.
    let hash =
        blake3::hash(format!("{}/{sequence}/{}", record.uid, record.restored_at_ms).as_bytes()).to_hex();
    let job = match &record.start {
        Some((_, StartFrom::Adopt(job))) => job.clone(),
        _ => format!("{}{sequence:08x}{:016x}", &hash[..8], record.uid_bits()).parse()?,
    };
    // Flink names a job's savepoints after the same six digits.
    Ok((format!("{name}-{sequence}-{}", &job.as_str()[..6]).parse()?, job))
}
