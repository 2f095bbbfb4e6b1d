//! Builds, receives and prunes checkpoints. A checkpoint is the state at one log position, stored as a write-once
//! generation and the tables that it refers to.
//!
//! A generation is built from a frozen state without holding a lock, and is verified before openraft sees it. One
//! from a peer is stored, verified and decoded first, so installing it is only a swap. A failure changes nothing:
//! a full disk can stop checkpoints, but not the replica.
//!
//! The newest generation is the one with the highest position, not the one written last. A peer's checkpoint that
//! openraft did not need is removed.

mod assembly;
mod blocked;
mod damage;
mod incremental;
mod release;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use raft_storage::generation::BadGeneration;
use raft_storage::{Generation, GenerationError, Generations, Position};
use state_machine::{Core, Frozen};
use tokio::sync::OwnedMutexGuard;

pub(crate) use self::assembly::Assembly;
use self::assembly::Suspended;
use super::error::CheckpointError;
use super::increment::Merging;
use super::storage::{Loaded, Storage, TableSets};
use crate::seams::workers::{WorkerThread, Workers, blocking};
use crate::state::State;
use crate::types::{SnapshotMeta, StoredMembership, TypeConfig, log_id};

/// Number of generations kept on disk.
pub(crate) const KEEP: usize = 2;

/// A handle to a generation, which openraft treats as opaque snapshot data.
pub(crate) struct CheckpointData {
    pub(crate) storage: Storage,
    /// `None` for the empty state.
    pub(crate) generation: Option<Generation>,
    /// The generation's content, if it is already decoded.
    loaded: Option<Box<Loaded>>,
}

impl CheckpointData {
    /// Returns the generation, and its content if it is already decoded.
    pub(crate) fn into_parts(self) -> (Option<Generation>, Option<Loaded>) {
        (self.generation, self.loaded.map(|loaded| *loaded))
    }
}

/// The checkpoints of this replica.
pub(crate) struct Checkpoints {
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) storage: Storage,
    state: Arc<State>,
    newest: Mutex<Option<(Generation, StoredMembership)>>,
    /// The tables of the checkpoint that the state continues. Changed only under `writing`.
    base: Mutex<Option<Arc<TableSets>>>,
    /// Held by each writer, so that only one checkpoint is built, received or installed at a time.
    writing: Arc<tokio::sync::Mutex<()>>,
    /// The thread of all writes.
    worker: WorkerThread,
    /// The number of checkpoints that must be written to replace damaged ones.
    owed: AtomicUsize,
    /// Bytes that only the older checkpoint needs.
    stale: AtomicU64,
    /// Set if there may be tables that no checkpoint refers to.
    has_unused: AtomicBool,
    /// Set while there is only one usable generation and no log before it.
    no_fallback: AtomicBool,
    /// Set when the replica stops. It aborts all writes.
    stopped: AtomicBool,
    /// Index of the newest received checkpoint that was passed to openraft.
    offered: Mutex<Option<u64>>,
    /// Name of the last received checkpoint that openraft installed.
    installed: Mutex<Option<String>>,
    /// The remainder of an interrupted transfer. Changed only under `writing`.
    suspended: Mutex<Option<Suspended>>,
    /// The index of the last checkpoint that could not be stored, and the error.
    blocked: Mutex<Option<(u64, String)>>,
    /// Followers must stop reading the log up to this index: its purge was postponed for a whole checkpoint interval.
    pub(crate) purge_overdue: AtomicU64,
    /// The members that were sent a checkpoint and have not caught up yet, each with its index.
    pub(crate) receivers: Mutex<BTreeMap<u64, u64>>,
}

impl Checkpoints {
    pub(crate) fn new(
        workers: Arc<dyn Workers>,
        storage: Storage,
        state: Arc<State>,
        newest: Option<(Generation, StoredMembership)>,
        tables: Option<Arc<TableSets>>,
    ) -> Self {
        let no_fallback =
            newest.is_some() && usable(&*storage.generations).is_ok_and(|good| good.len() < KEEP);
        Self {
            worker: WorkerThread::new(workers.clone(), "checkpoint"),
            owed: AtomicUsize::new(0),
            stale: AtomicU64::new(0),
            has_unused: AtomicBool::new(true),
            base: Mutex::new(tables),
            suspended: Mutex::new(None),
            workers,
            storage,
            state,
            newest: Mutex::new(newest),
            writing: Arc::default(),
            no_fallback: AtomicBool::new(no_fallback),
            stopped: AtomicBool::new(false),
            offered: Mutex::default(),
            installed: Mutex::new(None),
            blocked: Mutex::default(),
            receivers: Mutex::default(),
            purge_overdue: AtomicU64::new(0),
        }
    }

    /// Returns the newest generation that was built, loaded or installed.
    pub(crate) fn newest(&self) -> Option<Generation> {
        self.newest.lock().as_ref().map(|(generation, _)| generation.clone())
    }

    /// Writes a checkpoint of the current state, without merging tables.
    pub(crate) async fn build(self: &Arc<Self>) -> Result<Generation, CheckpointError> {
        self.build_merging(Merging::NONE).await
    }

    /// Runs `work` on the checkpoint thread while holding `writing`. The work continues if the caller is cancelled,
    /// and [`Checkpoints::stop`] waits for it.
    async fn write<T, F>(self: &Arc<Self>, work: F) -> Result<T, CheckpointError>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, CheckpointError> + Send + 'static,
    {
        self.write_locked(self.writing.clone().lock_owned().await, work).await
    }

    async fn write_locked<T, F>(
        self: &Arc<Self>,
        one: OwnedMutexGuard<()>,
        work: F,
    ) -> Result<T, CheckpointError>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, CheckpointError> + Send + 'static,
    {
        let this = self.clone();
        let written = self.worker.run(move || {
            let written = work(&this);
            drop(one);
            written
        });
        written.await.map_err(CheckpointError::Thread)?
    }

    /// Injected bug: labels the checkpoint with an index that was recorded separately from the data.
    #[cfg_attr(not(feature = "positive-controls"), expect(unused_variables))]
    fn inject_wrong_index(&self, frozen: &mut Frozen) {
        #[cfg(feature = "positive-controls")]
        if kv_types::controls::active(kv_types::controls::Control::IndexApartFromData)
            && let Some(recorded) = *self.state.recorded.lock()
            && Some(recorded) > frozen.applied()
        {
            frozen.pretend_at(recorded);
        }
    }

    /// Returns the newest usable generation on disk that satisfies `wanted`.
    pub(crate) async fn find<F>(&self, wanted: F) -> Option<CheckpointData>
    where
        F: FnMut(&Generation) -> bool + Send + 'static,
    {
        let storage = self.storage.clone();
        let find = move || {
            let generation = usable(&*storage.generations).ok()?.into_iter().find(wanted)?;
            Some(CheckpointData { storage, generation: Some(generation), loaded: None })
        };
        blocking(&*self.workers, find).await.ok()?
    }

    /// Aborts the current write and waits for it to end, so that the directory can be unlocked.
    pub(crate) async fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        drop(self.writing.lock().await);
    }

    /// Fails once the replica is stopping.
    pub(crate) fn check_running(&self) -> Result<(), CheckpointError> {
        if self.stopped.load(Ordering::Relaxed) { Err(CheckpointError::Stopping) } else { Ok(()) }
    }

    /// Makes a checkpoint that openraft is installing the newest one, and returns its decoded content. The guard must be
    /// held until that has replaced the state.
    pub(crate) async fn adopt(
        self: &Arc<Self>,
        data: CheckpointData,
    ) -> io::Result<(Core, OwnedMutexGuard<()>)> {
        let (this, one) = (self.clone(), self.writing.clone().lock_owned().await);
        let taken = blocking(&*self.workers, move || this.adopt_blocking(data)).await;
        Ok((taken?.map_err(io::Error::other)?, one))
    }

    fn adopt_blocking(&self, data: CheckpointData) -> Result<Core, CheckpointError> {
        let CheckpointData { storage, generation, loaded } = data;
        let mut generation = generation.ok_or(CheckpointError::Empty)?;
        // Only openraft's test suite passes another store's checkpoint.
        if !Arc::ptr_eq(&storage.generations, &self.storage.generations) {
            let mut records =
                storage.generations.open(&generation)?.map(|record| record.map_err(io::Error::other));
            generation =
                self.storage.generations.build(generation.position, &generation.extra, &mut records)?;
        }
        let Loaded { core, membership, tables } =
            loaded.map_or_else(|| self.storage.load(&generation), |loaded| Ok(*loaded))?;
        *self.installed.lock() = Some(generation.name.clone());
        *self.base.lock() = Some(tables);
        self.storage.damage.unverified.notify_one();
        self.record_newest(generation, membership);
        self.no_fallback.store(true, Ordering::Relaxed);
        Ok(core)
    }

    /// Returns the index of the newest received checkpoint that was passed to openraft.
    pub(crate) fn offered(&self) -> Option<u64> {
        *self.offered.lock()
    }

    /// Records that a received checkpoint is about to be passed to openraft.
    pub(crate) fn offer(&self, generation: &Generation) {
        let mut offered = self.offered.lock();
        *offered = (*offered).max(Some(generation.position.index));
    }

    /// Removes a received checkpoint unless openraft installed it.
    pub(crate) fn discard_unless_used(&self, generation: &Generation) {
        if self.installed.lock().as_ref() != Some(&generation.name) {
            *self.offered.lock() = None;
            self.remove(generation);
        }
    }

    /// Removes all but the newest [`KEEP`] generations. Returns the position of the oldest, if that many exist.
    pub(crate) async fn prune(self: &Arc<Self>) -> Result<Option<Position>, CheckpointError> {
        self.write(Self::prune_blocking).await
    }

    fn prune_blocking(&self) -> Result<Option<Position>, CheckpointError> {
        self.remove_beyond(KEEP)?;
        self.remove_unused_tables()?;
        let good = usable(&*self.storage.generations)?;
        Ok(good.get(KEEP - 1).map(|oldest| oldest.position))
    }

    /// Verifies the newest generation, then removes all before it. Returns how many were removed.
    pub(crate) async fn remove_older(self: &Arc<Self>) -> Result<usize, CheckpointError> {
        self.write(|this| {
            let Some(newest) = this.newest() else { return Ok(0) };
            this.storage.generations.verify(&newest)?;
            this.verify_own_tables()?;
            this.no_fallback.store(true, Ordering::Relaxed);
            let mut older = usable(&*this.storage.generations)?;
            older.retain(|generation| rank(generation) < rank(&newest));
            older.iter().try_for_each(|old| this.storage.generations.remove(&old.name))?;
            this.remove_unused_tables()?;
            Ok(older.len())
        })
        .await
    }

    /// Lists the generations on disk up to the newest, newest first. It logs nothing, so it can be polled.
    pub(crate) async fn stored(&self) -> Vec<Generation> {
        let (generations, newest) = (self.storage.generations.clone(), self.newest().as_ref().map(rank));
        let listed = blocking(&*self.workers, move || generations.list().unwrap_or_default()).await;
        let mut stored: Vec<_> = listed.unwrap_or_default().into_iter().flatten().collect();
        stored.retain(|generation| Some(rank(generation)) <= newest);
        stored.sort_by_key(|generation| std::cmp::Reverse(rank(generation)));
        stored
    }

    fn remove_beyond(&self, keep: usize) -> Result<usize, CheckpointError> {
        let old: Vec<_> = usable(&*self.storage.generations)?.into_iter().skip(keep).collect();
        old.iter().try_for_each(|old| self.storage.generations.remove(&old.name))?;
        Ok(old.len())
    }

    /// Removes every checkpoint because the state is corrupt, and prevents new ones. At its next start the replica
    /// recovers from the log or from a peer's checkpoint.
    pub(crate) async fn discard_all(self: &Arc<Self>) -> Result<(), CheckpointError> {
        self.stopped.store(true, Ordering::Relaxed);
        self.write(|this| {
            this.storage.tables.remove_all()?;
            let found = this.storage.generations.list()?;
            let name = |found: Result<Generation, BadGeneration>| {
                found.map_or_else(|bad| bad.name, |good| good.name)
            };
            Ok(found.into_iter().map(name).try_for_each(|name| this.storage.generations.remove(&name))?)
        })
        .await
    }

    /// Returns true if damage to one generation would leave no state to recover from.
    pub(crate) fn has_no_fallback(&self) -> bool {
        self.no_fallback.load(Ordering::Relaxed)
    }

    /// Returns the newest checkpoint as an openraft snapshot.
    pub(crate) fn current(&self) -> Option<SnapshotOf<TypeConfig, CheckpointData>> {
        let (generation, membership) = self.newest.lock().clone()?;
        let meta = meta(&generation, membership);
        Some(Snapshot {
            meta,
            snapshot: CheckpointData {
                storage: self.storage.clone(),
                generation: Some(generation),
                loaded: None,
            },
        })
    }

    /// Returns a checkpoint of the empty state. It has no log id, so it is never sent or opened.
    fn empty_snapshot(&self) -> SnapshotOf<TypeConfig, CheckpointData> {
        let snapshot = CheckpointData { storage: self.storage.clone(), generation: None, loaded: None };
        Snapshot { meta: SnapshotMeta::default(), snapshot }
    }

    fn record_newest(&self, generation: Generation, membership: StoredMembership) {
        let mut newest = self.newest.lock();
        if newest.as_ref().is_none_or(|(known, _)| rank(known) < rank(&generation)) {
            *newest = Some((generation, membership));
        }
    }

    fn remove(&self, generation: &Generation) {
        self.has_unused.store(true, Ordering::Relaxed);
        if let Err(error) = self.storage.generations.remove(&generation.name) {
            tracing::warn!(%error, name = generation.name, "failed to remove an unused checkpoint");
        }
    }
}

/// Orders generations by position. Of two at the same position, the one written later ranks higher.
fn rank(generation: &Generation) -> (u64, u64) {
    (generation.position.index, generation.number)
}

/// Lists the generations that can be opened, highest position first.
pub(crate) fn usable(generations: &dyn Generations) -> Result<Vec<Generation>, GenerationError> {
    let mut good = Vec::new();
    for found in generations.list()? {
        match found {
            Ok(generation) => good.push(generation),
            Err(bad) => {
                tracing::warn!(name = bad.name, error = %bad.error, "failed to open a checkpoint; skipping it")
            }
        }
    }
    good.sort_by_key(|generation| std::cmp::Reverse(rank(generation)));
    Ok(good)
}

fn meta(generation: &Generation, last_membership: StoredMembership) -> SnapshotMeta {
    let last = log_id(generation.position.term, generation.position.index);
    SnapshotMeta { last_log_id: Some(last), last_membership }
}

/// openraft's snapshot builder. The checkpoint scheduler builds checkpoints, so this normally returns the newest one.
/// It builds one only if openraft requires that.
pub(crate) struct CheckpointBuilder {
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) build: bool,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = CheckpointData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, CheckpointData>, io::Error> {
        if self.build {
            match self.checkpoints.build().await {
                Ok(_) => {}
                // Only openraft's test suite purges a log before any entry is applied.
                Err(CheckpointError::Empty) => return Ok(self.checkpoints.empty_snapshot()),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        self.checkpoints.current().ok_or_else(|| io::Error::other(CheckpointError::Empty))
    }
}
