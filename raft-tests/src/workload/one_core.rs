//! Implements `Kv`, the store's client interface, on a single state machine (`Core`), without Raft, and keeps its log
//! for the checkers. A seeded network model delays and loses requests and responses. The workload's tests use this
//! store, because it is faster than a cluster. *Records* are the job scheduler's keys, which start with `/`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_api::status::{ErrorClass, classify, rejection_to_status};
use futures_util::{StreamExt, stream};
use kv_client::{Kv, KvError, LeaseGranted, Progress, Revisioned, WatchBatch, WatchRequest, Watcher};
use kv_types::{
    Batch, Command, DeleteRangeReply, DeleteRangeRequest, Event, LeaseId, LeaseStamp, Origin, PutReply,
    PutRequest, RangeReply, RangeRequest, Rejection, Response, Revision, Sequenced, Txn, TxnReply,
};
use parking_lot::Mutex;
use state_machine::{Core, EntryPosition, Snapshot};
use tokio::sync::Notify;

use super::env::WorkloadRng;
use crate::checkers::{FinalState, LogEntry};
use crate::history::Clock;

/// The proposer of every command: member 1, in its first start.
const ORIGIN: Origin = Origin { member: 1, boot: 1 };
const TERM: u64 = 1;
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum and maximum one-way latency.
const LATENCY: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(6));
/// Delay of a delayed request. It exceeds the client's timeout, so the write is applied after the client has given up.
const REQUEST_DELAY: Duration = Duration::from_millis(900);
/// How long a client waits for a response before it reports an unknown outcome.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);
/// A serializable read is served from one of this many most recent states.
const RECENT_STATES: usize = 30;
const MAX_REVISIONS_PER_BATCH: usize = 64;
const MAX_LEASES_PER_EXPIRY: usize = 100;

/// A store of one state machine. Clones share the state.
#[derive(Clone)]
pub struct OneCore {
    state: Arc<Mutex<State>>,
    /// Wakes watches in FIFO order. A `watch` channel would wake them in random order, which breaks determinism.
    write_notify: Arc<Notify>,
    clock: Clock,
}

struct State {
    core: Core,
    log: Vec<LogEntry>,
    seq: u64, // The last log index. Each entry has one command, so this is also its sequence number.
    rng: WorkloadRng,
    /// A fault is injected into one in this many writes, or into none if it is 0.
    write_fault_one_in: usize,
    /// One in this many reads fails, or none if it is 0.
    read_fault_one_in: usize,
    recent_states: VecDeque<Snapshot>,
    records: Vec<records::View>, // A snapshot of the records after each write that changed one.
}

/// What the network does with a write.
enum Delivery {
    Normal,
    NotSent, // The client knows that the write failed. After the faults below, the outcome is unknown.
    RequestLost,
    ResponseLost,
    Delayed,
}

impl OneCore {
    /// Creates an empty store that injects a fault into one in `write_fault_one_in` writes, or into none if that is 0.
    pub fn new(clock: Clock, rng: WorkloadRng, write_fault_one_in: usize) -> Self {
        let core = Core::new();
        let recent_states = VecDeque::from([core.snapshot()]);
        let state = State {
            core,
            log: vec![],
            seq: 0,
            rng,
            write_fault_one_in,
            read_fault_one_in: 0,
            recent_states,
            records: vec![],
        };
        let store = Self { state: Arc::new(Mutex::new(state)), write_notify: Arc::default(), clock };
        let registered = store.apply(Command::RegisterOrigin);
        debug_assert!(registered.is_ok(), "the first command of an origin registers it");
        store
    }

    /// Also fails one in `one_in` reads.
    pub fn with_read_faults(self, one_in: usize) -> Self {
        self.state.lock().read_fault_one_in = one_in;
        self
    }

    /// Advances lease time and expires leases, as a leader does. Never returns.
    pub async fn expire_leases(&self) {
        loop {
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
            let (has_leases, expired) = {
                let core = &self.state.lock().core;
                (!core.leases().is_empty(), core.due_leases(MAX_LEASES_PER_EXPIRY))
            };
            let command = match (has_leases, expired.is_empty()) {
                (false, _) => continue,
                (true, true) => Command::LeaseTick,
                (true, false) => Command::LeaseExpire { term: TERM, ids: expired },
            };
            let _ = self.apply(command); // The state machine rejects neither command.
        }
    }

    /// Returns a copy of the committed log.
    pub fn log(&self) -> Vec<LogEntry> {
        self.state.lock().log.clone()
    }

    /// Returns the current revision and hashes, for comparison with a replay of the log.
    pub fn final_state(&self) -> FinalState {
        let state = self.state.lock();
        let (hash, recomputed_hash) = (state.core.state_hash(), state.core.recompute_hash());
        let revision = state.core.revision();
        FinalState { replica: 1, applied_index: state.seq, revision, hash, recomputed_hash }
    }

    /// Takes the snapshots of the job scheduler's records. There is one for each write that changed a record.
    pub(crate) fn take_records(&self) -> Vec<records::View> {
        std::mem::take(&mut self.state.lock().records)
    }

    /// Returns the current run, job and package records.
    pub fn records(&self) -> records::View {
        read_records(&self.state.lock().core)
    }

    fn apply(&self, command: Command) -> Result<(Revision, Response), KvError> {
        let mut state = self.state.lock();
        let state = &mut *state;
        state.seq += 1;
        let index = state.seq;
        let lease_time_ms = self.clock.now().as_millis() as u64;
        let stamp = Some(LeaseStamp { term: TERM, lease_time_ms });
        let commands = vec![Sequenced { seq: index, command }];
        let batch = Batch { origin: ORIGIN, low_water: index, stamp, commands };
        let mut applied = state.core.apply(EntryPosition { index, term: TERM }, batch.clone());
        let committed_at = Some(self.clock.now());
        state.log.push(LogEntry { index, term: TERM, committed_at, batch: Some(batch) });
        state.recent_states.push_back(state.core.snapshot());
        if state.recent_states.len() > RECENT_STATES {
            state.recent_states.pop_front();
        }
        let is_record = |event: &Event| event.kv.key.starts_with(b"/");
        if applied.events().iter().any(|revision| revision.events.iter().any(is_record)) {
            state.records.push(read_records(&state.core));
        }
        self.write_notify.notify_waiters();
        let (_, outcome) = applied.outcomes.pop().ok_or_else(unknown_outcome)?;
        outcome.result.map(|response| (outcome.revision, response)).map_err(rejected)
    }

    fn latency(&self) -> Duration {
        self.state.lock().rng.between(LATENCY.0, LATENCY.1)
    }

    fn draw_delivery(&self) -> Delivery {
        let state = &mut *self.state.lock();
        if state.write_fault_one_in == 0 || !state.rng.one_in(state.write_fault_one_in) {
            return Delivery::Normal;
        }
        match state.rng.below(5) {
            0 => Delivery::NotSent,
            1 => Delivery::RequestLost,
            2 => Delivery::Delayed,
            _ => Delivery::ResponseLost,
        }
    }

    fn draw_read_fault(&self) -> Result<(), KvError> {
        let state = &mut *self.state.lock();
        if state.read_fault_one_in == 0 || !state.rng.one_in(state.read_fault_one_in) {
            return Ok(());
        }
        Err(if state.rng.one_in(4) { KvError::NotSent("no leader".into()) } else { unknown_outcome() })
    }

    async fn write(&self, command: Command) -> Result<(Revision, Response), KvError> {
        let latency = self.latency();
        let delivery = self.draw_delivery();
        tokio::time::sleep(latency).await;
        match delivery {
            Delivery::NotSent => return Err(KvError::NotSent("no leader".into())),
            Delivery::RequestLost => {}
            Delivery::ResponseLost => drop(self.apply(command)),
            Delivery::Delayed => {
                let store = self.clone();
                drop(tokio::spawn(async move {
                    tokio::time::sleep(REQUEST_DELAY).await;
                    let _ = store.apply(command); // The client has timed out, so the outcome is discarded.
                }));
            }
            Delivery::Normal => {
                let response = self.apply(command);
                tokio::time::sleep(self.latency()).await;
                return response;
            }
        }
        tokio::time::sleep(CLIENT_TIMEOUT).await;
        Err(unknown_outcome())
    }

    async fn wait_for_revision(&self, revision: Revision) {
        loop {
            let mut notified = std::pin::pin!(self.write_notify.notified());
            notified.as_mut().enable();
            if self.state.lock().core.revision() >= revision {
                return;
            }
            notified.await;
        }
    }

    async fn read<T>(&self, read: impl FnOnce(&Core) -> T) -> Result<T, KvError> {
        tokio::time::sleep(self.latency()).await;
        self.draw_read_fault()?;
        let response = read(&self.state.lock().core);
        tokio::time::sleep(self.latency()).await;
        Ok(response)
    }
}

fn read_records(core: &Core) -> records::View {
    let ranges = records::Scope::everything().and_indexes().ranges().to_vec();
    let read = |range: &kv_types::KeyRange| {
        let request = RangeRequest { range: range.clone(), ..RangeRequest::default() };
        core.range(&request).map(|reply| reply.kvs).unwrap_or_default()
    };
    let kvs: Vec<_> = ranges.iter().flat_map(read).collect();
    kv_client::Snapshot::new(core.revision(), ranges, kvs).into()
}

fn unknown_outcome() -> KvError {
    KvError::Unknown("no answer came".into())
}

/// Converts a rejection into the error that a gRPC client would get.
fn rejected(rejection: Rejection) -> KvError {
    match classify(&rejection_to_status(&rejection)) {
        ErrorClass::Rejected { code, message } => KvError::Rejected { code, message },
        ErrorClass::Compacted { compact_revision } => KvError::Compacted { compact_revision },
        ErrorClass::NotSent(message) => KvError::NotSent(message),
        ErrorClass::Unknown(message) => KvError::Unknown(message),
    }
}

#[async_trait]
impl Kv for OneCore {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        if request.serializable {
            tokio::time::sleep(self.latency()).await;
            self.draw_read_fault()?;
            let snapshot = {
                let state = &mut *self.state.lock();
                let index = state.rng.below(state.recent_states.len());
                state.recent_states[index].clone()
            };
            let value = snapshot.range(&request).map_err(rejected)?;
            return Ok(Revisioned { revision: snapshot.revision(), value });
        }
        let (revision, reply) = self.read(|core| (core.revision(), core.range(&request))).await?;
        Ok(Revisioned { revision, value: reply.map_err(rejected)? })
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        match self.write(Command::Put(request)).await? {
            (revision, Response::Put(value)) => Ok(Revisioned { revision, value }),
            _ => Err(unknown_outcome()),
        }
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        match self.write(Command::DeleteRange(request)).await? {
            (revision, Response::DeleteRange(value)) => Ok(Revisioned { revision, value }),
            _ => Err(unknown_outcome()),
        }
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        if txn.is_read_only() {
            let (revision, reply) = self.read(|core| (core.revision(), core.read_txn(&txn))).await?;
            return Ok(Revisioned { revision, value: reply.map_err(rejected)? });
        }
        match self.write(Command::Txn(txn)).await? {
            (revision, Response::Txn(value)) => Ok(Revisioned { revision, value }),
            _ => Err(unknown_outcome()),
        }
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.write(Command::Compact(revision)).await.map(drop)
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        let id = match id {
            // With id 0, the store chooses a random positive id.
            0 => ((self.state.lock().rng.bits() as i64).unsigned_abs() >> 1).max(1) as LeaseId,
            chosen => chosen,
        };
        match self.write(Command::LeaseGrant { id, ttl: ttl.as_secs() as i64 }).await? {
            (_, Response::LeaseGrant { id, ttl }) => {
                Ok(LeaseGranted { id, ttl: Duration::from_secs(ttl.unsigned_abs()) })
            }
            _ => Err(unknown_outcome()),
        }
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        match self.write(Command::LeaseKeepAlive { ids: vec![id] }).await? {
            (_, Response::LeaseKeepAlive { ttls }) => {
                let ttl = ttls.first().copied().unwrap_or(0);
                Ok((ttl > 0).then(|| Duration::from_secs(ttl.unsigned_abs())))
            }
            _ => Err(unknown_outcome()),
        }
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.write(Command::LeaseRevoke { id }).await.map(drop)
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        // etcd reports whole seconds.
        let remaining =
            |core: &Core| core.lease(id).map(|lease| Duration::from_secs(lease.remaining_ms / 1000));
        self.read(remaining).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        tokio::time::sleep(self.latency()).await;
        let created_at = self.state.lock().core.revision();
        let next_revision = if request.start_revision > 0 { request.start_revision } else { created_at + 1 };
        let progress = Progress::default();
        let store = self.clone();
        let watch =
            WatchStream { store, request, next_revision, progress: progress.clone(), is_closed: false };
        let batches = stream::unfold(watch, WatchStream::next_batch).boxed();
        Ok(Watcher { created_at, batches, progress })
    }
}

struct WatchStream {
    store: OneCore,
    request: WatchRequest,
    next_revision: Revision,
    progress: Progress,
    is_closed: bool,
}

impl WatchStream {
    async fn next_batch(mut self) -> Option<(Result<WatchBatch, KvError>, Self)> {
        while !self.is_closed {
            tokio::select! {
                biased;
                () = self.store.wait_for_revision(self.next_revision) => {}
                () = self.progress.asked() => {
                    // Send a progress notification, unless there are revisions to deliver first.
                    let revision = self.store.state.lock().core.revision();
                    if revision < self.next_revision {
                        return Some((Ok(WatchBatch { revision, events: Vec::new() }), self));
                    }
                }
            }
            tokio::time::sleep(self.store.latency()).await;
            let history = self.store.state.lock().core.history(self.next_revision, MAX_REVISIONS_PER_BATCH);
            match history {
                Err(rejection) => {
                    self.is_closed = true;
                    return Some((Err(rejected(rejection)), self));
                }
                Ok(revisions) => {
                    let Some(last) = revisions.last().map(|revision| revision.revision) else { continue };
                    self.next_revision = last + 1;
                    let events = revisions.iter().flat_map(|revision| revision.events.iter());
                    let in_range = events.filter(|event| self.request.range.contains(&event.kv.key));
                    let events: Vec<Event> = in_range.map(|event| self.as_requested(event)).collect();
                    if !events.is_empty() {
                        return Some((Ok(WatchBatch { revision: last, events }), self));
                    }
                }
            }
        }
        None
    }

    fn as_requested(&self, event: &Event) -> Event {
        Event { prev: event.prev.clone().filter(|_| self.request.prev_kv), ..event.clone() }
    }
}
