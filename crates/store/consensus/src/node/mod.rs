//! Starts and stops a replica's consensus layer.
//!
//! ```text
//!  open lock, identity, log, checkpoints      bootstrap::data_dir
//!  respond to discovery requests              peer_server
//!  choose the founder, after a restore        bootstrap::candidacy
//!  create or join a cluster, if not a member  bootstrap::formation
//!  load the initial state                     bootstrap::recover, or bootstrap::fetch
//!  start openraft and the background tasks    launch
//! ```

mod caller_check;
#[cfg(test)]
mod certificate_tests;
mod checkpoint_server;
mod elections;
#[cfg(test)]
mod forwarding_tests;
pub(crate) mod handle;
pub(crate) mod inspect;
#[cfg(test)]
mod install_tests;
mod launch;
mod peer_server;
mod record_server;
mod refill;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kv_types::controls::{Control, active};
use kv_types::limits::FEATURE_LEVEL;
use openraft::errors::{InitializeError, RaftError};
use parking_lot::RwLock;
use raft_storage::DirectoryLock;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use self::handle::RaftHandle;
use self::launch::{Launch, Parts};
use self::peer_server::PeerServer;
use self::record_server::RecordServer;
use crate::adapter::Raft;
use crate::adapter::log_store::{Flusher, LogParts, LogStore};
use crate::adapter::network::NetworkFactory;
use crate::bootstrap::acceptor::Acceptor;
use crate::bootstrap::candidacy;
use crate::bootstrap::data_dir::DataDir;
use crate::bootstrap::discovery::{Client, Discovery};
use crate::bootstrap::formation;
use crate::bootstrap::paxos::Formation;
use crate::checkpoint::store::Checkpoints;
use crate::config::raft::openraft_config;
use crate::config::{JoinOptions, RaftOptions, Seams};
use crate::error::StartError;
use crate::maintenance::zero_fill::ZeroFiller;
use crate::monitor::removal::{check_directory, check_not_replaced, check_rival};
use crate::seams::net::Listener;
use crate::state::hook::ApplyHook;
use crate::state::vote_gate::Candidates;
use crate::transport::peer_error::Rival;
use crate::transport::peers::{LocalIdentity, Peers};

/// The running tasks and the resources that shutdown must release.
pub(crate) struct Tasks {
    pub(crate) tasks: JoinSet<()>,
    pub(crate) flusher: Flusher,
    pub(crate) checkpoints: Arc<Checkpoints>,
    /// Held while [`crate::maintenance::feature_level::FeatureLevelMarker`] writes the identity file.
    pub(crate) identity: Arc<Mutex<()>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) _lock: Arc<DirectoryLock>,
}

impl Tasks {
    /// Stops the tasks and openraft, waits for disk writes to end, and then unlocks the data directory.
    pub(crate) async fn stop(self, raft: &Raft) {
        let Self { mut tasks, flusher, checkpoints, identity, peers, _lock } = self;
        tasks.shutdown().await;
        peers.close();
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        checkpoints.stop().await;
        drop(identity.lock().await);
        flusher.stop().await;
    }
}

/// The inputs of [`start_member`].
pub struct Startup {
    pub(crate) options: RaftOptions,
    pub(crate) seams: Seams,
    pub(crate) listener: Box<dyn Listener>,
    pub(crate) hook: Arc<dyn ApplyHook>,
    /// How the replica forms and rejoins the cluster.
    pub join: JoinOptions,
    /// Keeps the log outside the data directory. Later starts need the same log: without it they fail.
    pub wal_dir: Option<PathBuf>,
    /// Called if the data directory is open, and the replica keeps waiting for others to form or join a cluster.
    pub on_waiting: Option<fn()>,
}

impl Startup {
    /// Uses the default [`JoinOptions`], and keeps the log in the data directory. `listener` is the peer port.
    pub fn new(
        options: RaftOptions,
        seams: Seams,
        listener: Box<dyn Listener>,
        hook: Arc<dyn ApplyHook>,
    ) -> Self {
        Self { options, seams, listener, hook, join: JoinOptions::default(), wal_dir: None, on_waiting: None }
    }
}

/// Starts a replica's Raft layer, and returns once the replica is a running member. While it waits to form or join a
/// cluster, it logs what is missing. Dropping the future cancels the start.
pub async fn start_member(startup: Startup) -> Result<RaftHandle, StartError> {
    boxed_start(startup).await
}

/// Erases the future's type. Otherwise every crate that awaits it compiles all of openraft again, and its size inflates
/// the future of every caller.
#[inline(never)]
fn boxed_start(startup: Startup) -> BoxFuture<'static, Result<RaftHandle, StartError>> {
    Box::pin(launch_and_run(startup))
}

async fn launch_and_run(startup: Startup) -> Result<RaftHandle, StartError> {
    let mut tasks = JoinSet::new();
    let on_waiting = startup.on_waiting;
    match Box::pin(launch(startup, &mut tasks)).await {
        Ok((launch, raft, flusher, log)) => {
            report_wait(once_trusted(launch.run(raft, tasks, flusher, log)), on_waiting).await
        }
        Err(error) => {
            // Close the peer port, so that the caller can retry.
            tasks.shutdown().await;
            Err(error)
        }
    }
}

/// Withholds the handle of a replica that has diverged until its state is proven equal, so that no client can reach the state.
async fn once_trusted(handle: RaftHandle) -> Result<RaftHandle, StartError> {
    let mut is_trusted = handle.inner.state.is_trusted.subscribe();
    let mut status = handle.status();
    let failure = tokio::select! {
        biased;
        _ = is_trusted.wait_for(|is_trusted| *is_trusted) => return Ok(handle),
        stopped = status.wait_for(|status| status.failed.is_some()) => stopped.ok().and_then(|status| status.failed.clone()),
    };
    handle.shutdown().await;
    Err(StartError::Recovery(failure.unwrap_or_else(|| "consensus has stopped".into())))
}

async fn launch(
    startup: Startup,
    tasks: &mut JoinSet<()>,
) -> Result<(Launch, Raft, Flusher, LogStore), StartError> {
    let Startup { mut options, seams, listener, hook, join, wal_dir, on_waiting } = startup;
    let mut config = openraft_config(&options)?;
    let mut disk = DataDir::open(&options, wal_dir, &seams).await?;
    check_not_replaced(&options, &seams, &disk).await?;
    if options.force_new_cluster {
        disk.force_new_cluster(&options, &seams).await?;
    }
    let acceptor = Acceptor::open(&options, &seams, &disk, join.form_by_majority).await?;
    let discovery = Arc::new(Discovery::new(disk.identity.member_id, &options, acceptor));
    discovery.set_starting(disk.identity.cluster_id);
    let server = Arc::new(PeerServer {
        cluster_name: RwLock::new(options.cluster_name.clone()),
        discovery: discovery.clone(),
        records: OnceLock::new(),
        running: RwLock::new(None),
    });
    let has_tls = listener.handshake().is_some();
    tasks.spawn(server.clone().run(listener));
    let joining = become_member(&options, join, &seams, &discovery, &mut disk, has_tls);
    let Joined { formation, rival } = report_wait(joining, on_waiting).await?;
    options.cluster_name.clone_from(&disk.identity.cluster_name);
    server.cluster_name.write().clone_from(&options.cluster_name);
    let me = LocalIdentity {
        cluster_id: disk.identity.cluster_id,
        cluster_name: options.cluster_name.clone(),
        member_id: disk.identity.member_id,
    };
    let peers = Arc::new(Peers::new(seams.net.clone(), me, options.timing.connect));
    let (storage, workers) = (disk.storage.clone(), seams.workers.clone());
    server.records.get_or_init(|| RecordServer { cluster_id: disk.identity.cluster_id, storage, workers });
    let start = disk.state_to_start_from(&options, &seams.workers, &peers).await?;
    check_level(&options, &start.core)?;
    check_rival(&options, &seams, rival, start.core.revision()).await?;
    let parts = Parts::new(&options, &seams, &disk, start);
    // Injected bug: the replica takes part in elections with what is left of its log.
    if disk.wal.refill().is_some() && !active(Control::VoteAfterLostLog) {
        parts.state.votes.set(Candidates::None);
        Arc::make_mut(&mut config).enable_elect = false;
    }
    let log = LogStore::new(LogParts {
        wal: disk.wal.clone(),
        clock: seams.clock.clone(),
        workers: seams.workers.clone(),
        times: parts.flush_times.clone(),
        hold: parts.hold.clone(),
        _lock: Some(disk.lock.clone()),
    });
    let (log, flusher) = log.map_err(|e| StartError::Raft(e.to_string()))?;
    if options.wal.prewrite_bytes > 0 {
        tasks.spawn(ZeroFiller { log: log.clone(), times: parts.flush_times.clone() }.run());
    }
    let launch = Launch { options, join, seams, disk, discovery, server, peers, parts };
    // openraft replays the log before it returns, and an entry may need a value that is damaged.
    tasks.spawn(launch.table_repair().run());
    let transport = NetworkFactory {
        peers: launch.peers.clone(),
        timing: launch.options.timing,
        checkpoints: launch.parts.checkpoints.clone(),
        state: launch.parts.state.clone(),
        hold: launch.parts.hold.clone(),
    };
    let machine = launch.parts.state_machine(log.clone(), hook);
    let raft = Raft::new(launch.disk.identity.member_id, config, transport, log.clone(), machine).await;
    let failure = || launch.parts.state.failure().now_or_never().map(StartError::Recovery);
    let raft = raft.map_err(|e| failure().unwrap_or_else(|| StartError::Raft(e.to_string())))?;
    if let Some(formation) = formation {
        initialize(&raft, &formation).await?;
    }
    Ok((launch, raft, flusher, log))
}

/// Awaits `joining`. The delay lets a start fail first if the peers reject this replica.
async fn report_wait<T>(joining: impl Future<Output = T>, on_waiting: Option<fn()>) -> T {
    const DELAY: std::time::Duration = std::time::Duration::from_secs(2);
    let mut joining = std::pin::pin!(joining);
    if let Some(report) = on_waiting {
        match tokio::time::timeout(DELAY, &mut joining).await {
            Ok(outcome) => return outcome,
            Err(_) => report(),
        }
    }
    joining.await
}

/// Rejects a state that a newer binary wrote.
fn check_level(options: &RaftOptions, core: &state_machine::Core) -> Result<(), StartError> {
    let level = core.cluster().map_or(0, |cluster| cluster.feature_level);
    if level <= FEATURE_LEVEL {
        return Ok(());
    }
    Err(StartError::Disk {
        dir: options.data_dir.display().to_string(),
        why: format!(
            "it has feature level {level}, but this version of metastored supports only {FEATURE_LEVEL}: \
             use a newer version"
        ),
    })
}

/// What a replica has learned while it became a member.
#[derive(Default)]
struct Joined {
    /// Set if the replica has to initialize its log.
    formation: Option<Formation>,
    rival: Option<Rival>,
}

/// Makes this replica a member, unless it is one.
async fn become_member(
    options: &RaftOptions,
    join: JoinOptions,
    seams: &Seams,
    discovery: &Discovery,
    disk: &mut DataDir,
    has_tls: bool,
) -> Result<Joined, StartError> {
    if candidacy::settle(options, seams, discovery, disk).await? {
        return Ok(Joined::default());
    }
    if !formation::is_complete(options, discovery, disk).await {
        let formation = formation::form_or_join(options, join, seams, discovery, disk).await?;
        return Ok(Joined { formation, rival: None });
    }
    if let Some(formation) = discovery.acceptor.state().await.chosen {
        discovery.record_levels(&formation);
    }
    let client = Client { options, seams, me: &discovery.me };
    let rival = check_directory(client, disk, !join.keep_peer_addr, has_tls).await?;
    Ok(Joined { formation: None, rival })
}

async fn initialize(raft: &Raft, formation: &Formation) -> Result<(), StartError> {
    match raft.initialize(formation.voters()).await {
        // `NotAllowed` means that the log is already initialized.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StartError::Raft(error.to_string())),
    }
}
