//! Generates an open-loop load at a fixed rate, with every kind of operation that makes a replica allocate memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::StreamExt as _;
use kv_client::{EtcdKv, EtcdOptions, Kv, KvError, WatchRequest};
use kv_types::{Compare, DeleteRangeRequest, KeyRange, LeaseId, Op, PutRequest, RangeRequest, Txn};
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

pub(crate) const DEFAULT_RATE: u32 = 300; // Operations per second.
/// The same keys are overwritten repeatedly, so the live data stays constant.
const KEYS: u32 = 2000;
const LARGEST_VALUE: usize = 400;
/// The limit on operations and watches in flight. At the limit, the achieved rate falls below the requested one.
const MAX_IN_FLIGHT: usize = 1000;
/// Only this many of the newest leases are renewed. Older ones expire.
const RENEWED_LEASES: usize = 100;
const TTL: Duration = Duration::from_secs(10);
const MAX_WATCH_LIFETIME_MS: u64 = 20_000;
const MAX_FAILURES_PER_MILLE: u64 = 1;
const MAX_PRINTED_FAILURES: u64 = 10;

struct Shared {
    endpoints: Vec<String>,
    kv: EtcdKv,
    leases: Mutex<Vec<LeaseId>>,
    succeeded: AtomicU64,
    failed: AtomicU64,
}

pub(crate) struct Load {
    shared: Arc<Shared>,
    pacer: JoinHandle<()>,
    started: Instant,
}

pub(crate) fn start(endpoints: &[String], ops_per_second: u32) -> Result<Load> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let shared = Arc::new(Shared {
        endpoints: endpoints.to_vec(),
        kv,
        leases: Mutex::default(),
        succeeded: AtomicU64::new(0),
        failed: AtomicU64::new(0),
    });
    let pacer = tokio::spawn(pace(shared.clone(), ops_per_second));
    Ok(Load { shared, pacer, started: Instant::now() })
}

impl Load {
    /// Stops the load and returns a summary. Fails if too many operations failed.
    pub(crate) async fn stop(self) -> Result<String> {
        self.pacer.abort();
        // A panic of the pacer shows as a low rate in the summary.
        let _ = self.pacer.await;
        let (succeeded, failed) =
            (self.shared.succeeded.load(Ordering::Relaxed), self.shared.failed.load(Ordering::Relaxed));
        let rate = succeeded as f64 / self.started.elapsed().as_secs_f64();
        let max_failures = succeeded * MAX_FAILURES_PER_MILLE / 1000;
        ensure!(failed <= max_failures, "{failed} operations failed, {succeeded} succeeded");
        Ok(format!("{succeeded} operations, {rate:.0} a second, {failed} failed"))
    }
}

async fn pace(shared: Arc<Shared>, ops_per_second: u32) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / ops_per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let in_flight = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    loop {
        ticks.tick().await;
        let Ok(permit) = in_flight.clone().acquire_owned().await else { return };
        let shared = shared.clone();
        tokio::spawn(async move {
            match shared.random_operation().await {
                Ok(()) => shared.succeeded.fetch_add(1, Ordering::Relaxed),
                Err(error) => {
                    let earlier_failures = shared.failed.fetch_add(1, Ordering::Relaxed);
                    if earlier_failures < MAX_PRINTED_FAILURES {
                        eprintln!("{error}");
                    }
                    earlier_failures
                }
            };
            drop(permit);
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
    async fn random_operation(&self) -> Result<(), KvError> {
        // The width of each range is the operation's share in percent.
        let percentile = rand::rng().random_range(0..100);
        match percentile {
            0..40 => self.put().await,
            40..45 => {
                let range = KeyRange::one(key());
                self.kv.delete_range(DeleteRangeRequest { range, prev_kv: false }).await.map(drop)
            }
            45..55 => self.txn().await,
            55..75 => self.kv.range(RangeRequest::get(key())).await.map(drop),
            75..80 => {
                // The prefix covers 100 keys.
                let prefix = format!("soak/{:02}", rand::rng().random_range(0..KEYS / 100));
                self.kv.range(RangeRequest::prefix(prefix)).await.map(drop)
            }
            80..84 => self.grant().await,
            84..92 => self.renew().await,
            92..96 => watch(&self.kv).await,
            _ => self.use_new_connection().await,
        }
    }

    async fn put(&self) -> Result<(), KvError> {
        let put = PutRequest { key: key().into(), value: value().into(), ..PutRequest::default() };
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

    /// Grants a lease, and attaches a new key to it.
    async fn grant(&self) -> Result<(), KvError> {
        let lease = self.kv.lease_grant(0, TTL).await?.id; // With id 0, the store picks the id.
        {
            let mut leases = self.leases.lock();
            if leases.len() == RENEWED_LEASES {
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
        // Renewing an expired lease is not an error.
        self.kv.lease_keep_alive(lease).await.map(drop)
    }

    /// Opens a new connection, reads and watches on it, and closes it.
    async fn use_new_connection(&self) -> Result<(), KvError> {
        let kv = EtcdKv::connect(&self.endpoints, EtcdOptions::default())?;
        kv.range(RangeRequest::get(key())).await?;
        kv.watch(WatchRequest { range: KeyRange::prefix("soak/"), ..WatchRequest::default() }).await.map(drop)
    }
}

/// Watches 100 keys for a random time.
async fn watch(kv: &EtcdKv) -> Result<(), KvError> {
    let prefix = format!("soak/{:02}", rand::rng().random_range(0..KEYS / 100));
    let range = KeyRange::prefix(prefix);
    let mut watcher = kv.watch(WatchRequest { range, ..WatchRequest::default() }).await?;
    let duration = Duration::from_millis(rand::rng().random_range(0..MAX_WATCH_LIFETIME_MS));
    let deadline = tokio::time::sleep(duration);
    tokio::pin!(deadline);
    loop {
        tokio::select! {
            () = &mut deadline => return Ok(()),
            batch = watcher.batches.next() => match batch {
                Some(batch) => drop(batch?),
                None => return Err(KvError::Unknown("a watch stream ended unexpectedly".into())),
            },
        }
    }
}
