//! Finds the jobs on a Flink cluster whose records say CANCELED.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use client_runtime::reread::reread;
use kv_client::{Kv, KvError, Stored, TypedKey};
use kv_types::Revision;
use kv_types::limits::MAX_TXN_OPS;
use records::JobId;
use records::keys::JobKey;
use records::record::{Job, JobState};

/// For each job key, its mod revision and whether the record says CANCELED.
type Known = HashMap<Bytes, (Revision, bool)>;

/// Looks up jobs in the store, because a node's watch cache has no ended ones. Only records that have changed are transferred.
pub(crate) struct CancelledJobs {
    kv: Arc<dyn Kv>,
    known: Known,
}

impl CancelledJobs {
    pub(crate) fn new(kv: Arc<dyn Kv>) -> Self {
        Self { kv, known: Known::new() }
    }

    /// Returns those of `jobs` that are CANCELED, or none if the store cannot be read.
    pub(crate) async fn among(&mut self, mut jobs: Vec<JobId>) -> Vec<JobId> {
        if let Err(error) = refresh(&*self.kv, &mut self.known, &jobs).await {
            tracing::debug!(%error, "failed to read the records of the Flink cluster's jobs");
            return Vec::new();
        }
        jobs.retain(|job| self.known.get(&key_of(job)).is_some_and(|(_, is_cancelled)| *is_cancelled));
        jobs
    }
}

fn key_of(job: &JobId) -> Bytes {
    JobKey::new(job).encode().into()
}

/// Makes `known` describe exactly `jobs`, as they are now.
async fn refresh(kv: &dyn Kv, known: &mut Known, jobs: &[JobId]) -> Result<(), KvError> {
    let before = std::mem::take(known);
    known.extend(
        jobs.iter().map(key_of).map(|key| (key.clone(), before.get(&key).copied().unwrap_or_default())),
    );
    let keys: Vec<(Bytes, Revision)> =
        known.iter().map(|(key, (revision, _))| (key.clone(), *revision)).collect();
    for chunk in keys.chunks(MAX_TXN_OPS) {
        for (key, found) in reread(kv, chunk.to_vec()).await? {
            let state = found.map(|found| {
                let is_cancelled =
                    Stored::<Job>::read(&found).is_ok_and(|job| job.state == JobState::Canceled);
                (found.mod_revision, is_cancelled)
            });
            known.insert(key, state.unwrap_or_default());
        }
    }
    Ok(())
}
