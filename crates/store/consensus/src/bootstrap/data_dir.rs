//! Opens a replica's data directory and loads the initial state from it.
//!
//! ```text
//!  lock  identity  watermark  log/  checkpoints/  tables/  formation (see `acceptor`)  forced, diverged (see `marker`)
//! ```
//!
//! The log may be in another directory, see `wal_dir`.
//!
//! The log directory is created before the identity names a cluster. An identity with a cluster id but no log
//! therefore means that votes and acknowledged entries were lost: see `log_recovery`.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_storage::{
    DirectoryLock, Disk, DiskGenerations, Generations, Identity, IdentityError, SledGenerations, Wal,
};

use super::candidacy::Candidacy;
use super::discovery::Candidate;
use super::fetch;
use super::force_new_cluster::SurvivingState;
use super::log_recovery;
use super::marker::Marker;
use super::ownership::Files;
use super::recover::{self, OnDisk, Start};
use super::restore::random_id;
use super::staging::RESTORING;
use super::upgrade;
use super::wal_dir::{self, Dirs};
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::usable;
use crate::config::{CheckpointKind, CheckpointOptions, RaftOptions, Seams};
use crate::error::StartError;
use crate::seams::workers::{self, Workers};
use crate::transport::peers::Peers;
use crate::types::metrics::Latencies;

pub(crate) const LOG_DIR: &str = "log";
pub(crate) const CHECKPOINT_DIR: &str = "checkpoints";
pub(crate) const TABLE_DIR: &str = "tables";

/// An open and locked data directory.
pub(crate) struct DataDir {
    pub(crate) lock: Arc<DirectoryLock>,
    pub(crate) identity: Identity,
    /// Set until the first start after a restore that may have run on other members too.
    pub(crate) candidacy: Option<Candidacy>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) storage: Storage,
    /// The `wal-dir`, if it is on another file system.
    pub(crate) log_disk: Option<PathBuf>,
    /// The latencies of the commits to `storage`.
    pub(crate) commit_times: Arc<Latencies>,
    /// True if the directory had [`Marker::DIVERGED`] when it was opened.
    pub(crate) has_diverged: bool,
    /// True if the directory had [`Marker::REPLACED`] when it was opened.
    pub(crate) is_replaced: bool,
    dir: String,
}

impl DataDir {
    /// Opens the directory, and creates any missing parts.
    pub(crate) async fn open(
        options: &RaftOptions,
        wal_dir: Option<PathBuf>,
        seams: &Seams,
    ) -> Result<Self, StartError> {
        let (options, seams) = (options.clone(), seams.clone());
        blocking(&*seams.workers.clone(), move || open(&options, wal_dir.as_deref(), &seams)).await
    }

    /// Returns true if the log has neither an entry nor a vote.
    pub(crate) fn log_is_empty(&self) -> bool {
        self.wal.last().is_none() && self.wal.vote().is_none()
    }

    /// Returns the address of every peer that the configuration or this directory knows.
    pub(crate) async fn peer_addresses(
        &self,
        options: &RaftOptions,
        seams: &Seams,
    ) -> Result<Vec<String>, StartError> {
        let (options, wal, storage) = (options.clone(), self.wal.clone(), self.storage.clone());
        blocking(&*seams.workers, move || Ok(fetch::addresses(&options, &wal, &storage))).await
    }

    /// Returns the peer addresses of the newest membership in this directory.
    pub(crate) async fn member_addresses(&self, seams: &Seams) -> Result<Vec<String>, StartError> {
        let (wal, storage) = (self.wal.clone(), self.storage.clone());
        let newest = move || Ok(fetch::memberships(&wal, &storage).pop().unwrap_or_default());
        let members: Result<Vec<crate::Member>, StartError> = blocking(&*seams.workers, newest).await;
        Ok(members?.into_iter().map(|member| member.peer_addr).collect())
    }

    /// Persists the id of the cluster that this replica belongs to.
    pub(crate) async fn set_cluster(&mut self, seams: &Seams, cluster_id: u64) -> Result<(), StartError> {
        self.identity.cluster_id = cluster_id;
        let (disk, dir, identity) = (seams.disk.clone(), self.dir.clone(), self.identity.clone());
        let store = move || identity.store(&*disk, Path::new(&dir)).map_err(from_identity);
        blocking(&*seams.workers, store).await
    }

    /// Makes this member the only one of a new cluster, see [`crate::bootstrap::force_new_cluster`].
    pub(crate) async fn force_new_cluster(
        &mut self,
        options: &RaftOptions,
        seams: &Seams,
    ) -> Result<(), StartError> {
        if self.identity.cluster_id == 0 {
            return Err(StartError::Recovery(
                "force-new-cluster: this data directory never belonged to a member: start without the option"
                    .into(),
            ));
        }
        let (disk, dir) = (seams.disk.clone(), self.dir.clone());
        let is_done = move || Marker::FORCED.exists(&*disk, Path::new(&dir)).map_err(disk_error(&dir));
        if blocking(&*seams.workers, is_done).await? {
            tracing::warn!(
                "ignoring force-new-cluster because it was already applied; remove it from the configuration"
            );
            return Ok(());
        }
        let (wal, storage) = (self.wal.clone(), self.storage.clone());
        let surviving = blocking(&*seams.workers, move || SurvivingState::read(&wal, &storage)).await?;
        if let Some(surviving) = surviving {
            self.set_cluster(seams, random_id(&*seams.rng)).await?;
            let (wal, storage, identity) = (self.wal.clone(), self.storage.clone(), self.identity.clone());
            let me = Candidate::new(identity.member_id, options).member.into();
            blocking(&*seams.workers, move || surviving.force_new_cluster(&identity, me, &wal, &storage))
                .await?;
        }
        if std::mem::take(&mut self.has_diverged) {
            tracing::warn!(
                "forcing a new cluster on a replica whose state has differed from that of the former majority"
            );
        }
        let (disk, wal, dir) = (seams.disk.clone(), self.wal.clone(), self.dir.clone());
        let done = move || {
            Marker::DIVERGED.remove(&*disk, Path::new(&dir)).map_err(disk_error(&dir))?;
            wal.end_refill().map_err(disk_error(&dir))?;
            Marker::FORCED.create(&*disk, Path::new(&dir)).map_err(disk_error(&dir))
        };
        blocking(&*seams.workers, done).await
    }

    /// Persists that this replica is member `id` of a running cluster. The vote is written first: a cluster id with an
    /// empty log marks an interrupted founder, which would form the cluster again.
    pub(crate) async fn assume_slot(
        &mut self,
        seams: &Seams,
        id: u64,
        cluster_id: u64,
    ) -> Result<(), StartError> {
        let (wal, dir) = (self.wal.clone(), self.dir.clone());
        let vote = raft_storage::Vote { term: 0, node_id: id, committed: false };
        let save_vote =
            move || wal.save_vote(vote).and_then(|()| wal.sync().map(drop)).map_err(disk_error(&dir));
        blocking(&*seams.workers, save_vote).await?;
        self.identity.member_id = id;
        self.set_cluster(seams, cluster_id).await
    }

    /// Loads the newest usable checkpoint, or fetches one from a peer if the log alone is not enough.
    pub(crate) async fn state_to_start_from(
        &self,
        options: &RaftOptions,
        workers: &Arc<dyn Workers>,
        peers: &Arc<Peers>,
    ) -> Result<Start, StartError> {
        let (wal, storage, dir) = (self.wal.clone(), self.storage.clone(), self.dir.clone());
        let recover = move || recover::from_disk(&wal, &storage).map_err(disk_error(&dir));
        let found = blocking(&**workers, recover).await?;
        let fetched = matches!(found, OnDisk::NeedsCheckpoint(..));
        let (start, damaged) = match found {
            OnDisk::Start(start) => (*start, Vec::new()),
            OnDisk::NeedsCheckpoint(purged, mut damaged) => {
                let addrs = fetch::addresses(options, &self.wal, &self.storage);
                let start =
                    fetch::checkpoint(options, peers, workers, &addrs, (purged, &damaged), &self.storage)
                        .await?;
                damaged.retain(|generation| {
                    start.newest.as_ref().is_none_or(|(used, _)| used.name != generation.name)
                });
                (start, damaged)
            }
        };
        let (wal, storage, dir) = (self.wal.clone(), self.storage.clone(), self.dir.clone());
        let (options, identity) = (options.clone(), self.identity.clone());
        let fit = move || {
            let files = Files {
                options: &options,
                identity: &identity,
                wal: &wal,
                generations: &*storage.generations,
            };
            if fetched {
                // Until now there may have been no checkpoint to compare the log with.
                files.check()?;
            }
            files.check_start(&start)?;
            let checkpoint = start.newest.as_ref().map(|(newest, stored)| (newest, stored.membership()));
            log_recovery::settle_alone(&files, checkpoint)?;
            recover::remove_damaged(&storage, &damaged).map_err(disk_error(&dir))?;
            if let Some((generation, _)) = &start.newest {
                recover::fit_log(&wal, generation.position).map_err(disk_error(&dir))?;
            }
            Ok(start)
        };
        blocking(&**workers, fit).await
    }
}

/// The identity of the member whose data is in `dir`, or `None` if it has not joined a cluster or cannot be read.
pub fn stored_identity(dir: &Path) -> Option<Identity> {
    Identity::load(&raft_storage::RealDisk, dir).ok().flatten().filter(|identity| identity.cluster_id != 0)
}

fn open(options: &RaftOptions, wal_dir: Option<&Path>, seams: &Seams) -> Result<DataDir, StartError> {
    let (disk, dir) = (&*seams.disk, options.data_dir.as_path());
    let name = dir.display().to_string();
    let failed = |reason: &dyn Display| disk_error(&name)(reason);
    let mut lock = DirectoryLock::acquire(disk, dir).map_err(from_identity)?;
    let known = load_identity(disk, options)?;
    if !options.force_new_cluster {
        Marker::FORCED.remove(disk, dir).map_err(|e| failed(&e))?;
    }
    let is_member = known.as_ref().is_some_and(|identity| identity.cluster_id != 0);
    let separate = match wal_dir.map(|wal| Dirs { disk, data: dir, wal }) {
        Some(dirs) => Some((dirs, dirs.lock(is_member, &*seams.rng)?)),
        None => wal_dir::check_not_needed(disk, dir).map(|()| None)?,
    };
    let log_dir = wal_dir.unwrap_or(dir).join(LOG_DIR);
    let commit_times = Arc::new(Latencies::of_disk());
    let storage = open_storage(seams.disk.clone(), dir, options.checkpoints, commit_times.clone())
        .map_err(|e| failed(&e))?;
    let checkpoints = usable(&*storage.generations).map_err(|e| failed(&e))?;
    let member = known.as_ref().filter(|_| is_member);
    let (wal, watermark) = log_recovery::open(options, seams, &log_dir, member, &checkpoints)?;
    let identity = match known {
        Some(identity) => identity,
        None => create_identity(options, seams)?,
    };
    Files { options, identity: &identity, wal: &wal, generations: &*storage.generations }.check()?;
    wal.keep_watermark(watermark).map_err(|e| failed(&e))?;
    upgrade::mark(disk, dir, &identity).map_err(from_identity)?;
    wal.reuse_segments();
    let candidacy = Candidacy::load(disk, dir).map_err(|e| failed(&e))?;
    let mut log_disk = None;
    if let Some((dirs, locked)) = separate {
        lock.hold(dirs.record_start(locked, &*seams.rng)?);
        log_disk = dirs.separate_disk()?;
    }
    let files = disk.list(dir).map_err(|e| failed(&e))?;
    Ok(DataDir {
        has_diverged: Marker::DIVERGED.is_among(&files),
        is_replaced: Marker::REPLACED.is_among(&files),
        lock: Arc::new(lock),
        identity,
        candidacy,
        wal: Arc::new(wal),
        storage,
        log_disk,
        commit_times,
        dir: name,
    })
}

/// Reads the directory's identity, if it has one, and checks it against the configured names.
fn load_identity(disk: &dyn Disk, options: &RaftOptions) -> Result<Option<Identity>, StartError> {
    let dir = options.data_dir.as_path();
    let Some(mut identity) = Identity::load(disk, dir).map_err(from_identity)? else {
        let failed = disk_error::<String>(&dir.display().to_string());
        if disk.list(dir).map_err(|error| failed(error.to_string()))?.iter().any(|name| name == RESTORING) {
            let why = "a restore is running or was interrupted: let it finish, or restore again";
            return Err(failed(format!("{why}; to start without the data, delete {RESTORING} in it")));
        }
        return Ok(None);
    };
    // A wrong cluster name keeps a replica from joining, so it can be corrected until then.
    if identity.cluster_id == 0 {
        identity.cluster_name.clone_from(&options.cluster_name);
    }
    identity.check(dir, &options.cluster_name, &options.node_name).map_err(from_identity)?;
    Ok(Some(identity))
}

/// Opens the checkpoint files of the data directory `dir`. Blocks.
pub(crate) fn open_storage(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: CheckpointOptions,
    commit_times: Arc<Latencies>,
) -> Result<Storage, CheckpointError> {
    let checkpoint_dir = dir.join(CHECKPOINT_DIR);
    let generations: Arc<dyn Generations> = match options.kind {
        CheckpointKind::Sled => {
            Arc::new(SledGenerations::open_dir(&checkpoint_dir, move |took| commit_times.record(took))?)
        }
        CheckpointKind::Disk => Arc::new(DiskGenerations::open_dir(disk.clone(), &checkpoint_dir)?),
    };
    let tables = upgrade::open_tables(disk, &dir.join(TABLE_DIR))?;
    Ok(Storage::new(generations, tables, options))
}

/// Generates the identity of an empty directory, and persists it before any peer learns the member id.
fn create_identity(options: &RaftOptions, seams: &Seams) -> Result<Identity, StartError> {
    let identity = Identity {
        cluster_id: 0,
        member_id: random_id(&*seams.rng),
        cluster_name: options.cluster_name.clone(),
        node_name: options.node_name.clone(),
    };
    identity.store(&*seams.disk, &options.data_dir).map_err(from_identity)?;
    Ok(identity)
}

fn from_identity(error: IdentityError) -> StartError {
    StartError::Identity(error.to_string())
}

fn disk_error<E: Display>(dir: &str) -> impl Fn(E) -> StartError + use<E> {
    let dir = dir.to_owned();
    move |reason| StartError::Disk { dir: dir.clone(), why: reason.to_string() }
}

/// Runs disk work off the runtime's threads.
async fn blocking<T, F>(workers: &dyn Workers, work: F) -> Result<T, StartError>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, StartError> + Send + 'static,
{
    workers::blocking(workers, work).await.map_err(|e| StartError::Raft(e.to_string()))?
}
