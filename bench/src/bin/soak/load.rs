//! The load: so many operations a second, whatever they take, of every kind that makes a replica hold something.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::StreamExt as _;
use meta_client::{EtcdKv, EtcdOptions, Kv, KvError, WatchRequest};
use meta_types::{Compare, DeleteRangeRequest, KeyRange, LeaseId, Op, PutRequest, RangeRequest, Txn};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

/// Operations a second, unless somebody wants more.
pub const A_SECOND: u32 = 300;
/// Keys that are written again and again: what is live stays the same.
const KEYS: u32 = 2000;
const LARGEST_VALUE: usize = 400;
/// Operations and open watches under way; beyond, the load is lighter than it should be, and says so.
const AT_ONCE: usize = 1000;
/// Leases that may be renewed; older ones run out.
const LEASES: usize = 100;
const TTL: Duration = Duration::from_secs(10);
/// How long the longest watch stays open.
const WATCHED_MS: u64 = 20_000;
/// Of a thousand operations, how many may fail.
const FAILURES: u64 = 1;

/// Failures that are printed.
const SHOWN: u64 = 10;

struct Shared {
    endpoints: Vec<String>,
    kv: EtcdKv,
    leases: Mutex<Vec<LeaseId>>,
    done: AtomicU64,
    failed: AtomicU64,
}

/// A load that runs.
pub struct Load {
    shared: Arc<Shared>,
    pace: JoinHandle<()>,
    begun: Instant,
}

/// Starts it, with so many operations a second.
pub fn start(endpoints: &[String], a_second: u32) -> Result<Load> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let shared = Arc::new(Shared {
        endpoints: endpoints.to_vec(),
        kv,
        leases: Mutex::default(),
        done: AtomicU64::new(0),
        failed: AtomicU64::new(0),
    });
    let pace = tokio::spawn(pace(shared.clone(), a_second));
    Ok(Load { shared, pace, begun: Instant::now() })
}

impl Load {
    /// Ends it; what was done. An error if too much failed.
    pub async fn end(self) -> Result<String> {
        self.pace.abort();
        // Aborted, or it panicked: then too little was done, which the figures show.
        let _ = self.pace.await;
        let (done, failed) =
            (self.shared.done.load(Ordering::Relaxed), self.shared.failed.load(Ordering::Relaxed));
        let rate = done as f64 / self.begun.elapsed().as_secs_f64();
        ensure!(failed * 1000 <= done * FAILURES, "{failed} operations failed, {done} did not");
        Ok(format!("{done} operations, {rate:.0} a second, {failed} failed"))
    }
}

async fn pace(shared: Arc<Shared>, a_second: u32) {
    let mut beat = tokio::time::interval(Duration::from_secs(1) / a_second);
    beat.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let room = Arc::new(Semaphore::new(AT_ONCE));
    loop {
        beat.tick().await;
        let Ok(place) = room.clone().acquire_owned().await else { return };
        let shared = shared.clone();
        tokio::spawn(async move {
            match shared.one().await {
                Ok(()) => shared.done.fetch_add(1, Ordering::Relaxed),
                Err(error) => {
                    let before = shared.failed.fetch_add(1, Ordering::Relaxed);
                    if before < SHOWN {
                        eprintln!("{error}");
                    }
                    before
                }
            };
            drop(place);
        });
    }
}

fn key() -> String {
    format!("soak/{:04}", rand::rng().random_range(0..KEYS))
}

fn value() -> Vec<u8> {
    vec![b'v'; rand::rng().random_range(1..=LARGEST_VALUE)]
}

impl Shared {
    async fn one(&self) -> Result<(), KvError> {
        let kind = rand::rng().random_range(0..100);
        match kind {
            0..40 => self.put(0).await,
            40..45 => {
                let range = KeyRange::one(key());
                self.kv.delete_range(DeleteRangeRequest { range, prev_kv: false }).await.map(drop)
            }
            45..55 => self.txn().await,
            55..75 => self.kv.range(RangeRequest::get(key())).await.map(drop),
            75..80 => {
                // A hundred keys.
                let prefix = format!("soak/{:02}", rand::rng().random_range(0..KEYS / 100));
                self.kv.range(RangeRequest::prefix(prefix)).await.map(drop)
            }
            80..84 => self.grant().await,
            84..92 => self.renew().await,
            92..96 => watch(&self.kv).await,
            _ => self.connection().await,
        }
    }

    async fn put(&self, lease: LeaseId) -> Result<(), KvError> {
        let put = PutRequest { key: key().into(), value: value().into(), lease, ..PutRequest::default() };
        self.kv.put(put).await.map(drop)
    }

    async fn txn(&self) -> Result<(), KvError> {
        let (one, other) = (key(), key());
        let txn = Txn {
            compare: vec![Compare::exists(one.clone())],
            success: vec![Op::get(one.clone()), Op::put(one, value())],
            failure: vec![Op::put(other, value())],
        };
        self.kv.txn(txn).await.map(drop)
    }

    /// A lease with a key of its own, which goes when the lease runs out.
    async fn grant(&self) -> Result<(), KvError> {
        let lease = self.kv.lease_grant(0, TTL).await?.id;
        {
            let mut leases = self.leases.lock();
            if leases.len() == LEASES {
                leases.remove(0);
            }
            leases.push(lease);
        }
        let key = format!("leased/{lease}");
        let put = PutRequest { key: key.into(), value: value().into(), lease, ..PutRequest::default() };
        self.kv.put(put).await.map(drop)
    }

    async fn renew(&self) -> Result<(), KvError> {
        let lease = {
            let leases = self.leases.lock();
            let Some(last) = leases.len().checked_sub(1) else { return Ok(()) };
            leases[rand::rng().random_range(0..=last)]
        };
        // One that has run out is no failure.
        self.kv.lease_keep_alive(lease).await.map(drop)
    }

    /// A client with connections of its own, which comes, reads and watches, and goes.
    async fn connection(&self) -> Result<(), KvError> {
        let kv = EtcdKv::connect(&self.endpoints, EtcdOptions::default())?;
        kv.range(RangeRequest::get(key())).await?;
        kv.watch(WatchRequest { range: KeyRange::prefix("soak/"), ..WatchRequest::default() }).await.map(drop)
    }
}

/// Watches some keys for a while.
async fn watch(kv: &EtcdKv) -> Result<(), KvError> {
    let prefix = format!("soak/{:02}", rand::rng().random_range(0..KEYS / 100));
    let range = KeyRange::prefix(prefix);
    let mut watcher = kv.watch(WatchRequest { range, ..WatchRequest::default() }).await?;
    let length = Duration::from_millis(rand::rng().random_range(0..WATCHED_MS));
    let until = tokio::time::sleep(length);
    tokio::pin!(until);
    loop {
        tokio::select! {
            () = &mut until => return Ok(()),
            batch = watcher.batches.next() => match batch {
                Some(batch) => drop(batch?),
                None => return Err(KvError::Unknown("a watch ended without a word".into())),
            },
        }
    }
}
