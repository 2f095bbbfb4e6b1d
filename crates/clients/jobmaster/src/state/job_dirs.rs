//! Keeps the deletion of a job's directory apart from its use. A job's id may be used again once its record has expired.

use std::collections::HashSet;
use std::sync::Arc;

use client_runtime::locks::KeyedLocks;
use parking_lot::Mutex;
use records::JobId;
use tokio::sync::OwnedMutexGuard;

/// A lock for each job's directory.
#[derive(Debug, Default)]
pub(crate) struct JobDirLocks {
    locks: KeyedLocks,
    /// The jobs that a JobMaster has left since [`Self::take_released`].
    released: Mutex<HashSet<JobId>>,
}

/// Releases a job's directory, also after a panic.
struct InUse {
    lock: Option<OwnedMutexGuard<()>>,
    job: JobId,
    locks: Arc<JobDirLocks>,
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.lock = None;
        self.locks.released.lock().insert(self.job.clone());
    }
}

impl JobDirLocks {
    /// Runs a JobMaster's `work`, after any deletion of the job's directory that has begun.
    pub(crate) async fn while_in_use<T>(self: Arc<Self>, job: JobId, work: impl Future<Output = T>) -> T {
        let lock = self.locks.of(job.as_str()).lock_owned().await;
        let _in_use = InUse { lock: Some(lock), job, locks: self };
        work.await
    }

    /// Locks a job's directory for its deletion, unless it is in use.
    pub(crate) fn try_lock(&self, job: &JobId) -> Option<OwnedMutexGuard<()>> {
        self.locks.of(job.as_str()).try_lock_owned().ok()
    }

    pub(crate) fn in_use(&self) -> HashSet<JobId> {
        self.locks.held().iter().filter_map(|job| job.parse().ok()).collect()
    }

    pub(crate) fn take_released(&self) -> HashSet<JobId> {
        std::mem::take(&mut self.released.lock())
    }
}
