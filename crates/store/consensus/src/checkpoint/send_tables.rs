//! Plans and writes the steps of a transfer: the state's records, and then of each table only the records that the receiver lacks.

use std::io;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use raft_storage::Generation;
use raft_storage::table::{Kind, Table};
use tokio::io::AsyncWrite;
use tokio::sync::mpsc;

use super::storage::{Storage, selections};
use super::transfer::{
    Failure, LISTED_BYTES, SenderMessage, invalid, put_record, with_keep_alives, write_frame,
};
use crate::seams::workers::{Workers, blocking};

/// Minimum and maximum size of a frame's tail, unless one record is larger. A transfer resumes at a frame boundary.
const MIN_BLOCK_BYTES: u64 = 512;
const MAX_BLOCK_BYTES: u64 = 256 * 1024;
/// Within those bounds, a checkpoint is split into this many frames.
const BLOCKS: u64 = 32;

/// A part of a transfer. A resumed transfer skips the steps that are complete.
enum Step {
    /// Encoded records of the state.
    State(Bytes),
    /// Live records of a table, by their indexes.
    Records(Arc<Table>, Vec<usize>),
}

/// The steps that send one checkpoint. They are the same whenever it is opened, and they keep its tables on disk.
pub(super) struct Plan {
    storage: Storage,
    steps: Vec<Step>,
    block_bytes: u64,
}

impl Plan {
    /// Blocks.
    pub(super) fn of(storage: &Storage, generation: &Generation) -> io::Result<Self> {
        let records =
            storage.generations.open(generation).and_then(Iterator::collect).map_err(io::Error::other)?;
        let (state, sets) = storage.open_root(records).map_err(io::Error::other)?;
        let bytes = generation.bytes + selections(&sets).map(|selection| selection.live_bytes()).sum::<u64>();
        let block_bytes = (bytes / BLOCKS).clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES);
        let (mut steps, mut block) = (Vec::new(), BytesMut::new());
        for (number, record) in state.iter().enumerate() {
            put_record(&mut block, record);
            if block.len() as u64 >= block_bytes || number + 1 == state.len() {
                steps.push(Step::State(block.split().freeze()));
            }
        }
        for selection in selections(&sets) {
            let live: Vec<_> = selection.live().collect();
            let lists = live.chunks(block_bytes as usize / LISTED_BYTES);
            steps.extend(lists.map(|list| Step::Records(selection.table().clone(), list.to_vec())));
        }
        Ok(Self { storage: storage.clone(), steps, block_bytes })
    }

    /// Writes the steps after the first `skip`, and the end. `wants` yields the receiver's response to each list.
    pub(super) async fn write<W: AsyncWrite + Unpin>(
        &self,
        to: &mut W,
        workers: &dyn Workers,
        skip: u64,
        mut wants: mpsc::Receiver<Bytes>,
    ) -> Result<(), Failure> {
        for step in self.steps.iter().skip(skip as usize) {
            match step {
                Step::State(block) => write_frame(to, &SenderMessage::Records, vec![block.clone()]).await?,
                Step::Records(table, indexes) => {
                    let message = SenderMessage::List { are_values: table.name().kind == Kind::Values };
                    write_frame(to, &message, vec![list(table, indexes)]).await?;
                    let bits = with_keep_alives(to, &SenderMessage::Working, wants.recv()).await;
                    let bits = bits.filter(|bits| bits.len() == indexes.len().div_ceil(8));
                    let bits =
                        bits.ok_or_else(|| invalid("the receiver's response does not match the list"))?;
                    let wanted =
                        indexes.iter().enumerate().filter(|(bit, _)| bits[bit / 8] & 1 << (bit % 8) != 0);
                    self.write_payloads(to, workers, table, wanted.map(|(_, index)| *index).collect())
                        .await?;
                }
            }
        }
        Ok(write_frame(to, &SenderMessage::End { steps: self.steps.len() as u64 }, Vec::new()).await?)
    }

    async fn write_payloads<W: AsyncWrite + Unpin>(
        &self,
        to: &mut W,
        workers: &dyn Workers,
        table: &Arc<Table>,
        wanted: Vec<usize>,
    ) -> Result<(), Failure> {
        let mut wanted = wanted.into_iter().peekable();
        while wanted.peek().is_some() {
            let (indexes, table) = (table.take_indexes(&mut wanted, self.block_bytes), table.clone());
            let read = blocking(workers, move || table.read(&indexes).map(|payloads| payloads.concat()));
            let block = with_keep_alives(to, &SenderMessage::Working, read).await?.map_err(|error| {
                self.storage.damage.report(&error);
                Failure::Final(io::Error::other(error))
            })?;
            write_frame(to, &SenderMessage::Payloads, vec![block.into()]).await?;
        }
        Ok(())
    }
}

fn list(table: &Table, indexes: &[usize]) -> Bytes {
    let mut list = BytesMut::with_capacity(indexes.len() * LISTED_BYTES);
    for &index in indexes {
        let (revision, number) = table.ids()[index];
        list.put_i64_le(revision);
        list.put_u64_le(number);
        list.put_u32_le(table.payload_len(index));
    }
    list.freeze()
}
