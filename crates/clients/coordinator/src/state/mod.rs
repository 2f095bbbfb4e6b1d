//! Holds the state that a node's coordinators, its package agent and the handlers of its package routes share.

pub(crate) mod in_progress;
pub(crate) mod inspections;
pub(crate) mod metrics;
pub(crate) mod rereads;

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use client_runtime::blocking::blocking;
use client_runtime::locks::KeyedLocks;
use client_runtime::reread::Pages;
use client_runtime::session::{ActiveSession, Session};
use kv_client::{Kv, KvError, Stored, TypedKey as _};
use package_files::{Fetcher, PackageStore};
use records::keys::PackageKey;
use records::record::Package;
use records::{PackageId, View};
use server_runtime::{Metrics, Rounds, Shutdown};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use self::in_progress::OperationsInProgress;
use self::inspections::Inspections;
use self::metrics::PackageMetrics;
use self::rereads::Rereads;
use crate::transfer::fan_out::FanOut;
use crate::transfer::upload::Uploads;
use crate::usage_counts::UsageCounts;

/// The number of packages in one page of a scan.
const PAGE: usize = 64;

/// What a node provides so that it can store packages and coordinate their creation.
pub struct PackageSetup {
    /// The node's name.
    pub name: String,
    /// The client of the store.
    pub kv: Arc<dyn Kv>,
    /// The packages on disk.
    pub store: PackageStore,
    /// Fetches packages from other nodes into `store`.
    pub fetcher: Fetcher,
    /// The directories of `icp.register-from`.
    pub register_from: Vec<PathBuf>,
    /// The node's watch cache, which may be stale. It has all nodes, but only the packages that concern this node, and only
    /// this node's copies. Reading another package fails.
    pub views: watch::Receiver<View>,
    /// Makes that cache read a package again.
    pub rereads: Rereads,
    /// The current session; `None` while the node is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The status of the node's reconcilers.
    pub rounds: Rounds,
    /// Signals that the process is stopping.
    pub shutdown: Shutdown,
}

/// A node in its role for packages. [`PackageSetup`] describes the fields that the node provides.
pub struct PackageNode {
    pub(crate) name: String,
    pub(crate) kv: Arc<dyn Kv>,
    /// The packages on disk.
    pub store: PackageStore,
    pub(crate) fetcher: Fetcher,
    pub(crate) register_from: Vec<PathBuf>,
    pub(crate) views: watch::Receiver<View>,
    pub(crate) rereads: Rereads,
    pub(crate) session: watch::Receiver<Option<Session>>,
    pub(crate) rounds: Rounds,
    pub(crate) shutdown: Shutdown,
    /// The number of local uses of each package.
    pub usage_counts: UsageCounts,
    /// The creates and registrations that this node is coordinating.
    pub(crate) in_progress: OperationsInProgress,
    /// The resumable uploads of those operations.
    pub(crate) uploads: Uploads,
    /// Tracks which nodes were recently served each large file.
    pub(crate) fan_out: FanOut,
    /// The inspection results of registrations in progress.
    pub(crate) inspections: Inspections,
    /// Serializes changes to each copy, by its operation id.
    pub copy_locks: KeyedLocks,
    /// Serializes verifications of each copy.
    pub(crate) verifications: KeyedLocks,
    /// Serializes the writes to each manifest, by its digest.
    pub(crate) manifest_writes: KeyedLocks,
    pub(crate) metrics: PackageMetrics,
    /// Wakes the package agent when the disk has changed but no record has.
    pub(crate) disk_changed: Notify,
    /// The packages that this concerns. If there is none, the agent lists the whole disk.
    pub(crate) touched: parking_lot::Mutex<BTreeSet<PackageId>>,
    /// Wakes the garbage collector.
    pub(crate) leftovers: Notify,
    /// The free space that a new package must leave. The node sets it whenever it measures the disk.
    pub upload_reserve_bytes: AtomicU64,
}

impl PackageNode {
    /// Creates the state, and adds the metrics of packages to the registry. It starts no task.
    pub fn new(setup: PackageSetup, metrics: &Metrics) -> Self {
        let PackageSetup {
            name,
            kv,
            store,
            fetcher,
            register_from,
            views,
            rereads,
            session,
            rounds,
            shutdown,
        } = setup;
        Self {
            name,
            kv,
            store,
            fetcher,
            register_from,
            views,
            rereads,
            session,
            rounds,
            shutdown,
            usage_counts: UsageCounts::default(),
            in_progress: OperationsInProgress::default(),
            uploads: Uploads::default(),
            fan_out: FanOut::default(),
            inspections: Inspections::default(),
            copy_locks: KeyedLocks::default(),
            verifications: KeyedLocks::default(),
            manifest_writes: KeyedLocks::default(),
            metrics: PackageMetrics::register(metrics),
            disk_changed: Notify::new(),
            touched: Default::default(),
            leftovers: Notify::new(),
            upload_reserve_bytes: AtomicU64::default(),
        }
    }

    /// Makes the package agent look at one package's copy on disk again.
    pub(crate) fn wake_package_agent(&self, package: &PackageId) {
        self.touched.lock().insert(package.clone());
        self.disk_changed.notify_one();
    }

    /// Runs `work` on the package store, on the blocking thread pool.
    pub async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PackageStore) -> T + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        blocking(move || work(&store)).await
    }
}

/// The current session for one request; `None` while the node is not registered. Cancel `lost` when the request ends.
pub(crate) fn request_session(node: &PackageNode) -> Option<ActiveSession> {
    let session = node.session.borrow().clone()?;
    let lost = CancellationToken::new();
    let (mut sessions, mine, ends) = (node.session.clone(), session.clone(), lost.clone());
    let end = node.shutdown.token();
    tokio::spawn(async move {
        tokio::select! {
            _ = sessions.wait_for(|now| now.as_ref() != Some(&mine)) => ends.cancel(),
            () = end.cancelled() => ends.cancel(),
            () = ends.cancelled() => {}
        }
    });
    Some(ActiveSession { session, lost })
}

/// Reads the operation ids of the readable packages that `is_wanted` accepts.
pub(crate) async fn operations(
    kv: &dyn Kv,
    is_wanted: impl Fn(&Package) -> bool,
) -> Result<HashSet<String>, KvError> {
    let (mut pages, mut ops) = (Pages::records(PackageKey::PREFIX, PAGE), HashSet::new());
    while let Some(page) = pages.next(kv).await? {
        let packages =
            page.iter().filter_map(|kv| Stored::<Package>::read(kv).ok()).map(|package| package.value);
        ops.extend(packages.filter(&is_wanted).map(|package| package.op));
    }
    Ok(ops)
}
