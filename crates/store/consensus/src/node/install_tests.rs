//! Tests that a follower acknowledges a checkpoint only when the entries that it covers are durable.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kv_types::Origin;
use kv_types::seams::Clock;
use openraft::raft::AppendEntriesRequest;
use raft_storage::{MemDisk, Wal, WalOptions};
use state_machine::Core;
use tokio::sync::watch;

use crate::adapter::Raft;
use crate::adapter::install::install_checkpoint;
use crate::adapter::log_store::{LogParts, LogStore};
use crate::adapter::network::NetworkFactory;
use crate::adapter::state_machine::StateMachine;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::Checkpoints;
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::lease_clock::LeaseClock;
use crate::transport::peers::{LocalIdentity, Peers};
use crate::types::{Entry, EntryPayload, StoredMembership, Vote, log_id};
use crate::{BoxFuture, NoHook, TcpNet, Threads, Timing, Workers};

const SOON: Duration = Duration::from_secs(60);

struct Stopped;

impl Clock for Stopped {
    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

/// Workers whose disk stalls while the flag is set.
struct Stalling(watch::Receiver<bool>);

impl Workers for Stalling {
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        Threads.dedicated(name, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        Threads.blocking(work);
    }

    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        let mut stalled = self.0.clone();
        Some(Box::pin(async move { drop(stalled.wait_for(|stalled| !stalled).await) }))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_skipped_checkpoint_is_acknowledged_only_after_the_log_sync() {
    let (stall, stalled) = watch::channel(false);
    let disk = Arc::new(MemDisk::new());
    let options = WalOptions { segment_bytes: 64 * 1024, prewrite_bytes: 0, ..WalOptions::default() };
    let (log, _flusher) = LogStore::new(LogParts {
        wal: Arc::new(Wal::open(disk.clone(), Path::new("/log"), options).unwrap().0),
        clock: Arc::new(Stopped),
        workers: Arc::new(Stalling(stalled)),
        times: Arc::default(),
        hold: Arc::default(),
        _lock: None,
    })
    .unwrap();
    let storage = Storage::on(disk);
    let state = Arc::new(State::new(Core::new(), StoredMembership::default()));
    let checkpoints = Arc::new(Checkpoints::new(Arc::new(Threads), storage, state.clone(), None, None));
    let machine = StateMachine {
        log: log.clone(),
        checkpoints: checkpoints.clone(),
        state: state.clone(),
        hook: Arc::new(NoHook),
        proposer: Arc::new(Proposer::new(Origin { member: 1, boot: 1 }, Default::default())),
        lease_clock: Arc::new(LeaseClock::new(Arc::new(Stopped))),
    };
    let me = LocalIdentity { cluster_id: 1, cluster_name: "test".into(), member_id: 1 };
    let peers = Arc::new(Peers::new(Arc::new(TcpNet), me, SOON));
    let network = NetworkFactory {
        hold: Arc::default(),
        peers,
        timing: Timing::default(),
        checkpoints: checkpoints.clone(),
        state: state.clone(),
    };
    let raft = Raft::new(1, Arc::default(), network, log.clone(), machine).await.unwrap();

    let vote = Vote::new_committed(1, 2);
    let append = move |index: u64| AppendEntriesRequest {
        vote,
        prev_log_id: index.checked_sub(1).map(|index| log_id(1, index)),
        entries: vec![Entry { log_id: log_id(1, index), payload: EntryPayload::Blank }],
        leader_commit: Some(log_id(1, index)),
    };
    raft.append_entries(append(0)).await.unwrap().unwrap();
    // Entry 1 is committed by the other members and applied here, but not synced.
    stall.send_replace(true);
    let follower = raft.clone();
    tokio::spawn(async move { follower.append_entries(append(1)).await });
    tokio::time::timeout(SOON, state.applied().wait_for(|index| *index == Some(1))).await.unwrap().unwrap();
    checkpoints.clone().build().await.unwrap();

    let mut installed = Box::pin(install_checkpoint(&raft, &log, vote, checkpoints.current().unwrap()));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut installed).await.is_err());
    stall.send_replace(false);
    assert_eq!(tokio::time::timeout(SOON, installed).await.unwrap().unwrap(), vote);
    raft.shutdown().await.unwrap();
}
