//! Records the cluster's feature level as the version of the data directory's identity file.
//!
//! That file is read first, so an older binary refuses to start and reports both levels. Every open directory has
//! [`MIN_FEATURE_LEVEL`] already: see `bootstrap::upgrade`.

use std::path::PathBuf;
use std::sync::Arc;

use kv_types::limits::{FEATURE_LEVEL, MIN_FEATURE_LEVEL};
use raft_storage::{Disk, Identity};
use retry_policy::Policy;
use tokio::sync::Mutex;

use crate::seams::workers::{Workers, blocking};
use crate::state::State;

/// The task that writes the cluster's feature level to the identity file.
pub(crate) struct FeatureLevelMarker {
    pub(crate) identity: Identity,
    pub(crate) dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) state: Arc<State>,
    /// Held while the identity file is written, so that shutdown can wait for the write.
    pub(crate) writing: Arc<Mutex<()>>,
}

impl FeatureLevelMarker {
    /// Runs until this binary's highest feature level is recorded, or the replica stops.
    pub(crate) async fn run(self) {
        let mut applied = self.state.applied();
        let mut marked = MIN_FEATURE_LEVEL;
        let mut backoff = Policy::MAINTENANCE.start_seeded(self.identity.member_id);
        while marked < FEATURE_LEVEL {
            let level = self.state.feature_level();
            if level <= marked {
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let (identity, disk, dir) = (self.identity.clone(), self.disk.clone(), self.dir.clone());
            let one = self.writing.clone().lock_owned().await;
            let mark = move || {
                let marked = identity.mark_level(&*disk, &dir, level);
                drop(one);
                marked
            };
            let mark = blocking(&*self.workers, mark).await;
            match mark
                .map_err(|error| error.to_string())
                .and_then(|done| done.map_err(|error| error.to_string()))
            {
                Ok(()) => {
                    marked = level;
                    backoff.reset();
                }
                Err(error) => {
                    tracing::warn!(
                        error,
                        level,
                        "failed to record the feature level in the data directory; retrying"
                    );
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }
}
