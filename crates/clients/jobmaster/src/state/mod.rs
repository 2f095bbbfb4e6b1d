//! Holds the state that a node's API handlers and JobMasters share.

pub(crate) mod dir_changes;
pub(crate) mod job_dirs;
pub(crate) mod kept;
pub(crate) mod metrics;
pub(crate) mod samples;
pub(crate) mod self_tests;
pub(crate) mod standbys;
pub(crate) mod witnesses;

use std::path::PathBuf;
use std::sync::Arc;

use client_runtime::clock::MemberClock;
use client_runtime::retention::Retention;
use client_runtime::session::Session;
use client_runtime::settings::CautiousSettings;
use coordinator::PackageNode;
use kv_client::Kv;
use records::View;
use server_runtime::{Rounds, Shutdown};
use tls_kit::secrets::Recipient;
use tokio::sync::watch;

use crate::config::NodeOptions;
use crate::engine::argument_file::ArgumentFileSupport;
use crate::engine::flink::Flink;
use crate::engine::flink::application::ApplicationSupport;
use crate::mounts::Mounts;
use crate::state::dir_changes::DirChanges;
use crate::state::job_dirs::JobDirLocks;
use crate::state::kept::KeptAttempts;
use crate::state::metrics::NodeMetrics;
use crate::state::samples::Samples;
use crate::state::self_tests::SelfTests;
use crate::state::standbys::Standbys;
use crate::state::witnesses::Witnesses;
use crate::supervisor::pipes::GuardPipes;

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
    /// The packages on disk, their usage counts, and the operations that this node coordinates.
    pub packages: Arc<PackageNode>,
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
    /// The values of the settings that decide what is deleted.
    pub(crate) settings: CautiousSettings,
    /// The current session; `None` while the node is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The directory that holds the attempts of all jobs.
    pub jobs_dir: PathBuf,
    pub(crate) job_dirs: Arc<JobDirLocks>,
    /// Wakes the requests that wait for the output of an attempt.
    pub(crate) dir_changes: DirChanges,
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
    /// Signals that the process is stopping.
    pub shutdown: Shutdown,
}

impl NodeState {
    /// Returns a new source of the leases that expire the records of ended jobs.
    pub(crate) fn job_retention(&self) -> Retention {
        Retention::of_setting(&self.settings, "job.retention", self.options.job_retention)
    }
}
