//! Notices an outage of the store, and provides the last known records while it lasts.
//!
//! They come from a replica that is not behind this dispatcher. Without one they come from the watch cache, which has only
//! live work.
//!
//! A replica that has restarted during the outage is not used. A dispatcher cannot tell an outage from its own partition,
//! during which a token or a team membership may be withdrawn. So such a credential cannot read a job's output, and reads
//! only records from a time at which it was valid.

mod last_known;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kv_client::{Kv, TypedKey as _};
use kv_types::{KeyValue, RangeRequest, Revision};
use parking_lot::Mutex;
use records::keys::{JobKey, JobOwnerKey, NodeKey, RunKey, RunTokenKey};
use records::record::JobState;
use records::{JobId, Scope, View};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) use self::last_known::{LastKnown, Purpose};

const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than an election, and shorter than the 5 s for which `metactl` and the console wait.
const OUTAGE_AFTER: Duration = Duration::from_secs(4);
/// The runs that are read after one probe. Two keys of each must fit into a transaction.
const RUNS_PER_PROBE: usize = 64;
/// The most nodes that are remembered by their requests for promises.
const MAX_NODES: usize = 2000;

/// This dispatcher's contact with the store.
pub(crate) struct StoreContact {
    known: Mutex<Known>,
    /// The records of the runs of running jobs. Such a run has completed, so the watch cache lacks it.
    runs: Mutex<HashMap<JobId, Vec<Arc<KeyValue>>>>,
    /// The addresses of the nodes that have asked for promises. A dispatcher that starts during an outage knows no others.
    nodes: Mutex<BTreeMap<String, String>>,
    /// Limits the probes of waiting requests to one at a time, and one in [`PROBE_EVERY`].
    waiter_probe: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Copy)]
struct Known {
    /// When the last linearizable read succeeded, or else when this process started.
    read_at: Instant,
    /// The revision of that read.
    revision: Option<Revision>,
    /// True if a replica served the last stale read.
    has_replica: bool,
    /// When a later linearizable read last failed.
    failed_at: Option<Instant>,
}

impl Known {
    fn now(revision: Option<Revision>) -> Self {
        Self { read_at: Instant::now(), revision, has_replica: false, failed_at: None }
    }
}

impl Default for StoreContact {
    fn default() -> Self {
        Self {
            known: Mutex::new(Known::now(None)),
            runs: Mutex::default(),
            nodes: Mutex::default(),
            waiter_probe: Arc::default(),
        }
    }
}

impl StoreContact {
    fn known(&self) -> Known {
        *self.known.lock()
    }

    /// Returns for how long the store has not been read, if that counts as an outage.
    pub(crate) fn outage_ms(&self) -> Option<u64> {
        let age = self.known().read_at.elapsed();
        (age >= OUTAGE_AFTER).then_some(age.as_millis() as u64)
    }

    /// Returns true during an outage that a recent probe has confirmed. On a replica, [`Self::outage_ms`] also grows while no
    /// request waits, because nothing probes then.
    pub(crate) fn is_outage_confirmed(&self) -> bool {
        // One period longer than the time between two failed probes.
        let is_recent = |failed_at: Instant| failed_at.elapsed() <= PROBE_TIMEOUT + 2 * PROBE_EVERY;
        self.outage_ms().is_some() && self.known().failed_at.is_some_and(is_recent)
    }

    /// Waits for an outage, and returns [`Self::outage_ms`].
    pub(crate) async fn until_outage(&self) -> u64 {
        loop {
            if let Some(age_ms) = self.outage_ms() {
                return age_ms;
            }
            sleep_until(self.known().read_at + OUTAGE_AFTER).await;
        }
    }

    /// Remembers a node until the store is read again.
    pub(crate) fn note_node(&self, name: String, address: String) {
        let mut nodes = self.nodes.lock();
        if nodes.len() < MAX_NODES {
            nodes.insert(name, address);
        }
    }

    /// Returns the addresses of those nodes, by their names.
    pub(crate) fn nodes_in_outage(&self) -> BTreeMap<String, String> {
        self.nodes.lock().clone()
    }

    /// Probes the store. `replicas` is the client for stale reads.
    pub(crate) async fn watch(&self, kv: &dyn Kv, replicas: &dyn Kv, views: watch::Receiver<View>) -> ! {
        tokio::join!(self.probe_quorum(kv, views), self.probe_replicas(replicas)).0
    }

    /// Probes the store while a request waits for a permit. A replica needs this, because its status routes use
    /// the store only during a request, and so do not run [`Self::watch`].
    pub(crate) async fn probe_while_waiting(self: &Arc<Self>, kv: &Arc<dyn Kv>) -> ! {
        loop {
            if self.known().read_at.elapsed() >= OUTAGE_AFTER / 2
                && let Ok(lock) = self.waiter_probe.clone().try_lock_owned()
            {
                // The probe must outlive the wait, which may be shorter than one read.
                let (contact, kv) = (self.clone(), kv.clone());
                tokio::spawn(async move {
                    tokio::join!(contact.probe(&*kv), sleep(PROBE_EVERY));
                    drop(lock);
                });
            }
            sleep(PROBE_EVERY / 2).await;
        }
    }

    /// Makes a linearizable read, and returns true if it succeeded.
    async fn probe(&self, kv: &dyn Kv) -> bool {
        let read = timeout(PROBE_TIMEOUT, kv.range(RangeRequest::get(NodeKey::PREFIX))).await;
        let Ok(Ok(reply)) = read else {
            self.known.lock().failed_at = Some(Instant::now());
            return false;
        };
        *self.known.lock() = Known::now(Some(reply.revision));
        true
    }

    async fn probe_quorum(&self, kv: &dyn Kv, mut views: watch::Receiver<View>) -> ! {
        loop {
            if self.probe(kv).await {
                self.nodes.lock().clear();
                if views.has_changed().unwrap_or(false) {
                    let view = views.borrow_and_update().clone();
                    if timeout(PROBE_EVERY, self.remember_runs(kv, &view)).await != Ok(true) {
                        views.mark_changed();
                    }
                }
            }
            sleep(PROBE_EVERY).await;
        }
    }

    /// Finds a replica before the outage is certain, so that no request waits for a dead one.
    async fn probe_replicas(&self, replicas: &dyn Kv) -> ! {
        loop {
            if self.known().read_at.elapsed() > OUTAGE_AFTER / 2 {
                let read = RangeRequest { serializable: true, ..RangeRequest::get(NodeKey::PREFIX) };
                let has_replica = replicas.range(read).await.is_ok();
                self.known.lock().has_replica = has_replica;
            }
            sleep(PROBE_EVERY / 2).await;
        }
    }

    /// Reads the runs of some jobs that have begun to run. Returns true if none is left to read.
    async fn remember_runs(&self, kv: &dyn Kv, cache: &View) -> bool {
        let mut owned = cache.keys::<JobOwnerKey>().unwrap_or_default();
        {
            let mut runs = self.runs.lock();
            runs.retain(|job, _| cache.knows(&JobKey::new(job)));
            owned.retain(|key| !runs.contains_key(&key.job));
        }
        let completed_run = |JobOwnerKey { job }| {
            let record = cache.readable(&JobKey::new(&job)).ok()??;
            let (run, token) = (RunKey::new(&record.trigger), RunTokenKey::new(&record.trigger));
            (record.state == JobState::Running && !cache.knows(&run)).then_some((job, run, token))
        };
        let wanted: Vec<_> = owned.into_iter().filter_map(completed_run).take(RUNS_PER_PROBE).collect();
        if wanted.is_empty() {
            return true;
        }
        let scope =
            wanted.iter().fold(Scope::default(), |scope, (_, run, token)| scope.and_key(run).and_key(token));
        let Ok(read) = View::load(kv, scope).await else { return false };
        for (job, run, token) in &wanted {
            let found =
                [run.encode(), token.encode()].map(|key| read.snapshot().get(key.as_bytes()).cloned());
            self.runs.lock().insert(job.clone(), found.into_iter().flatten().collect());
        }
        wanted.len() < RUNS_PER_PROBE
    }
}
