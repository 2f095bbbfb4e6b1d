//! Holds the state that a node's API handlers, JobMasters and package agent share.

pub(crate) mod inspections;
pub(crate) mod job_dirs;
pub(crate) mod kept;
pub(crate) mod locks;
pub(crate) mod metrics;
pub(crate) mod rereads;
pub(crate) mod samples;
pub(crate) mod self_tests;
pub(crate) mod standbys;
pub(crate) mod usage;
pub(crate) mod witnesses;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use client_runtime::clock::MemberClock;
use client_runtime::retention::Retention;
use client_runtime::session::{ActiveSession, Session};
use client_runtime::settings::CautiousSettings;
use kv_client::Kv;
use package_files::{Fetcher, PackageStore};
use records::{Failure, PackageId, Plan, Rejection, Scope, View, commit};
use retry_policy::Policy;
use server_runtime::{Rounds, Shutdown};
use tls_kit::secrets::Recipient;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::config::NodeOptions;
use crate::engine::argument_file::ArgumentFileSupport;
use crate::engine::flink::Flink;
use crate::engine::flink::application::ApplicationSupport;
use crate::mounts::Mounts;
use crate::state::inspections::Inspections;
use crate::state::job_dirs::JobDirLocks;
use crate::state::kept::KeptAttempts;
use crate::state::locks::OperationLocks;
use crate::state::metrics::NodeMetrics;
use crate::state::rereads::Rereads;
use crate::state::samples::Samples;
use crate::state::self_tests::SelfTests;
use crate::state::standbys::Standbys;
use crate::state::usage::UsageCounts;
use crate::state::witnesses::Witnesses;
use crate::supervisor::pipes::GuardPipes;
use crate::transfer::fan_out::FanOut;
use crate::transfer::upload::Uploads;

/// The state that the subsystems of one node share.
pub(crate) struct NodeState {
    /// The node's options.
    pub options: NodeOptions,
    /// The client of the store.
    pub kv: Arc<dyn Kv>,
    /// The time for planners.
    pub(crate) clock: MemberClock,
    /// Whether the Java of engine `process` can take a job's arguments from a file.
    pub(crate) argument_files: ArgumentFileSupport,
    /// The packages on disk.
    pub store: PackageStore,
    /// Fetches packages from other nodes.
    pub fetcher: Fetcher,
    /// The number of local uses of each package.
    pub usage_counts: UsageCounts,
    /// The operations that this node is coordinating.
    pub creates: UsageCounts,
    /// The resumable uploads of those operations.
    pub uploads: Uploads,
    /// Tracks which nodes were recently served each large file.
    pub given: FanOut,
    /// The inspection results of registrations in progress.
    pub inspections: Inspections,
    /// Serializes changes to each copy.
    pub turns: OperationLocks,
    /// Serializes verifications of each copy.
    pub verifications: OperationLocks,
    /// Serializes the writes to each manifest, by its digest.
    pub manifest_writes: OperationLocks,
    /// The Flink cluster that it submits jobs to, if any.
    pub flink: Option<Arc<Flink>>,
    /// What it adds to the processes of Flink applications, if it runs them.
    pub(crate) applications: Option<Arc<ApplicationSupport>>,
    pub(crate) self_tests: SelfTests,
    /// The key pair for which dispatchers encrypt the secrets of this node's jobs.
    pub recipient: Recipient,
    /// The mount points of the shared paths.
    pub(crate) mounts: Mounts,
    /// Serializes the listings of the state directory, which any viewer can request.
    pub(crate) state_listing: Arc<tokio::sync::Mutex<()>>,
    /// The control pipes to the job guards.
    pub pipes: GuardPipes,
    /// The dispatchers whose promises keep jobs running during an outage of the store.
    pub(crate) witnesses: Witnesses,
    /// The watch cache, which may be stale. It has all nodes, but only this node's jobs, packages and copies. A job that is
    /// absent may exist elsewhere, and reading another package fails. The node's own writes to a job can take a second to
    /// appear.
    pub views: watch::Receiver<View>,
    pub(crate) rereads: Rereads,
    /// The values of the settings that decide what is deleted.
    pub(crate) settings: CautiousSettings,
    /// The current session; `None` while the node is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The directory that holds the attempts of all jobs.
    pub jobs_dir: PathBuf,
    pub(crate) job_dirs: Arc<JobDirLocks>,
    /// The work directory's random id.
    pub work_dir_id: String,
    /// Attempts that keep running while the node is not registered.
    pub kept: KeptAttempts,
    pub(crate) standbys: Standbys,
    /// The node's counters and gauges.
    pub metrics: NodeMetrics,
    /// The latest samples of its deployments' jobs.
    pub(crate) samples: Samples,
    /// The status of the node's reconcilers.
    pub rounds: Rounds,
    /// Wakes the package agent when the disk has changed but no record has.
    pub disk_changed: Notify,
    /// The packages that this concerns. If there is none, the agent lists the whole disk.
    pub(crate) touched: parking_lot::Mutex<BTreeSet<PackageId>>,
    /// Wakes the garbage collector.
    pub leftovers: Notify,
    /// The free space that a new package must leave, as of the last measurement of the disk.
    pub(crate) upload_reserve_bytes: AtomicU64,
    /// Signals that the process is stopping.
    pub shutdown: Shutdown,
}

impl NodeState {
    /// Returns a new source of the leases that expire the records of ended jobs.
    pub(crate) fn job_retention(&self) -> Retention {
        Retention::of_setting(&self.settings, "job.retention", self.options.job_retention)
    }

    /// Commits a plan, retrying store errors until the session is lost. The error is the planner's rejection, or FENCED
    /// if the session was lost.
    pub(crate) async fn commit<T: Send>(
        &self,
        session: &ActiveSession,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match commit(&*self.kv, scope, &planner).await {
                Ok(done) => return Ok(done.result),
                Err(Failure::Rejected(rejection)) => return Err(rejection),
                Err(error) => tracing::warn!(%error, "failed to write to the store; retrying"),
            }
            tokio::select! {
                () = session.lost.cancelled() => {
                    return Err(Rejection::fenced("this node lost its registration"));
                }
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// Makes the package agent look at one package's copy on disk again.
    pub(crate) fn wake_package_agent(&self, package: &PackageId) {
        self.touched.lock().insert(package.clone());
        self.disk_changed.notify_one();
    }

    /// Runs `work` on the package store, on the blocking thread pool.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PackageStore) -> T + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        blocking(move || work(&store)).await
    }
}

/// The current session for one request; `None` while the node is not registered. Cancel `lost` when the request ends.
pub(crate) fn request_session(node: &NodeState) -> Option<ActiveSession> {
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
