//! Assembles a peer's checkpoint from the tables on this disk and the records that the peer sends.
//!
//! Any table can contribute, also one of a damaged checkpoint or of an interrupted transfer. So nothing that was
//! received is sent again, even if the next transfer is of another checkpoint or from another peer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use raft_storage::generation::Record;
use raft_storage::table::{Kind, RecordId, Selection, TableError, TableSet, TableWriter};
use raft_storage::{Generation, Position};
use tokio_util::task::AbortOnDropHandle;

use super::{CheckpointData, CheckpointError, Checkpoints, meta};
use crate::checkpoint::storage::Storage;
use crate::checkpoint::transfer::{Fingerprint, LISTED_BYTES, Progress, RESUME_WINDOW};
use crate::types::SnapshotMeta;

/// Received records are written and synced once they reach this size.
const FLUSH_BYTES: usize = 4 << 20;

/// The records of one kind that the checkpoint has so far.
struct Collected {
    /// Every table that can contribute, newest first.
    tables: Vec<Selection>,
    writer: TableWriter,
}

/// A peer's checkpoint that is being received.
pub(crate) struct Assembly {
    fingerprint: Fingerprint,
    position: Position,
    pub(crate) progress: Progress,
    state: Vec<Record>,
    collected: [Collected; 2],
    /// The records that were asked for and have not arrived, with their lengths.
    wanted: VecDeque<(Kind, RecordId, usize)>,
    unflushed: usize,
}

/// An assembly whose transfer was interrupted.
pub(super) struct Suspended {
    assembly: Assembly,
    _expiry: AbortOnDropHandle<()>,
}

impl Assembly {
    fn new(storage: &Storage, fingerprint: Fingerprint, position: Position) -> Self {
        let collected = Kind::ALL.map(|kind| Collected {
            tables: storage.tables.reusable(kind).into_iter().map(Selection::none).collect(),
            writer: storage.writer(kind),
        });
        let (progress, state, wanted) = Default::default();
        Self { fingerprint, position, progress, state, collected, wanted, unflushed: 0 }
    }

    fn invalid(&self, reason: &str) -> CheckpointError {
        CheckpointError::Content { position: self.position, reason: reason.to_owned() }
    }

    fn begin_step(&mut self, bytes: usize) -> Result<(), CheckpointError> {
        self.progress.bytes += bytes as u64;
        if self.wanted.is_empty() { Ok(()) } else { Err(self.invalid("the sender skipped records")) }
    }

    /// Adds a block of the state's records, which come before all tables.
    pub(crate) fn add_state(&mut self, records: Vec<Record>, bytes: usize) -> Result<(), CheckpointError> {
        self.begin_step(bytes)?;
        if self.progress.bytes > self.fingerprint.stream_bytes() {
            return Err(self.invalid("it is larger than its sender announced"));
        }
        self.state.extend(records);
        self.progress.steps += 1;
        Ok(())
    }

    /// Selects the listed records that are on this disk. Returns a bit for each record, set if it has to be sent.
    pub(crate) fn select(&mut self, kind: Kind, list: &[u8]) -> Result<Bytes, CheckpointError> {
        self.begin_step(0)?;
        let decode = |mut entry: &[u8]| ((entry.get_i64_le(), entry.get_u64_le()), entry.get_u32_le());
        let listed: Vec<(RecordId, u32)> =
            list.as_chunks::<LISTED_BYTES>().0.iter().map(|entry| decode(entry)).collect();
        let (first, last) = (listed.first().map(|(id, _)| id), listed.last().map(|(id, _)| id));
        let overlaps = |selection: &&mut Selection| {
            let ids = selection.table().ids();
            ids.first() <= last && ids.last() >= first
        };
        let mut candidates: Vec<_> =
            self.collected[kind as usize].tables.iter_mut().filter(overlaps).collect();
        let mut bits = vec![0; listed.len().div_ceil(8)];
        for (bit, &(id, len)) in listed.iter().enumerate() {
            // The lengths differ if only one of the replicas keeps the version's value separately.
            let found = candidates.iter_mut().find_map(|selection| {
                let index = selection
                    .table()
                    .find(id)
                    .filter(|index| selection.table().payload_len(*index) == len)?;
                Some((selection, index))
            });
            if let Some((selection, index)) = found {
                selection.set(index, true);
            } else {
                bits[bit / 8] |= 1 << (bit % 8);
                self.wanted.push_back((kind, id, len as usize));
            }
        }
        self.progress.steps += u64::from(self.wanted.is_empty());
        Ok(bits.into())
    }

    /// Writes the next wanted records. Blocks.
    pub(crate) fn add_payloads(&mut self, mut block: &[u8]) -> Result<(), CheckpointError> {
        self.progress.bytes += block.len() as u64;
        self.unflushed += block.len();
        while !block.is_empty() {
            let next = self.wanted.pop_front().filter(|(.., len)| *len <= block.len());
            let (kind, id, len) =
                next.ok_or_else(|| self.invalid("the sender's records do not match its list"))?;
            self.collected[kind as usize].writer.push(id, &block[..len])?;
            block = &block[len..];
            self.progress.steps += u64::from(self.wanted.is_empty());
        }
        if self.unflushed >= FLUSH_BYTES {
            self.unflushed = 0;
            self.collected.iter_mut().try_for_each(|collected| collected.writer.flush())?;
        }
        Ok(())
    }

    /// Finishes the tables that are being written, so that they can contribute.
    fn finish_tables(&mut self) -> Result<(), TableError> {
        for Collected { tables, writer } in &mut self.collected {
            tables.splice(..0, writer.finish()?.into_iter().map(Selection::all));
        }
        Ok(())
    }
}

impl Checkpoints {
    /// Begins to assemble a peer's checkpoint, or continues the suspended one if it has this fingerprint.
    pub(crate) async fn assemble(
        self: &Arc<Self>,
        position: Position,
        fingerprint: Fingerprint,
    ) -> Result<Assembly, CheckpointError> {
        self.write(move |this| {
            // Held until the new assembly has taken its tables.
            let suspended = this.suspended.lock().take().map(|suspended| suspended.assembly);
            match suspended {
                Some(assembly) if assembly.fingerprint == fingerprint => Ok(assembly),
                _ => Ok(Assembly::new(&this.storage, fingerprint, position)),
            }
        })
        .await
    }

    /// Runs a step of an assembly that may block.
    pub(crate) async fn advance_assembly<T: Send + 'static>(
        self: &Arc<Self>,
        mut assembly: Assembly,
        step: impl FnOnce(&mut Assembly) -> Result<T, CheckpointError> + Send + 'static,
    ) -> Result<(Assembly, T), CheckpointError> {
        self.write(move |this| {
            // An assembly that fails leaves its tables behind.
            this.has_unused.store(true, Ordering::Relaxed);
            this.check_running().and_then(|()| step(&mut assembly)).map(|done| (assembly, done))
        })
        .await
    }

    /// Keeps an assembly for [`RESUME_WINDOW`]. Its incomplete step will be repeated.
    pub(crate) async fn suspend_assembly(
        self: &Arc<Self>,
        assembly: Assembly,
    ) -> Result<(), CheckpointError> {
        let (mut assembly, ()) =
            self.advance_assembly(assembly, |assembly| Ok(assembly.finish_tables()?)).await?;
        assembly.wanted.clear();
        let checkpoints = Arc::downgrade(self);
        let _expiry = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(RESUME_WINDOW).await;
            if let Some(checkpoints) = checkpoints.upgrade() {
                checkpoints.has_unused.store(true, Ordering::Relaxed);
                checkpoints.suspended.lock().take();
            }
        }));
        *self.suspended.lock() = Some(Suspended { assembly, _expiry });
        Ok(())
    }

    /// Returns the fingerprint and progress of the interrupted transfer, if there is one.
    pub(crate) fn partial(&self) -> Option<(Fingerprint, Progress)> {
        self.suspended
            .lock()
            .as_ref()
            .map(|Suspended { assembly, .. }| (assembly.fingerprint, assembly.progress))
    }

    /// Writes the generation of an assembly that has all `steps`, and loads it.
    pub(crate) async fn finish_assembly(
        self: &Arc<Self>,
        mut assembly: Assembly,
        steps: u64,
        extra: Vec<u8>,
    ) -> Result<(CheckpointData, SnapshotMeta), CheckpointError> {
        self.write(move |this| {
            this.has_unused.store(true, Ordering::Relaxed);
            this.check_running()?;
            if assembly.progress.steps != steps {
                return Err(assembly.invalid("it is incomplete"));
            }
            assembly.finish_tables()?;
            let sets = assembly.collected.map(|collected| TableSet::from_iter(collected.tables));
            this.received(this.storage.write_root(
                assembly.position,
                &extra,
                assembly.state.into_iter(),
                &sets,
            )?)
        })
        .await
    }

    /// Decodes a received generation, and removes it if that fails.
    fn received(&self, generation: Generation) -> Result<(CheckpointData, SnapshotMeta), CheckpointError> {
        let loaded = self.storage.load(&generation).inspect_err(|_| self.remove(&generation))?;
        let (meta, storage) = (meta(&generation, loaded.membership.clone()), self.storage.clone());
        Ok((CheckpointData { storage, generation: Some(generation), loaded: Some(Box::new(loaded)) }, meta))
    }
}
