//! Builds, receives and prunes checkpoints. A checkpoint is the state at one log position, stored as a write-once
//! generation.
//!
//! A generation is built from a frozen state without holding a lock, and is verified before openraft sees it. One
//! from a peer is stored, verified and decoded first, so installing it is only a swap. A failure changes nothing:
//! a full disk can stop checkpoints, but not the replica.
//!
//! The newest generation is the one with the highest position, not the one written last. A peer's checkpoint that
//! openraft did not need is removed.

mod incoming;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meta_core::Core;
use meta_store::generation::{BadGeneration, Record, until_error};
use meta_store::{Generation, GenerationError, Generations, Position};
use meta_types::codec;
use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use self::incoming::IncomingCheckpoint;
use self::incoming::Partial;
use crate::seams::workers::{LowPriority, Workers, blocking};
use crate::state::State;
use crate::types::member_record::Record as Members;
use crate::types::{SnapshotMeta, StoredMembership, TypeConfig, log_id, term_of};

/// Bytes of records read from a frozen state at a time.
const STEP_BYTES: usize = 256 * 1024;
/// Number of generations kept on disk.
pub(crate) const KEEP: usize = 2;

/// The reason why a checkpoint could not be built or loaded.
#[derive(Debug, Error)]
pub(crate) enum CheckpointError {
    /// No entry has been applied yet.
    #[error("no state to checkpoint: no entry has been applied")]
    Empty,
    /// Reading the state revealed that it is corrupt in memory.
    #[error("the state does not match its hash, which indicates faulty memory or a bug")]
    CorruptState,
    /// The disk cannot hold another checkpoint.
    #[error("a checkpoint needs about {needed} bytes, but only {available} can be freed on the disk")]
    NoSpace {
        /// Estimated size of the checkpoint.
        needed: u64,
        /// Free space, including what the replica could release.
        available: u64,
    },
    /// The thread that writes checkpoints panicked or failed to start.
    #[error("checkpoint thread failed: {0}")]
    Thread(#[source] io::Error),
    /// Reading or writing the checkpoint's files failed.
    #[error(transparent)]
    Generation(#[from] GenerationError),
    /// The files are readable, but their content is invalid.
    #[error("invalid checkpoint at {position:?}: {reason}")]
    Content {
        /// The checkpoint's log position.
        position: Position,
        /// The defect that was found.
        reason: String,
    },
}

/// The metadata that a generation stores with its records. It has the version of the membership's record.
#[derive(Debug, Serialize, Deserialize)]
struct Extra<M> {
    /// Term and index of the entry the membership comes from.
    membership_at: Option<(u64, u64)>,
    membership: M,
}

/// Encodes a membership for a generation or a transfer.
pub(crate) fn encode_extra(membership: &StoredMembership) -> Vec<u8> {
    let membership_at = membership.log_id().as_ref().map(|id| (term_of(id), id.index));
    let encoded = match Members::from(membership.membership()) {
        Members::V1(membership) => codec::encode(1, &Extra { membership_at, membership }),
        Members::V2(membership) => codec::encode(2, &Extra { membership_at, membership }),
    };
    encoded.expect("a membership is far below the codec's limit")
}

/// Decodes the output of [`encode_extra`], in either version.
pub(crate) fn decode_extra(bytes: &[u8]) -> Result<StoredMembership, codec::CodecError> {
    let (at, record) = match codec::decode(1, bytes) {
        Ok(Extra { membership_at, membership }) => (membership_at, Members::V1(membership)),
        Err(codec::CodecError::Version { .. }) => {
            let Extra { membership_at, membership } = codec::decode(2, bytes)?;
            (membership_at, Members::V2(membership))
        }
        Err(error) => return Err(error),
    };
    Ok(StoredMembership::new(at.map(|(term, index)| log_id(term, index)), record.try_into()?))
}

/// A handle to a generation, which openraft treats as opaque snapshot data.
pub struct CheckpointData {
    pub(crate) source: Arc<dyn Generations>,
    /// `None` for the empty state.
    pub(crate) generation: Option<Generation>,
    /// The generation's content, if it is already decoded.
    core: Option<Core>,
}

impl CheckpointData {
    /// Returns the generation, and its content if it is already decoded.
    pub(crate) fn into_parts(self) -> (Option<Generation>, Option<Core>) {
        (self.generation, self.core)
    }
}

/// The checkpoints of this replica.
pub(crate) struct Checkpoints {
    pub(crate) workers: Arc<dyn Workers>,
    generations: Arc<dyn Generations>,
    state: Arc<State>,
    newest: Mutex<Option<(Generation, StoredMembership)>>,
    /// Held by each writer, so that only one checkpoint is built or received at a time.
    writing: Arc<tokio::sync::Mutex<()>>,
    /// The thread that builds this replica's own checkpoints.
    writer: LowPriority,
    /// Set while there is only one usable generation and no log before it.
    no_fallback: AtomicBool,
    /// Set when the replica stops. It aborts all writes.
    stopped: AtomicBool,
    /// Index of the newest received checkpoint that was passed to openraft.
    offered: Mutex<Option<u64>>,
    /// Name of the last received checkpoint that openraft installed.
    installed: Mutex<Option<String>>,
    /// The remainder of an interrupted transfer. Changed only under `writing`.
    partial: Mutex<Option<Partial>>,
    /// Followers must stop reading the log up to this index: its purge was postponed for a whole checkpoint interval.
    pub(crate) purge_overdue: AtomicU64,
}

impl Checkpoints {
    pub(crate) fn new(
        workers: Arc<dyn Workers>,
        generations: Arc<dyn Generations>,
        state: Arc<State>,
        newest: Option<(Generation, StoredMembership)>,
    ) -> Self {
        let no_fallback = newest.is_some() && usable(&*generations).is_ok_and(|good| good.len() < KEEP);
        Self {
            writer: LowPriority::new(workers.clone(), "checkpoint"),
            workers,
            generations,
            state,
            newest: Mutex::new(newest),
            writing: Arc::default(),
            no_fallback: AtomicBool::new(no_fallback),
            stopped: AtomicBool::new(false),
            offered: Mutex::default(),
            installed: Mutex::new(None),
            partial: Mutex::new(None),
            purge_overdue: AtomicU64::new(0),
        }
    }

    /// Returns the newest generation that was built, loaded or installed.
    pub(crate) fn newest(&self) -> Option<Generation> {
        self.newest.lock().as_ref().map(|(generation, _)| generation.clone())
    }

    /// Writes a checkpoint of the current state.
    pub(crate) async fn build(self: &Arc<Self>) -> Result<Generation, CheckpointError> {
        self.write(Self::build_blocking).await
    }

    /// Runs `work` on the low-priority thread while holding `writing`. The work continues if the caller is cancelled,
    /// and [`Checkpoints::stop`] waits for it.
    async fn write<T, F>(self: &Arc<Self>, work: F) -> Result<T, CheckpointError>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, CheckpointError> + Send + 'static,
    {
        let one = self.writing.clone().lock_owned().await;
        let this = self.clone();
        let written = self.writer.run(move || {
            this.remove_partial();
            let written = work(&this);
            drop(one);
            written
        });
        written.await.map_err(CheckpointError::Thread)?
    }

    fn build_blocking(&self) -> Result<Generation, CheckpointError> {
        let (mut frozen, membership, installs) = {
            let core = self.state.core.read();
            (core.freeze(), self.state.membership.lock().clone(), self.state.installs())
        };
        #[cfg(feature = "positive-controls")]
        if meta_types::controls::active(meta_types::controls::Control::IndexApartFromData)
            && let Some(recorded) = *self.state.recorded.lock()
            && Some(recorded) > frozen.applied()
        {
            frozen.pretend_at(recorded);
        }
        let at = frozen.applied().ok_or(CheckpointError::Empty)?;
        let position = Position { term: at.term, index: at.index };
        let mut step = Vec::new().into_iter();
        let mut records = std::iter::from_fn(|| {
            step.next().or_else(|| {
                step = frozen.step(STEP_BYTES).into_iter();
                step.next()
            })
        })
        .map(|record| self.unless_stopped(record));
        let generation = self.generations.build(position, &encode_extra(&membership), &mut records)?;
        drop(records);
        if frozen.is_sound() == Some(false) {
            self.remove(&generation);
            return Err(CheckpointError::CorruptState);
        }
        if self.state.installs() == installs {
            self.record_newest(generation.clone(), membership);
            self.no_fallback.store(false, Ordering::Relaxed);
        }
        Ok(generation)
    }

    /// Returns the newest usable generation on disk that satisfies `wanted`.
    pub(crate) async fn find<F>(&self, wanted: F) -> Option<CheckpointData>
    where
        F: FnMut(&Generation) -> bool + Send + 'static,
    {
        let source = self.generations.clone();
        let find = move || {
            let generation = usable(&*source).ok()?.into_iter().find(wanted)?;
            Some(CheckpointData { source, generation: Some(generation), core: None })
        };
        blocking(&*self.workers, find).await.ok()?
    }

    /// Aborts the current write and waits for it to end, so that the directory can be unlocked.
    pub(crate) async fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        let _one = self.writing.lock().await;
        self.remove_partial();
    }

    fn unless_stopped(&self, record: Record) -> io::Result<Record> {
        if self.stopped.load(Ordering::Relaxed) {
            Err(io::Error::other("this replica is stopping"))
        } else {
            Ok(record)
        }
    }

    /// Makes a checkpoint that openraft is installing the newest one, and returns its decoded content.
    pub(crate) async fn adopt(self: &Arc<Self>, data: CheckpointData) -> io::Result<Core> {
        let this = self.clone();
        let taken = blocking(&*self.workers, move || this.adopt_blocking(data)).await;
        taken?.map_err(io::Error::other)
    }

    fn adopt_blocking(&self, data: CheckpointData) -> Result<Core, CheckpointError> {
        let CheckpointData { source, generation, core } = data;
        let mut generation = generation.ok_or(CheckpointError::Empty)?;
        if !Arc::ptr_eq(&source, &self.generations) {
            let mut records = source.open(&generation)?.map(|record| record.map_err(io::Error::other));
            generation = self.generations.build(generation.position, &generation.extra, &mut records)?;
        }
        let membership = decode_extra(&generation.extra).map_err(|e| content(&generation, e))?;
        let core = match core {
            Some(core) => core,
            None => load(&*self.generations, &generation)?.0,
        };
        *self.installed.lock() = Some(generation.name.clone());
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
        let good = usable(&*self.generations)?;
        Ok(good.get(KEEP - 1).map(|oldest| oldest.position))
    }

    /// Verifies the newest generation, then removes all before it. Returns how many were removed.
    pub(crate) async fn remove_older(self: &Arc<Self>) -> Result<usize, CheckpointError> {
        self.write(|this| {
            let Some(newest) = this.newest() else { return Ok(0) };
            this.generations.verify(&newest)?;
            this.no_fallback.store(true, Ordering::Relaxed);
            let mut older = usable(&*this.generations)?;
            older.retain(|generation| rank(generation) < rank(&newest));
            older.iter().try_for_each(|old| this.generations.remove(&old.name))?;
            Ok(older.len())
        })
        .await
    }

    /// Lists the generations on disk up to the newest, newest first. It logs nothing, so it can be polled.
    pub(crate) async fn stored(&self) -> Vec<Generation> {
        let (generations, newest) = (self.generations.clone(), self.newest().as_ref().map(rank));
        let listed = blocking(&*self.workers, move || generations.list().unwrap_or_default()).await;
        let mut stored: Vec<_> = listed.unwrap_or_default().into_iter().flatten().collect();
        stored.retain(|generation| Some(rank(generation)) <= newest);
        stored.sort_by_key(|generation| std::cmp::Reverse(rank(generation)));
        stored
    }

    fn remove_beyond(&self, keep: usize) -> Result<usize, CheckpointError> {
        let old: Vec<_> = usable(&*self.generations)?.into_iter().skip(keep).collect();
        old.iter().try_for_each(|old| self.generations.remove(&old.name))?;
        Ok(old.len())
    }

    /// Removes every checkpoint because the state is corrupt, and prevents new ones. At its next start the replica
    /// recovers from the log or from a peer's checkpoint.
    pub(crate) async fn discard_all(self: &Arc<Self>) -> Result<(), CheckpointError> {
        self.stopped.store(true, Ordering::Relaxed);
        self.write(|this| {
            let found = this.generations.list()?;
            let name = |found: Result<Generation, BadGeneration>| {
                found.map_or_else(|bad| bad.name, |good| good.name)
            };
            Ok(found.into_iter().map(name).try_for_each(|name| this.generations.remove(&name))?)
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
                source: self.generations.clone(),
                generation: Some(generation),
                core: None,
            },
        })
    }

    /// Returns a checkpoint of the empty state. It has no log id, so it is never sent or opened.
    fn empty_snapshot(&self) -> SnapshotOf<TypeConfig, CheckpointData> {
        let snapshot = CheckpointData { source: self.generations.clone(), generation: None, core: None };
        Snapshot { meta: SnapshotMeta::default(), snapshot }
    }

    fn record_newest(&self, generation: Generation, membership: StoredMembership) {
        let mut newest = self.newest.lock();
        if newest.as_ref().is_none_or(|(known, _)| rank(known) < rank(&generation)) {
            *newest = Some((generation, membership));
        }
    }

    fn remove(&self, generation: &Generation) {
        if let Err(error) = self.generations.remove(&generation.name) {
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

/// Decodes and verifies a whole generation.
pub(crate) fn load(
    generations: &dyn Generations,
    generation: &Generation,
) -> Result<(Core, StoredMembership), CheckpointError> {
    let membership = decode_extra(&generation.extra).map_err(|e| content(generation, e))?;
    let mut broken = None;
    let core = Core::import(until_error(generations.open(generation)?, &mut broken));
    if let Some(error) = broken {
        return Err(error.into());
    }
    let core = core.map_err(|e| content(generation, e))?;
    let at = core.applied().map(|at| Position { term: at.term, index: at.index });
    if at != Some(generation.position) {
        return Err(content(generation, format!("it contains the state at {at:?}")));
    }
    Ok((core, membership))
}

fn content(generation: &Generation, reason: impl ToString) -> CheckpointError {
    CheckpointError::Content { position: generation.position, reason: reason.to_string() }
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
