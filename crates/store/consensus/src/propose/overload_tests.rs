//! Tests the proposer under open-loop load, against a model of a log with slow syncs or little bandwidth.

use std::sync::Arc;
use std::time::Duration;

use fair_queue::Flow;
use kv_types::{Command, Origin, Outcome, PutRequest, Response};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::proposer::Proposer;
use crate::config::ProposerOptions;
use crate::error::{NotSent, ProposeError};
use crate::leader::forwarder::{BatchOutcome, deliver};
use crate::types::payload;
use crate::types::status::RaftStatus;

const REPLICAS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);
const SERVER_TIMEOUT: Duration = Duration::from_secs(7);
const VALUE: &[u8] = &[0; 100_000];

/// A log that writes all waiting batches with one sync.
#[derive(Clone, Copy)]
struct Disk {
    sync: Duration,
    bytes_per_second: f64,
}

const FAST: Disk = Disk { sync: Duration::from_millis(1), bytes_per_second: 500e6 };
/// Takes 40 puts of `VALUE` a second.
const NARROW: Disk = Disk { bytes_per_second: 4e6, ..FAST };
/// Takes 30 puts of `VALUE` with each sync, because the batches in flight are split between two syncs.
const SLOW_SYNC: Disk = Disk { sync: Duration::from_millis(500), ..FAST };

struct Cluster {
    proposers: Vec<Arc<Proposer>>,
    disk: Arc<Mutex<Disk>>,
    _tasks: JoinSet<()>,
}

impl Cluster {
    fn start(disk: Disk) -> Self {
        let disk = Arc::new(Mutex::new(disk));
        let mut tasks = JoinSet::new();
        let (log, appends) = mpsc::unbounded_channel();
        tasks.spawn(flush(disk.clone(), appends));
        let start = |member| {
            let proposer = Arc::new(Proposer::new(Origin { member, boot: 1 }, ProposerOptions::default()));
            tasks.spawn(forward(proposer.clone(), log.clone()));
            proposer
        };
        let proposers = (1..=REPLICAS as u64).map(start).collect();
        Self { proposers, disk, _tasks: tasks }
    }

    /// Sends puts on a schedule, to all replicas in turn, and waits for their results.
    async fn offer(&self, load: Offered) -> Results {
        let value = VALUE[..load.bytes].into();
        let command = Command::Put(PutRequest { key: "k".into(), value, ..PutRequest::default() });
        let (start, mut calls) = (Instant::now(), JoinSet::new());
        for number in 0..load.puts {
            sleep_until(start + load.duration * number / load.puts).await;
            let (proposer, command) = (self.proposers[number as usize % REPLICAS].clone(), command.clone());
            calls.spawn(async move {
                let sent = Instant::now();
                let proposed = proposer.propose(load.flow, &command, load.stated_timeout);
                (timeout(load.timeout, proposed).await.unwrap_or(Err(ProposeError::Unknown)), sent.elapsed())
            });
        }
        let mut results = Results::default();
        for (result, took) in calls.join_all().await {
            match result {
                Ok(_) => {
                    (results.applied, results.slowest) = (results.applied + 1, results.slowest.max(took))
                }
                Err(ProposeError::NotSent(NotSent::Overloaded)) if took < SECOND / 2 => {
                    results.rejected_early += 1
                }
                Err(ProposeError::NotSent(NotSent::Overloaded)) => results.rejected_later += 1,
                Err(ProposeError::Unknown) => results.timed_out += 1,
                Err(error) => panic!("{error}"),
            }
        }
        results
    }
}

type Append = (usize, oneshot::Sender<()>);

async fn flush(disk: Arc<Mutex<Disk>>, mut appends: mpsc::UnboundedReceiver<Append>) {
    let mut group = Vec::new();
    while appends.recv_many(&mut group, usize::MAX).await > 0 {
        let Disk { sync, bytes_per_second } = *disk.lock();
        let bytes: usize = group.iter().map(|(bytes, _)| bytes).sum();
        sleep(sync + Duration::from_secs_f64(bytes as f64 / bytes_per_second)).await;
        group.drain(..).for_each(|(_, synced)| synced.send(()).unwrap());
    }
}

async fn forward(proposer: Arc<Proposer>, log: mpsc::UnboundedSender<Append>) {
    let status = watch::Sender::new(RaftStatus { leader: Some(1), term: 1, ..RaftStatus::default() });
    let commit = async |batch: bytes::BytesMut| {
        let (synced, sync) = oneshot::channel();
        log.send((batch.len(), synced)).unwrap();
        sync.await.unwrap();
        let batch = payload::decode_batch(&batch).unwrap();
        let done = Outcome { revision: 2, result: Ok(Response::Done) };
        let outcomes = batch.commands.iter().map(|command| (command.seq, done.clone()));
        proposer.settle(batch.origin, outcomes, std::iter::empty());
        BatchOutcome::Applied
    };
    deliver(&proposer, status.subscribe(), |_, batch| commit(batch)).await;
}

#[derive(Clone, Copy)]
struct Offered {
    flow: Option<Flow>,
    puts: u32,
    duration: Duration,
    bytes: usize,
    /// The timeout that the replica is told.
    stated_timeout: Duration,
    timeout: Duration,
}

/// Large puts for 30 s, with a timeout of 2 s.
fn flood(per_second: u32) -> Offered {
    Offered {
        flow: Some(Flow::of("flood")),
        puts: per_second * 30,
        duration: 30 * SECOND,
        bytes: VALUE.len(),
        stated_timeout: 2 * SECOND,
        timeout: 2 * SECOND,
    }
}

fn patient(load: Offered) -> Offered {
    Offered { stated_timeout: SERVER_TIMEOUT, timeout: SERVER_TIMEOUT, ..load }
}

#[derive(Debug, Default)]
struct Results {
    applied: u32,
    rejected_early: u32,
    rejected_later: u32,
    timed_out: u32,
    slowest: Duration,
}

#[tokio::test(start_paused = true)]
async fn above_the_capacity_goodput_stays_and_the_excess_is_rejected_early() {
    for (disk, capacity) in [(NARROW, 40), (SLOW_SYNC, 60)] {
        for factor in [3, 10] {
            let results = Cluster::start(disk).offer(flood(capacity * factor)).await;
            assert!(results.applied >= capacity * 30 * 8 / 10, "{factor} times {capacity}: {results:?}");
            let late = results.rejected_later + results.timed_out;
            assert!(results.rejected_early > 4 * late, "{factor} times {capacity}: {results:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_on_a_narrow_disk_is_not_taken_for_slow_syncs() {
    for puts in [12, 24, 36, 48] {
        let cluster = Cluster::start(NARROW);
        cluster.offer(Offered { puts: 30, duration: 3 * SECOND, bytes: 100, ..flood(0) }).await;
        cluster.offer(patient(Offered { puts, duration: Duration::ZERO, ..flood(0) })).await;
        let results = cluster.offer(flood(120)).await;
        assert!(results.applied >= 40 * 30 * 9 / 10, "{puts}: {results:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn goodput_stays_if_the_callers_do_not_state_their_timeout() {
    let results =
        Cluster::start(NARROW).offer(Offered { stated_timeout: SERVER_TIMEOUT, ..flood(200) }).await;
    assert!(results.applied >= 40 * 30 * 8 / 10, "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn other_callers_and_the_replica_pass_a_flood() {
    let cluster = Cluster::start(NARROW);
    let small = |flow| cluster.offer(Offered { flow, puts: 300, bytes: 100, ..flood(0) });
    let (_, light, own) =
        tokio::join!(cluster.offer(patient(flood(400))), small(Some(Flow::of("light"))), small(None));
    assert_eq!((light.applied, own.applied), (300, 300), "{light:?} {own:?}");
    let first = cluster.offer(Offered { puts: 1, ..flood(0) }).await;
    assert!(first.applied == 1 && first.slowest < SECOND / 10, "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_rejected_below_the_capacity_when_syncs_become_slow() {
    let cluster = Cluster::start(FAST);
    let slow_down = async {
        sleep(5 * SECOND).await;
        *cluster.disk.lock() = Disk { sync: SECOND, ..FAST };
    };
    let (results, ()) = tokio::join!(cluster.offer(patient(flood(25))), slow_down);
    assert_eq!(results.applied, 25 * 30, "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn full_batches_return_if_reduced_ones_are_no_faster() {
    let cluster = Cluster::start(NARROW);
    let change = async {
        sleep(10 * SECOND).await;
        *cluster.disk.lock() = Disk { sync: 2 * SLOW_SYNC.sync, ..FAST };
        sleep(10 * SECOND).await;
        cluster.offer(patient(flood(100))).await
    };
    let (_, later) =
        tokio::join!(cluster.offer(Offered { duration: 20 * SECOND, ..patient(flood(100)) }), change);
    assert!(later.applied >= 30 * 30 * 8 / 10, "{later:?}");
}

#[tokio::test(start_paused = true)]
async fn full_batches_return_after_a_stall_in_a_flood() {
    let cluster = Cluster::start(SLOW_SYNC);
    let stall = async {
        sleep(5 * SECOND).await;
        *cluster.disk.lock() = Disk { sync: 4 * SECOND, ..FAST };
        sleep(SECOND).await;
        *cluster.disk.lock() = SLOW_SYNC;
        sleep(14 * SECOND).await;
        cluster.offer(patient(flood(200))).await
    };
    let (_, later) =
        tokio::join!(cluster.offer(Offered { duration: 20 * SECOND, ..patient(flood(200)) }), stall);
    assert!(later.applied >= 60 * 30 * 8 / 10, "{later:?}");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_rejected_during_a_stall_or_in_a_burst() {
    let cluster = Cluster::start(FAST);
    let stall = async {
        sleep(SECOND).await;
        *cluster.disk.lock() = Disk { sync: 3 * SECOND, ..FAST };
        sleep(SECOND).await;
        *cluster.disk.lock() = FAST;
    };
    let steady = Offered { puts: 1500, duration: 5 * SECOND, ..patient(flood(0)) };
    let (results, ()) = tokio::join!(cluster.offer(steady), stall);
    assert_eq!(results.applied, 1500, "{results:?}");

    for (sync, puts) in [(SECOND / 10, 1200), (SECOND / 2, 240)] {
        *cluster.disk.lock() = Disk { sync, ..FAST };
        cluster.offer(Offered { puts: 30, ..steady }).await;
        let results = cluster.offer(Offered { puts, duration: Duration::ZERO, ..steady }).await;
        assert_eq!(results.applied, puts, "{sync:?}: {results:?}");
    }
}
