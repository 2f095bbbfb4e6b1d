//! Runs openraft's storage test suite against the log store and the state machine, on an in-memory disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use kv_types::Origin;
use kv_types::seams::Clock;
use openraft::StorageError;
use openraft::storage::{EntryResponder, IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::SnapshotOf;
use raft_storage::{MemDisk, Wal, WalOptions};
use state_machine::{Core, EntryPosition};

use super::log_store::{Flusher, LogParts, LogStore};
use super::state_machine::StateMachine;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::{CheckpointBuilder, CheckpointData, Checkpoints};
use crate::config::ProposerOptions;
use crate::propose::proposer::Proposer;
use crate::seams::workers::Threads;
use crate::state::State;
use crate::state::hook::NoHook;
use crate::state::lease_clock::LeaseClock;
use crate::types::{
    Entry, EntryPayload, LogId, Proposal, SnapshotMeta, StoredMembership, TypeConfig, log_id, term_of,
};

struct RealClock(Instant);

impl Clock for RealClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The suite applies logs with holes. The core rejects a hole, and rightly; here it is filled.
struct Filled(StateMachine);

impl RaftStateMachine<TypeConfig> for Filled {
    type SnapshotData = CheckpointData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.collect().await;
        for item in entries {
            let (entry, responder) = item?;
            let next = self.0.state.core.read().applied().map(|at| at.index + 1);
            for index in next.unwrap_or(entry.log_id.index)..entry.log_id.index {
                let term = term_of(&entry.log_id);
                self.0.state.core.write().skip(EntryPosition { index, term });
            }
            self.0.apply(futures_util::stream::iter([Ok((entry, responder))])).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: CheckpointData) -> Result<(), io::Error> {
        self.0.install_snapshot(meta, data).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, CheckpointData>>, io::Error> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, Filled, FlusherGuard> for Builder {
    async fn build(&self) -> Result<(FlusherGuard, LogStore, Filled), StorageError<TypeConfig>> {
        let disk = Arc::new(MemDisk::new());
        // Small: the suite opens many.
        let options = WalOptions { segment_bytes: 64 * 1024, prewrite_bytes: 0, ..WalOptions::default() };
        let (wal, _) = Wal::open(disk.clone(), Path::new("/log"), options).unwrap();
        let clock: Arc<dyn Clock> = Arc::new(RealClock(Instant::now()));
        let (log, flusher) = LogStore::new(LogParts {
            wal: Arc::new(wal),
            clock: clock.clone(),
            workers: Arc::new(Threads),
            times: Arc::default(),
            hold: Arc::default(),
            _lock: None,
        })
        .unwrap();
        let storage = Storage::on(disk);
        let state = Arc::new(State::new(Core::new(), StoredMembership::default()));
        let machine = StateMachine {
            log: log.clone(),
            checkpoints: Arc::new(Checkpoints::new(Arc::new(Threads), storage, state.clone(), None, None)),
            state,
            hook: Arc::new(NoHook),
            proposer: Arc::new(Proposer::new(Origin { member: 1, boot: 1 }, ProposerOptions::default())),
            lease_clock: Arc::new(LeaseClock::new(clock)),
        };
        Ok((FlusherGuard { _flusher: flusher }, log, Filled(machine)))
    }
}

struct FlusherGuard {
    _flusher: Flusher,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_accepts_our_storage() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn entries_that_wait_for_the_state_machine_hold_no_batch() {
    let (_flusher, mut log, _) = Builder.build().await.unwrap();
    // Only the header of a batch is decoded here. Each is too large to share a read with the next.
    let batch = bytes::Bytes::from([&[1, 1][..], &vec![0; 600_000]].concat());
    let payloads = [EntryPayload::Blank, EntryPayload::Normal(Proposal(batch))];
    let entry = |index| Entry { log_id: log_id(1, index), payload: payloads[index as usize % 2].clone() };
    log.append((0..4).map(entry), IOFlushed::noop()).await.unwrap();

    let queued: Vec<_> = log.entries_stream(1..4).await.map(Result::unwrap).collect().await;
    let empty = EntryPayload::Normal(Proposal(bytes::Bytes::new()));
    assert!(queued.iter().map(|entry| &entry.payload).eq([&empty, &EntryPayload::Blank, &empty]));
    assert_eq!(log.load(queued.clone()).unwrap(), [entry(1), entry(2), entry(3)]);

    log.purge(log_id(1, 1)).await.unwrap();
    assert!(log.load(queued).is_err(), "a missing entry must not be skipped");
}
