//! Writes a peer's full checkpoint to disk, and keeps an interrupted one so that its transfer can resume.

use std::sync::Arc;

use meta_store::generation::Record;
use meta_store::{Generation, GenerationWriter, Position};
use tokio_util::task::AbortOnDropHandle;

use super::{CheckpointData, CheckpointError, Checkpoints, Suspended, meta};
use crate::checkpoint::transfer::{Fingerprint, Progress, RESUME_WINDOW};
use crate::seams::workers::blocking;
use crate::types::SnapshotMeta;

/// A peer's checkpoint that is being written to disk. Dropping it before it is finished removes its files.
pub(crate) struct IncomingCheckpoint {
    checkpoints: Arc<Checkpoints>,
    writer: Box<dyn GenerationWriter>,
    /// Excludes other writers.
    one: tokio::sync::OwnedMutexGuard<()>,
}

/// The part of a peer's checkpoint that an interrupted transfer left. Dropping it removes its files.
pub(super) struct Partial {
    fingerprint: Fingerprint,
    progress: Progress,
    writer: Box<dyn GenerationWriter>,
    _expiry: AbortOnDropHandle<()>,
}

impl IncomingCheckpoint {
    /// Keeps the records written so far for [`RESUME_WINDOW`], or until anything else writes checkpoints.
    pub(crate) fn suspend(self, fingerprint: Fingerprint, progress: Progress) {
        let checkpoints = Arc::downgrade(&self.checkpoints);
        let _expiry = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(RESUME_WINDOW).await;
            if let Some(checkpoints) = checkpoints.upgrade() {
                // Every write removes the partial checkpoint first.
                let _ = checkpoints.write(|_| Ok(())).await;
            }
        }));
        *self.checkpoints.partial.lock() =
            Some(Partial { fingerprint, progress, writer: self.writer, _expiry });
    }

    /// Writes the next records.
    pub(crate) async fn push(self, records: Vec<Record>) -> Result<Self, CheckpointError> {
        let Self { checkpoints, mut writer, one } = self;
        let workers = checkpoints.workers.clone();
        let work = move || {
            for record in records {
                checkpoints.check_running()?;
                writer.push(record)?;
            }
            Ok(Self { checkpoints, writer, one })
        };
        blocking(&*workers, work).await.map_err(CheckpointError::Thread)?
    }

    /// Verifies and decodes the complete checkpoint.
    pub(crate) async fn finish(self) -> Result<(CheckpointData, SnapshotMeta), CheckpointError> {
        let Self { checkpoints, writer, one } = self;
        let workers = checkpoints.workers.clone();
        let work = move || {
            let received = checkpoints.received(writer.finish()?);
            drop(one);
            received
        };
        blocking(&*workers, work).await.map_err(CheckpointError::Thread)?
    }
}

impl Checkpoints {
    /// Begins to write a peer's checkpoint, or continues the partial one if it has this fingerprint.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        position: Position,
        extra: Vec<u8>,
        fingerprint: Option<Fingerprint>,
    ) -> Result<(IncomingCheckpoint, Progress), CheckpointError> {
        let one = self.writing.clone().lock_owned().await;
        let resumed = self.partial.lock().take_if(|partial| Some(partial.fingerprint) == fingerprint);
        if let Some(Partial { writer, progress, .. }) = resumed {
            return Ok((IncomingCheckpoint { checkpoints: self.clone(), writer, one }, progress));
        }
        let checkpoints = self.clone();
        let begin = move || {
            checkpoints.remove_partial();
            let writer = checkpoints.storage.generations.begin(position, &extra)?;
            Ok((IncomingCheckpoint { checkpoints, writer, one }, Progress::default()))
        };
        blocking(&*self.workers, begin).await.map_err(CheckpointError::Thread)?
    }

    /// Returns the fingerprint and progress of the interrupted transfer, if there is one.
    pub(crate) fn partial(&self) -> Option<(Fingerprint, Progress)> {
        let full = self.partial.lock().as_ref().map(|partial| (partial.fingerprint, partial.progress));
        self.suspended.lock().as_ref().map(Suspended::progress).or(full)
    }

    pub(super) fn remove_partial(&self) {
        let partial = self.partial.lock().take();
        drop(partial);
    }

    /// Decodes a received generation, and removes it if that fails.
    pub(super) fn received(
        &self,
        generation: Generation,
    ) -> Result<(CheckpointData, SnapshotMeta), CheckpointError> {
        match self.storage.load(&generation) {
            Ok(loaded) => {
                let (meta, storage) = (meta(&generation, loaded.membership.clone()), self.storage.clone());
                Ok((
                    CheckpointData { storage, generation: Some(generation), loaded: Some(Box::new(loaded)) },
                    meta,
                ))
            }
            Err(error) => {
                self.remove(&generation);
                Err(error)
            }
        }
    }
}
