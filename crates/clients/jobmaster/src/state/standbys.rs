//! Passes the process of a standby JobManager from the standby's JobMaster to that of its application.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use job_guard::spec::Spec;
use parking_lot::Mutex;
use records::JobId;
use records::record::Resources;
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;

use crate::engine::flink::application::standby::Inputs;
use crate::supervisor::attempt::Attempt;

/// The next attempt of an application, whose JobManager has started and does not lead.
pub(crate) struct WaitingProcess {
    pub attempt: Attempt,
    pub spec: Spec,
    pub inputs: Inputs,
}

/// The standby of one application. It is registered for as long as its JobMaster keeps it.
pub(crate) struct Standby {
    demand: Resources,
    /// Cancelled when the application starts on this node.
    pub wanted: CancellationToken,
    process: Arc<tokio::sync::Mutex<Option<WaitingProcess>>>,
}

/// Locks the directory of the application's next attempt too.
pub(crate) type ProcessLock = OwnedMutexGuard<Option<WaitingProcess>>;

/// The standbys of this node, by their applications.
#[derive(Default)]
pub(crate) struct Standbys(Mutex<HashMap<JobId, Weak<Standby>>>);

impl Standbys {
    /// Returns `None` while the application's previous standby is still ending.
    pub(crate) fn register(
        &self,
        application: &JobId,
        demand: Resources,
    ) -> Option<(Arc<Standby>, ProcessLock)> {
        let mut all = self.0.lock();
        all.retain(|_, standby| standby.strong_count() > 0);
        if all.contains_key(application) {
            return None;
        }
        let standby = Arc::new(Standby { demand, wanted: CancellationToken::new(), process: Arc::default() });
        let lock = standby.process.clone().try_lock_owned().ok()?;
        all.insert(application.clone(), Arc::downgrade(&standby));
        Some((standby, lock))
    }

    /// Returns the capacity that an application takes over from its standby.
    pub(crate) fn demand(&self, application: &JobId) -> Resources {
        self.of(application).map(|standby| standby.demand).unwrap_or_default()
    }

    /// Makes the application's standby leave this node, and returns its process.
    pub(crate) async fn take(&self, application: &JobId) -> Option<WaitingProcess> {
        let standby = self.of(application)?;
        standby.wanted.cancel();
        standby.process.lock().await.take()
    }

    fn of(&self, application: &JobId) -> Option<Arc<Standby>> {
        self.0.lock().get(application)?.upgrade()
    }
}
