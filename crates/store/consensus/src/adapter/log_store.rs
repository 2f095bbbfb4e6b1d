//! Implements openraft's log storage on the write-ahead log.
//!
//! ```text
//!  RaftCore: append, vote, truncate, purge     flusher, a dedicated thread
//!  into the log's memory, in order   ------>   sync (one fdatasync for everything queued), then the
//!            |                                 callbacks that it covered, in order
//!            `--> readable at once: replication and apply never wait for the disk
//! ```
//!
//! Votes and entries reach the disk in call order; openraft's safety depends on that. Saving a vote returns once
//! its term and candidate are durable. The committed position has no sync of its own and becomes durable with the next
//! one. A stale position only means that the tail is applied again once a leader confirms it. A failed sync is fatal:
//! openraft gets the error and stops.
//!
//! An append never waits, because RaftCore also handles the heartbeats. The leader's handler and the peer server bound
//! the queue by [`QUEUE_BYTES`] before they pass entries to openraft.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use kv_types::controls::{Control, active};
use kv_types::seams::Clock;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use raft_storage::{DirectoryLock, LogEntry, Position, Wal, WalError};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::flush_times::FlushTimes;
use crate::seams::workers::{Workers, blocking};
use crate::state::election_hold::ElectionHold;
use crate::types::payload::{decode_entry, encode_entry};
use crate::types::{Entry, EntryPayload, LogId, Proposal, TypeConfig, Vote, log_id, term_of};

/// Limit on the bytes queued for the disk. It bounds the delay of an acknowledgement that is queued behind them.
pub(crate) const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of entries read for one append to a peer, or in one step of a longer read.
const READ_BYTES: usize = 1024 * 1024;

/// A request to the flusher. It completes once everything queued before it is durable.
enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Sync(oneshot::Sender<Result<(), WalError>>),
    /// Zero-fills the segment if nothing else is queued. The result is true if more remains to be filled.
    Prewrite(oneshot::Sender<Result<bool, WalError>>),
    /// Stops the flusher after a final sync.
    Stop,
}

/// The log, shared by openraft's tasks.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: Arc<Wal>,
    waiters: mpsc::UnboundedSender<Waiter>,
    flushed: Arc<Notify>,
    grown: Arc<Notify>,
    workers: Arc<dyn Workers>,
    hold: Arc<ElectionHold>,
}

/// Stops the flusher, which keeps the directory locked until its last sync even if this handle is dropped.
pub(crate) struct Flusher {
    waiters: mpsc::UnboundedSender<Waiter>,
    ended: oneshot::Receiver<()>,
}

/// The dependencies of the log store and its flusher.
pub(crate) struct LogParts {
    pub(crate) wal: Arc<Wal>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) times: Arc<FlushTimes>,
    pub(crate) hold: Arc<ElectionHold>,
    /// The directory's lock, if there is a directory.
    pub(crate) _lock: Option<Arc<DirectoryLock>>,
}

impl LogStore {
    /// Wraps an open log and starts its flusher.
    pub(crate) fn new(parts: LogParts) -> io::Result<(Self, Flusher)> {
        let (waiters, queue) = mpsc::unbounded_channel();
        let flushed = Arc::new(Notify::new());
        let store = Self {
            wal: parts.wal.clone(),
            waiters: waiters.clone(),
            flushed: flushed.clone(),
            grown: Arc::default(),
            workers: parts.workers.clone(),
            hold: parts.hold.clone(),
        };
        let workers = parts.workers.clone();
        let (end, ended) = oneshot::channel();
        let flush = FlushLoop { parts, queue, flushed, _end: end };
        workers.dedicated("log-flusher", Box::pin(flush.run()))?;
        Ok((store, Flusher { waiters, ended }))
    }

    /// Returns the signal that is notified after each append.
    pub(crate) fn grown(&self) -> Arc<Notify> {
        self.grown.clone()
    }

    /// Writes zeros ahead of the records unless a sync is waiting. Returns true if more remain to be written.
    pub(crate) async fn prewrite(&self) -> io::Result<bool> {
        let (tx, done) = oneshot::channel();
        self.send_to_flusher(Waiter::Prewrite(tx))?;
        done.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Returns once everything written before this call is durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        let (tx, durable) = oneshot::channel();
        self.send_to_flusher(Waiter::Sync(tx))?;
        durable.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Reads `range` in steps, so that few batches are in memory at a time.
    async fn read_without_batches(&self, mut range: std::ops::Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        loop {
            let step = self.read(&range, READ_BYTES)?;
            range.start = step.last().map_or(range.end, |last| last.log_id.index + 1);
            entries.extend(step.into_iter().map(without_batch));
            if range.is_empty() {
                return Ok(entries);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Restores the batches of consecutive entries. Those of the replay at startup are complete already.
    pub(crate) fn load(&self, entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        if !entries.iter().any(is_placeholder) {
            return Ok(entries);
        }
        let first = entries[0].log_id.index;
        let range = first..first + entries.len() as u64;
        let loaded = self.read(&range, usize::MAX)?;
        if !loaded.iter().map(|entry| entry.log_id).eq(entries.iter().map(|entry| entry.log_id)) {
            return Err(io::Error::other(format!(
                "failed to apply entries {range:?}: the log no longer has them"
            )));
        }
        Ok(loaded)
    }

    /// Makes a vote durable in the log and in the watermark. The two syncs overlap, because an election waits for those
    /// of the candidate and then for those of a voter.
    async fn sync_vote(&self, vote: raft_storage::Vote) -> io::Result<()> {
        let wal = self.wal.clone();
        let marked = blocking(&*self.workers, move || wal.mark_vote(vote));
        let (synced, marked) = tokio::join!(self.sync(), marked);
        synced.and(marked?.map_err(io::Error::other))
    }

    /// Waits until the queue has capacity for more entries.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.wal.queued_bytes() >= QUEUE_BYTES {
            let flushed = self.flushed.notified();
            if self.wal.queued_bytes() < QUEUE_BYTES {
                return;
            }
            // A stopped flusher never drains the queue, but then the next append fails.
            if tokio::time::timeout(Duration::from_millis(100), flushed).await.is_err()
                && self.waiters.is_closed()
            {
                return;
            }
        }
    }

    fn send_to_flusher(&self, waiter: Waiter) -> io::Result<()> {
        self.waiters.send(waiter).map_err(|_| io::Error::other("the log's flusher has stopped"))
    }

    /// Reads the entries of `range` that the log still has. Truncation and purging run concurrently with readers, so
    /// entries that disappear are omitted: openraft would treat an error as a fatal storage failure.
    fn read(&self, range: &impl RangeBounds<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        loop {
            let available = self.clamp_to_log(range);
            if available.is_empty() {
                return Ok(Vec::new());
            }
            let entries = match self.wal.read_limited(available, max_bytes) {
                Err(WalError::NoSuchEntry { .. }) => continue,
                read => read.map_err(io::Error::other)?,
            };
            let decoded = entries.into_iter().map(|LogEntry { position, payload }| {
                decode_entry(position.term, position.index, payload).map_err(io::Error::other)
            });
            return decoded.collect();
        }
    }

    /// Clamps `range` to the entries that the log holds, because openraft passes unbounded ranges.
    fn clamp_to_log(&self, range: &impl RangeBounds<u64>) -> std::ops::Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let Some(first) = self.wal.first_index() else { return 0..0 };
        let last = self.wal.last().map_or(0, |last| last.index);
        let start = start.max(first);
        start..end.min(last + 1).max(start)
    }
}

/// Replaces an entry's batch with an empty placeholder. A real batch has at least a header.
fn without_batch(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(batch) = &mut entry.payload {
        *batch = Proposal(Bytes::new());
    }
    entry
}

fn is_placeholder(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(batch) if batch.0.is_empty())
}

fn position(id: LogId) -> Position {
    Position { term: term_of(&id), index: id.index }
}

/// Converts a position in the log to openraft's type.
pub(crate) fn log_id_at(position: Position) -> LogId {
    log_id(position.term, position.index)
}

/// Converts a stored vote to openraft's type.
fn to_raft_vote(vote: raft_storage::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.node_id)
    } else {
        Vote::new(vote.term, vote.node_id)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read(&range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = self.read(&(start..end), READ_BYTES)?;
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            // `start` has been purged, and openraft requires entries that begin exactly there.
            entries.clear();
        }
        Ok(entries)
    }

    /// Omits the batches, which the state machine restores with [`LogStore::load`]. openraft reads 1,024 entries ahead of
    /// a busy state machine, whatever their size, so their batches could take gigabytes.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let entries = self.read_without_batches(self.clamp_to_log(&range)).await;
        futures_util::stream::once(std::future::ready(entries))
            .map_ok(|entries| futures_util::stream::iter(entries).map(Ok))
            .try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.wal.vote().map(to_raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.wal.purged().map(log_id_at),
            last_log_id: self.wal.last().map(log_id_at),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = raft_storage::Vote {
            term: vote.leader_id.term,
            node_id: vote.leader_id.voted_for,
            committed: vote.committed,
        };
        let is_durable =
            self.wal.vote().is_some_and(|old| (old.term, old.node_id) == (vote.term, vote.node_id));
        self.wal.save_vote(vote).map_err(io::Error::other)?;
        let started = Instant::now();
        // A change of only `committed` needs no sync: Raft need not remember who won, and the sync of the leader's first
        // entry covers the flag.
        // Injected bug: a new vote also becomes durable only with the next sync.
        if !is_durable && !active(Control::VoteNotDurable) {
            self.sync_vote(vote).await?;
        }
        if vote.committed {
            self.hold.on_leader();
        } else {
            self.hold.on_vote_synced(vote.node_id, started.elapsed());
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.wal.save_committed(committed.map(position)).map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.wal.committed().map(log_id_at))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut encoded = Vec::new();
        for entry in entries {
            let payload = encode_entry(&entry.payload).map_err(io::Error::other)?;
            encoded.push(LogEntry { position: position(entry.log_id), payload });
        }
        self.wal.append(encoded).map_err(io::Error::other)?;
        self.send_to_flusher(Waiter::Append(callback))?;
        self.grown.notify_one();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.wal.truncate_after(last.map(|last| last.index)).map_err(io::Error::other)
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        self.wal.purge(position(through)).map_err(io::Error::other)?;
        // The next sync removes the purged segments. Request one without waiting for it.
        self.send_to_flusher(Waiter::Append(IOFlushed::noop()))
    }
}

struct FlushLoop {
    parts: LogParts,
    queue: mpsc::UnboundedReceiver<Waiter>,
    flushed: Arc<Notify>,
    /// Dropped with the loop, which signals its end to [`Flusher::stop`].
    _end: oneshot::Sender<()>,
}

impl FlushLoop {
    async fn run(mut self) {
        let mut stopping = false;
        while !stopping && let Some(first) = self.queue.recv().await {
            let mut waiters = vec![first];
            while let Ok(next) = self.queue.try_recv() {
                waiters.push(next);
            }
            if let [Waiter::Prewrite(_)] = &waiters[..]
                && let Some(Waiter::Prewrite(tx)) = waiters.pop()
            {
                drop(tx.send(self.timed_io(Wal::prewrite).await.1));
                continue;
            }
            let result = self.sync().await;
            for waiter in waiters {
                match waiter {
                    Waiter::Append(callback) => {
                        callback.io_completed(result.clone().map_err(io::Error::other))
                    }
                    Waiter::Sync(tx) => drop(tx.send(result.clone())),
                    Waiter::Prewrite(tx) => drop(tx.send(Ok(true))),
                    Waiter::Stop => stopping = true,
                }
            }
            self.flushed.notify_waiters();
        }
        self.flushed.notify_waiters();
    }

    async fn sync(&self) -> Result<(), WalError> {
        let (took_us, result) = self.timed_io(Wal::sync).await;
        self.parts.times.record_sync(took_us, result.as_ref().map_or(0, |report| report.bytes as u64));
        result.map(drop)
    }

    /// Runs a disk operation on the log, and returns its duration in microseconds with its result. It publishes the
    /// start time, so that `monitor::slow_disk` can detect a stall.
    async fn timed_io<T>(&self, work: fn(&Wal) -> Result<T, WalError>) -> (u64, Result<T, WalError>) {
        let LogParts { wal, clock, workers, times, .. } = &self.parts;
        let start = clock.now();
        times.begin(start);
        if let Some(disk_time) = workers.disk_time() {
            disk_time.await;
        }
        let result = work(wal);
        let took_us = clock.now().saturating_sub(start).as_micros() as u64;
        times.end(wal.last().map_or(0, |last| last.index));
        if let Err(error) = &result {
            tracing::error!(%error, "failed to write the Raft log; stopping this replica");
        }
        (took_us, result)
    }
}

impl Flusher {
    /// Syncs everything that is queued, then stops the flusher.
    pub(crate) async fn stop(mut self) {
        let _ = self.waiters.send(Waiter::Stop);
        let _ = (&mut self.ended).await;
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        // Sending fails only if the flusher has already stopped.
        let _ = self.waiters.send(Waiter::Stop);
    }
}
